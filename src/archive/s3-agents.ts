/** Creates the HTTP agents of an S3 store, which obey the proxy variables and AWS_CA_BUNDLE. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { Agent } from "node:http";
import https from "node:https";
import { unescape as decodePercents } from "node:querystring";
import { messageOf } from "../std/error-message.ts";

/** A restore fetches 64 objects concurrently. */
const POOL = { keepAlive: true, maxSockets: 128 };
/** Closes a connection to a proxy that does not respond. */
const PROXY_IDLE_MS = 60_000;

export interface S3Agents {
  readonly httpAgent: Agent;
  /** An agent rather than its options, which the SDK would drop for uploads of 2 MiB or more. */
  readonly httpsAgent: Agent;
  /** The proxy's HOST:PORT, or null if connections are direct. */
  readonly proxy: string | null;
}

/**
 * Reads the environment before it returns. No global agent is changed, so the SDK's requests to the
 * machine's metadata service stay direct.
 * @throws Error if a variable is invalid, without the proxy's password
 */
export async function createAgents(endpoint: string): Promise<S3Agents> {
  const trust = readBundle();
  const proxy = proxyFor(new URL(endpoint));
  if (proxy === null)
    return {
      httpAgent: new Agent(POOL),
      httpsAgent: new https.Agent({ ...POOL, ...trust }),
      proxy,
    };
  const { HttpProxyAgent } = await import("http-proxy-agent");
  const { HttpsProxyAgent } = await import("https-proxy-agent");
  // The agents get no URL with a password, because they print it if DEBUG is set.
  const login = Buffer.from(decodePercents(`${proxy.username}:${proxy.password}`));
  const headers =
    login.length > 1 ? { "Proxy-Authorization": `Basic ${login.toString("base64")}` } : {};
  const options = { ...POOL, ...trust, headers, timeout: PROXY_IDLE_MS };
  const httpsAgent = new HttpsProxyAgent(proxy.origin, options);
  // The constructor's options apply only to the connection to the proxy.
  Object.assign(httpsAgent.options, trust);
  return { httpAgent: new HttpProxyAgent(proxy.origin, options), httpsAgent, proxy: proxy.host };
}

function readBundle(): { readonly ca?: Buffer } {
  const path = process.env["AWS_CA_BUNDLE"];
  if (!path) return {};
  try {
    const ca = readFileSync(path);
    // TLS would silently ignore a file without certificates.
    new X509Certificate(ca);
    return { ca };
  } catch (error) {
    throw new Error(`AWS_CA_BUNDLE must name a PEM file of certificates: ${messageOf(error)}`);
  }
}

function proxyFor(endpoint: URL): URL | null {
  const name = endpoint.protocol === "https:" ? "HTTPS_PROXY" : "HTTP_PROXY";
  const text = variable(name);
  if (text === "" || isExempt(endpoint)) return null;
  const url = URL.parse(text.includes("://") ? text : `http://${text}`);
  // An unescaped character can turn a password into a port and a path.
  if (url !== null && /^https?:\/\/[^/]+\/$/.test(url.href)) return url;
  throw new Error(`${name} must be a URL such as http://USER:PASSWORD@HOST:3128, percent-encoded`);
}

/** Whether NO_PROXY lists the host or one of its parent domains, with or without the port. */
function isExempt({ protocol, hostname, port }: URL): boolean {
  const address = `${hostname}:${port || (protocol === "https:" ? 443 : 80)}`;
  const names = [hostname.replace(/^\[|\]$/g, ""), hostname, address];
  const entries =
    variable("NO_PROXY")
      .toLowerCase()
      .match(/[^\s,]+/g) ?? [];
  return entries.some(
    (entry) =>
      entry === "*" || names.some((name) => `.${name}`.endsWith(entry.replace(/^\*?\.?/, "."))),
  );
}

function variable(name: string): string {
  return process.env[name.toLowerCase()] || process.env[name] || "";
}
