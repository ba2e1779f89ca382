/**
 * Connection URLs: `balsa://[:TOKEN@]HOST[:PORT][,HOST[:PORT]…][/DATABASE][?OPTION=VALUE[&…]]`.
 *
 * `URL` cannot parse multiple hosts, and its errors include their input. The errors in this file
 * never quote the URL, because any part of a malformed URL could be the token.
 */

import { isDatabaseName } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import { showValue } from "../../std/secrets.ts";
import { isToken } from "../../tls/token.ts";
import {
  CONNECT_NAMES,
  type ConnectOptions,
  invalid,
  LIMIT_NAMES,
  TLS_NAMES,
  toAddress,
} from "./options.ts";

/**
 * A cluster to connect to, given as a URL or an options object. The type includes `undefined` so
 * that `process.env.DATABASE_URL` type-checks, but that value is rejected with INVALID_ARGUMENT.
 */
export type ConnectTarget = string | URL | ConnectOptions | undefined;

const EXAMPLE = "balsa://db-1:4001,db-2:4001";
const FORM = /^balsa:\/\/(?:([^/?]*)@)?([^/?]*)([^?]*)(?:\?(.*))?$/is;
const GROUPS = { tls: TLS_NAMES, limits: LIMIT_NAMES };
const NOT_PARAMETERS = ["url", "endpoints", "token", "database", "signal", ...Object.keys(GROUPS)];
/** URL parameters have the same names as the options. */
const PARAMETERS = [
  ...Object.entries(GROUPS).flatMap(([group, names]) => names.map((name) => `${group}.${name}`)),
  ...CONNECT_NAMES.filter((name) => !NOT_PARAMETERS.includes(name)),
];
const HOW_TLS = "for TLS, add the parameter tls.ca=FILE with the CA certificate";
/** Marks a TLS parameter that holds PEM text instead of a path. Base64url needs no escaping. */
const INLINE = "base64:";

type Options = { [name: string]: unknown };

/**
 * Whether the value is intended as a URL: a string, a `URL` from any realm, or an unset variable.
 */
export function isUrl(given: unknown): given is string | URL | undefined {
  if (given === undefined || typeof given === "string") return true;
  return Object.prototype.toString.call(given) === "[object URL]";
}

/**
 * Expands the URL into the equivalent options. Explicit options override the URL's, and
 * `resolveConnectOptions` validates the values.
 *
 * @throws BalsaError INVALID_ARGUMENT
 */
export function toConnectOptions(target: ConnectTarget, more: ConnectOptions = {}): ConnectOptions {
  const first = isUrl(target) ? { url: target } : target;
  for (const options of [first, more]) checkNames("connect", options, CONNECT_NAMES);
  const { url, ...options } = merge(first, more);
  const hasEndpoints = options["endpoints"] !== undefined;
  if (url === undefined && (hasEndpoints || !("url" in first))) return options;
  if (hasEndpoints)
    throw invalid("endpoints", "cannot be combined with a URL, which already lists the hosts");
  return merge(parseUrl(url), options);
}

/**
 * Merges options. An undefined option never overrides a value, so an unset variable cannot disable
 * TLS.
 */
function merge(base: object, more: object): Options {
  const merged: Options = { ...base };
  for (const [name, value] of Object.entries(more)) {
    const before = merged[name];
    if (before !== undefined && (value === undefined || (name === "token" && value === "")))
      continue;
    const isGroup = name in GROUPS && isObject(before) && isObject(value);
    merged[name] = isGroup ? merge(before, value) : value;
  }
  return merged;
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

function parseUrl(url: unknown): Options {
  if (!isUrl(url)) throw badUrl(`must be a string, such as "${EXAMPLE}"`);
  const text = String(url ?? "").trim();
  if (text === "") {
    const what = url === undefined ? "undefined" : "empty";
    throw badUrl(`is ${what}: is its environment variable set? A URL looks like ${EXAMPLE}`);
  }
  const match = FORM.exec(text);
  if (match === null) throw badUrl(`must begin with balsa://, as in ${EXAMPLE}; ${HOW_TLS}`);
  if (text.includes("#")) throw badUrl('cannot contain "#"; encode it as %23');
  const [, userInfo, hosts = "", path = "", query = ""] = match;
  const token = userInfo === undefined ? undefined : tokenOf(userInfo);
  const endpoints = hosts.split(",").map((host, at) => {
    const address = toAddress(host);
    if (address !== null) return address;
    const advice = "Put IPv6 addresses in brackets. To pass a token, use balsa://:TOKEN@HOST";
    throw badUrl(`has an invalid host at position ${at + 1}: expected HOST[:PORT]. ${advice}`);
  });
  const database = path.slice(1) || undefined;
  if (database !== undefined && !isDatabaseName(database)) {
    throw badUrl('has a path that is not the name of a database; parameters follow a "?"');
  }
  return { endpoints, token, database, ...parseQuery(query) };
}

/**
 * Extracts the token. A user name is rejected rather than ignored, because the token might belong
 * to a different user.
 */
function tokenOf(userInfo: string): string {
  const token = userInfo.replace(/^:/, "");
  if (isToken(token)) return token;
  const problem = /^[^:]+:/.test(userInfo)
    ? "has a user name, but the token alone identifies the user"
    : 'has no valid token before the "@"';
  throw badUrl(`${problem}: use balsa://:TOKEN@HOST, and run balsa user token to create a token`);
}

function parseQuery(query: string): Options {
  const options: Options = {};
  const seen = new Set<string>();
  for (const [name, text] of new URLSearchParams(query)) {
    checkParameter(name);
    if (seen.has(name)) throw badUrl(`has the parameter "${name}" twice`);
    if (text === "") throw badUrl(`has no value for the parameter "${name}"`);
    seen.add(name);
    const [option = "", member] = name.split(".");
    const value = option === "tls" ? decodePem(name, text) : typed(text);
    options[option] =
      member === undefined ? value : merge(options[option] ?? {}, { [member]: value });
  }
  return options;
}

/** Decodes PEM text that is in the URL itself. Anything else is returned unchanged. */
function decodePem(name: string, text: string): string {
  if (!text.startsWith(INLINE)) return text;
  const pem = Buffer.from(text.slice(INLINE.length), "base64url").toString();
  if (/-----END [A-Z ]+-----\s*$/.test(pem)) return pem;
  throw badUrl(`has an incomplete value for the parameter "${name}": copy the whole URL`);
}

function checkParameter(name: string): void {
  if (PARAMETERS.includes(name)) return;
  const unknown = `has the unknown parameter ${showValue(/^[\w.-]*$/.test(name) ? name : "?")}`;
  if (/^(token|auth|pass|user)/i.test(name)) throw badUrl(`${unknown}: write balsa://:TOKEN@HOST`);
  const hint = /^(tls|ssl|ca$)/i.test(name) ? `${HOW_TLS}; ` : "";
  throw badUrl(`${unknown}: ${hint}the parameters are ${PARAMETERS.join(", ")}`);
}

function typed(text: string): string | number | boolean {
  if (text === "true" || text === "false") return text === "true";
  return /^\d+$/.test(text) ? Number(text) : text;
}

function badUrl(problem: string): BalsaError {
  const facts = { option: "url" };
  return new BalsaError("INVALID_ARGUMENT", `the connection URL ${problem}`, { facts });
}

/** Builds the connection URL for the given nodes. @param tls file paths */
export function formatUrl(endpoints: readonly string[], tls?: ConnectOptions["tls"]): string {
  const parameters = Object.entries(tls ?? {}).flatMap(([name, path]) => {
    if (path === undefined) return [];
    return [`tls.${name}=${encodeURIComponent(path).replaceAll("%2F", "/")}`];
  });
  return `balsa://${endpoints.join(",")}${parameters.length > 0 ? "?" : ""}${parameters.join("&")}`;
}

/** Builds a URL that needs no file beside it. @param ca PEM text */
export function formatAppUrl(endpoints: readonly string[], token: string, ca: string): string {
  const inline = INLINE + Buffer.from(ca).toString("base64url");
  return `balsa://:${token}@${endpoints.join(",")}?tls.ca=${inline}`;
}
