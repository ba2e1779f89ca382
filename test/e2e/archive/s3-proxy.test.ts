/** Tests an S3 store behind a proxy and with a private CA. */

import { once } from "node:events";
import { mkdtempSync, readFileSync } from "node:fs";
import { createServer, type IncomingMessage, type RequestListener, type Server } from "node:http";
import { createServer as createSecureServer } from "node:https";
import { type AddressInfo, connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { inspect } from "node:util";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test, vi } from "vitest";
import { openStore } from "../../../src/archive/open-store.ts";
import { createAgents } from "../../../src/archive/s3-agents.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/command.ts";

const KEYS = async () => ({ accessKeyId: "id", secretAccessKey: "key" });
const LOGIN = `Basic ${btoa("ana:SECRET@1")}`;

const servers: Server[] = [];
let dir: string;
let proxy: string;
let plain: string;
let secure: string;
/** The targets of the requests that the proxy has received. */
let proxied: string[];

async function listen(server: Server): Promise<string> {
  servers.push(server);
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

function admits({ url = "", headers }: IncomingMessage): boolean {
  proxied.push(url);
  return headers["proxy-authorization"] === LOGIN;
}

/** Answers for the metadata service, and accepts every upload. */
const serve: RequestListener = (request, response) => {
  const Expiration = "2100-01-01T00:00:00Z";
  const role = JSON.stringify({ AccessKeyId: "a", SecretAccessKey: "b", Token: "c", Expiration });
  const isMetadata = request.url?.startsWith("/latest/");
  const body = request.url?.endsWith("/role") ? role : "role";
  request.resume().on("end", () => response.end(isMetadata ? body : ""));
};

beforeAll(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-s3-proxy-"));
  expect(await balsa("cert", "--dir", dir, "--nodes", "1=127.0.0.1")).toMatchObject({ code: 0 });
  const [cert, key] = ["pem", "key"].map((type) => readFileSync(join(dir, `node-1.${type}`)));
  plain = await listen(createServer(serve));
  secure = await listen(createSecureServer({ cert, key }, serve));
  const server = createServer((request, response) =>
    admits(request) ? serve(request, response) : response.writeHead(407).end(),
  );
  server.on("connect", (request, socket) => {
    socket.on("error", () => {});
    if (!admits(request)) return socket.end("HTTP/1.1 407 Login\r\nContent-Length: 0\r\n\r\n");
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    const far = connect(Number(secure.split(":")[1]), "127.0.0.1").on("error", () => {});
    return socket.pipe(far).pipe(socket);
  });
  proxy = await listen(server);
});

beforeEach(() => {
  proxied = [];
  for (const name of Object.keys(process.env))
    if (/^AWS_|_proxy$/i.test(name)) vi.stubEnv(name, undefined);
});

afterEach(() => void vi.unstubAllEnvs());

afterAll(() => {
  for (const server of servers) server.close().closeAllConnections();
  removeDirectory(dir);
});

function setProxy(...names: string[]): void {
  for (const name of names) vi.stubEnv(name, `http://ana:SECRET%401@${proxy}`);
}

function upload(endpoint: string, bytes = 7): Promise<string> {
  return openStore(`s3://b/app?endpoint=${endpoint}`, KEYS).put("key", Buffer.alloc(bytes));
}

test("a store with a private CA needs AWS_CA_BUNDLE, with or without a proxy", async () => {
  for (const names of [[], ["https_proxy"]]) {
    setProxy(...names);
    vi.stubEnv("AWS_CA_BUNDLE", undefined);
    await expect(upload(`https://${secure}`)).rejects.toThrow("set AWS_CA_BUNDLE");
    vi.stubEnv("AWS_CA_BUNDLE", join(dir, "ca.pem"));
    // The SDK sends an object of 2 MiB or more in another way.
    for (const bytes of [7, 3_000_000]) await upload(`https://${secure}`, bytes);
    expect(new Set(proxied)).toEqual(new Set(names.map(() => secure)));
  }
  await expect(upload("https://other.invalid")).rejects.toThrow("does not match");
  vi.stubEnv("AWS_CA_BUNDLE", join(dir, "ca.key"));
  await expect(upload(`https://${secure}`)).rejects.toThrow("must name a PEM file");
});

test("a store keeps the proxy that was set when it was opened", async () => {
  setProxy("HTTP_PROXY");
  const store = openStore("s3://b/app?endpoint=http://store.invalid", KEYS);
  vi.unstubAllEnvs();
  await store.put("key", Buffer.from("content"));
  expect(proxied).toEqual([expect.stringContaining("http://store.invalid/b/app/key")]);
});

test.for([
  ["*", false],
  ["other, Store.invalid", false],
  [".store.invalid", false],
  ["*.invalid", false],
  ["s3.store.invalid:80", false],
  ["s3.store.invalid:81", true],
  ["ore.invalid", true],
] as const)("with NO_PROXY=%s, a store uses the proxy: %s", async ([exempt, isProxied]) => {
  setProxy("HTTP_PROXY");
  vi.stubEnv("NO_PROXY", exempt);
  expect((await createAgents("http://s3.store.invalid")).proxy).toBe(isProxied ? proxy : null);
});

test.for([
  ["http://ana:SECRET@PROXY", "check the proxy's user and password"],
  ["ana:SECRET@127.0.0.1:1", "(through the proxy 127.0.0.1:1) cannot be reached"],
  ["http://ana:1/SECRET@PROXY", "HTTPS_PROXY must be a URL"],
  ["socks5://ana:SECRET@PROXY", "HTTPS_PROXY must be a URL"],
] as const)("the error for the proxy %s omits the password", async ([url, text]) => {
  vi.stubEnv("HTTPS_PROXY", url.replace("PROXY", proxy));
  const error = await upload(`https://${secure}`).catch((why) => why);
  expect(error.message).toContain(text);
  expect(inspect(error)).not.toContain("SECRET");
});

test("requests for a machine's IAM role do not go to the proxy", async () => {
  setProxy("HTTP_PROXY", "HTTPS_PROXY");
  for (const name of ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"])
    vi.stubEnv(name, join(dir, "none"));
  vi.stubEnv("AWS_EC2_METADATA_SERVICE_ENDPOINT", `http://${plain}`);
  await openStore("s3://b/app?endpoint=http://store.invalid").put("key", Buffer.from("content"));
  expect(proxied).toEqual([expect.stringContaining("store.invalid")]);
});

test("nodes, clients and commands do not connect through the proxy", async () => {
  setProxy("http_proxy", "https_proxy", "grpc_proxy", "HTTP_PROXY", "HTTPS_PROXY");
  await using cluster = await TestCluster.start({ nodes: 2, directConnections: true });
  await cluster.connect().exec("CREATE TABLE t (n)");
  const listed = await balsa("member", "list", "--endpoints", cluster.endpoints.join());
  expect([listed.code, proxied]).toEqual([0, []]);
});
