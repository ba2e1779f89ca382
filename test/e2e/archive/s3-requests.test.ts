/** Tests S3 requests, credentials and error handling against a scripted server. */

import { execFile } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { openStore } from "../../../src/archive/open-store.ts";
import { ObjectMissing, type ObjectStore, StoreUnavailable } from "../../../src/archive/store.ts";
import { connect } from "../../../src/client/index.ts";
import { foundCluster } from "../../../src/server/founding.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa, killAll, RunningCommand } from "../../cli/command.ts";
import { bundled } from "../../support/clusters/bundle.ts";

const KEYS = { accessKeyId: "id", secretAccessKey: "SECRET" };
const CONTENT = Buffer.from("content");

let dir: string;
let server: Server;
let endpoint: string;
let url: string;
let received: IncomingMessage[];
let answer: (request: IncomingMessage, response: ServerResponse) => void;

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-s3-requests-"));
  for (const name of Object.keys(process.env))
    if (name.startsWith("AWS_")) vi.stubEnv(name, undefined);
  vi.stubEnv("AWS_SHARED_CREDENTIALS_FILE", join(dir, "credentials"));
  vi.stubEnv("AWS_CONFIG_FILE", join(dir, "config"));
  vi.stubEnv("AWS_EC2_METADATA_DISABLED", "true");
  received = [];
  answer = (_request, response) => response.end();
  server = createServer((request, response) => {
    request.resume().on("end", () => {
      received.push(request);
      answer(request, response);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  url = `s3://b/app?endpoint=${endpoint}`;
});

afterEach(() => {
  vi.useRealTimers();
  vi.unstubAllEnvs();
  server.closeAllConnections();
  server.close();
  rmSync(dir, { recursive: true, force: true });
});

const withKeys = () => openStore(url, async () => KEYS);

function refuse(response: ServerResponse, status: number, code: string): void {
  const body = `<Error><Code>${code}</Code><Message>SECRET</Message></Error>`;
  response.writeHead(status, { "x-amz-bucket-region": "eu-west-1" }).end(body);
}

test("an upload carries a checksum, and is retried after status 503 and after a dropped connection", async () => {
  answer = (request, response) => {
    if (received.length === 1) refuse(response, 503, "SlowDown");
    else if (received.length === 2) request.socket.destroy();
    else response.end();
  };
  await withKeys().put("a/1", CONTENT);
  const md5 = createHash("md5").update(CONTENT).digest("base64");
  expect(received.map(({ headers }) => headers["content-md5"])).toEqual([md5, md5, md5]);
});

test("an interrupted download is retried", async () => {
  answer = (request, response) => {
    response.writeHead(200, { "content-length": CONTENT.length });
    if (received.length === 1) response.write("con", () => request.socket.destroy());
    else response.end(CONTENT);
  };
  expect(await withKeys().get("a")).toEqual(CONTENT);
});

test("NoSuchKey means that an object is missing, and other errors suggest a fix", async () => {
  const store = withKeys();
  const errorOf = (status: number, code: string) => {
    answer = (_request, response) => refuse(response, status, code);
    return store.get("a").catch((error: unknown) => error);
  };
  expect(await errorOf(404, "NoSuchKey")).toBeInstanceOf(ObjectMissing);
  expect(await errorOf(403, "InvalidObjectState")).toMatchObject({ code: "InvalidObjectState" });
  for (const [status, code, advice] of [
    [404, "NoSuchBucket", "create the bucket"],
    [403, "AccessDenied", "allow s3:PutObject"],
    [403, "SecondLevelDomainForbidden", "add &addressing=virtual"],
    [507, "XMinioStorageFull", "the store is full"],
    [301, "PermanentRedirect", "add ?region=eu-west-1"],
    [500, "InternalError", "the store is overloaded"],
  ] as const) {
    const error = await errorOf(status, code);
    const message = String(error);
    expect(error instanceof StoreUnavailable, code).toBe(status === 500);
    expect(message).toContain(`s3://b/app rejected the request: ${code}; ${advice}`);
    expect(message).not.toContain("SECRET");
  }
  const closed = openStore("s3://b?endpoint=http://127.0.0.1:1", async () => KEYS);
  await expect(closed.folders()).rejects.toThrow(/cannot be reached: .*ECONNREFUSED/);
  await expect(closed.folders()).rejects.toThrow(StoreUnavailable);
});

test("a download that keeps breaking off counts as an outage", async () => {
  answer = (request, response) =>
    response.writeHead(200, { "content-length": 9 }).write("con", () => request.socket.destroy());
  await expect(withKeys().get("a")).rejects.toThrow(StoreUnavailable);
});

const entry = (key: string, more = "") => `<Contents><Key>app/${key}</Key>${more}</Contents>`;
const token = (text: string) => `<NextContinuationToken>${text}</NextContinuationToken>`;
const page = (...parts: string[]) => `<ListBucketResult>${parts.join("")}</ListBucketResult>`;
const isListing = ({ url: path = "" }: IncomingMessage) => path.includes("list-type");

async function keysOf(store: ObjectStore): Promise<string[]> {
  const keys: string[] = [];
  for await (const { key } of store.list("a/")) keys.push(key);
  return keys;
}

test("AccessDenied means that an object is missing only if a listing lacks it, as with Ceph", async () => {
  answer = (request, response) =>
    isListing(request) ? response.end(page(entry("ab"))) : refuse(response, 403, "AccessDenied");
  await expect(withKeys().get("a")).rejects.toThrow(ObjectMissing);
  await expect(withKeys().get("ab")).rejects.toThrow("AccessDenied");
  await expect(withKeys().remove("ab")).rejects.toThrow("AccessDenied");
});

test("the removal of a missing object succeeds although the answer is 404, as with Google", async () => {
  answer = (_request, response) => refuse(response, 404, "NoSuchKey");
  await withKeys().remove("a");
  answer = (_request, response) => refuse(response, 404, "NoSuchBucket");
  await expect(withKeys().remove("a")).rejects.toThrow("NoSuchBucket");
});

test("a listing follows the token of an empty page, and fetches only the pages that are read", async () => {
  const pages = [page(entry("a/1"), token("1")), page(token("2")), page(entry("a/2"))];
  answer = ({ url: path = "" }, response) =>
    response.end(pages[Number(/continuation-token=(\d)/.exec(path)?.[1] ?? 0)]);
  for await (const _ of withKeys().list("a/")) break;
  expect(received).toHaveLength(1);
  expect(await keysOf(withKeys())).toEqual(["a/1", "a/2"]);
});

test("a listing fails if only its pages are out of order, and the next one is sorted", async () => {
  answer = ({ url: path = "" }, response) =>
    response.end(
      path.includes("continuation") ? page(entry("a/1")) : page(entry("a/2"), token("1")),
    );
  const store = withKeys();
  await expect(keysOf(store)).rejects.toThrow("but not the pages");
  expect(await keysOf(store)).toEqual(["a/1", "a/2"]);
});

test("a listing finds the objects that are cold, but not those that have been restored", async () => {
  const classes = {
    "a/1-cold": "GLACIER",
    "a/2-cold": "DEEP_ARCHIVE",
    "a/3-cold": "INTELLIGENT_TIERING",
    "a/4": "GLACIER",
    "a/5": "INTELLIGENT_TIERING",
    "a/6": "GLACIER_IR",
  };
  const entries = Object.entries(classes).map(([key, name]) =>
    entry(key, `<Size>200000</Size><StorageClass>${name}</StorageClass>`),
  );
  answer = (request, response) => {
    if (isListing(request)) response.end(page(...entries));
    else if (!request.url?.includes("cold")) response.end();
    else if (request.method === "GET") refuse(response, 403, "InvalidObjectState");
    else response.setHeader("x-amz-archive-status", "ARCHIVE_ACCESS").end();
  };
  const store = withKeys();
  for (const requests of [6, 7]) {
    const cold: string[] = [];
    for await (const { key, isCold } of store.list("a/", "", { findsCold: true }))
      if (isCold) cold.push(key);
    expect([cold, received.length]).toEqual([["a/1-cold", "a/2-cold", "a/3-cold"], requests]);
  }
});

test("with addressing=virtual, the bucket is in the host of a request", async () => {
  vi.stubEnv("http_proxy", endpoint);
  vi.stubEnv("no_proxy", "other.invalid");
  const virtual = "s3://backups/app?endpoint=http://store.invalid&addressing=virtual";
  await openStore(virtual, async () => KEYS).put("a", CONTENT);
  expect(received[0]?.url).toMatch(/^http:\/\/backups.store.invalid\/app\/a/);
});

test("a truncated listing or a web page is an error, not an empty bucket", async () => {
  answer = (_request, response) =>
    response.end("<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>");
  await expect(withKeys().folders()).rejects.toThrow(/incomplete listing/);
  answer = (_request, response) =>
    response.setHeader("content-type", "text/html").end("<html></html>");
  await expect(withKeys().folders()).rejects.toThrow(/web page/);
});

test.each([
  [200, ""],
  [200, "<ListBucketResult><Contents><Key>app/a"],
  [400, "<Error><Code>IncompleteBody</Code></Error>"],
  [409, "<Error><Code>OperationAborted</Code></Error>"],
])("status %i with the body '%s' is an outage, and no listing", async (status, body) => {
  answer = (_request, response) => response.writeHead(status).end(body);
  await expect(withKeys().folders()).rejects.toThrow(StoreUnavailable);
});

test("an object is fetched again after an empty response", async () => {
  answer = (_request, response) => response.end(received.length === 1 ? "" : CONTENT);
  expect(await withKeys().get("a")).toEqual(CONTENT);
});

test("a listing is sorted even if the bucket shuffles its keys across pages and ignores StartAfter", async () => {
  answer = (request, response) => {
    const isFirst = !request.url?.includes("continuation-token");
    const more = "<IsTruncated>true</IsTruncated><NextContinuationToken>2</NextContinuationToken>";
    const keys = isFirst ? ["5", "1", "3"] : ["4", "2"];
    const contents = keys.map((key) => `<Contents><Key>app/a/${key}</Key></Contents>`);
    response.end(`<ListBucketResult>${isFirst ? more : ""}${contents.join("")}</ListBucketResult>`);
  };
  const keys: string[] = [];
  for await (const { key } of withKeys().list("a/", "a/1")) keys.push(key);
  expect(keys).toEqual(["a/2", "a/3", "a/4", "a/5"]);
});

test("a request times out if the credentials function never returns", async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
  const store = openStore(url, () => {
    void vi.advanceTimersByTimeAsync(120_000);
    return new Promise(() => {});
  });
  await expect(store.get("a")).rejects.toThrow(/no credentials within 120 s/);
});

test("an error from the credentials function is not included in the error message", async () => {
  const store = openStore(url, () => Promise.reject(new SyntaxError("SECRET")));
  await expect(store.get("a")).rejects.toThrow(/credentials function failed with SyntaxError$/);
});

test("keys added to or replaced in the credentials file take effect without a restart", async () => {
  const store = openStore(url);
  const write = (id: string) =>
    writeFileSync(
      join(dir, "credentials"),
      `[default]\naws_access_key_id=${id}\naws_secret_access_key=s\n`,
    );
  answer = ({ headers }, response) => {
    if (headers.authorization?.includes("Credential=new/")) response.end();
    else refuse(response, 403, "InvalidAccessKeyId");
  };
  await expect(store.remove("a")).rejects.toThrow(/no credentials for the archive.*IAM role/);
  write("old");
  await expect(store.remove("a")).rejects.toThrow(/InvalidAccessKeyId/);
  write("new");
  await store.remove("a");
});

test("the machine's IAM role is used if there are no keys", async () => {
  vi.stubEnv("AWS_EC2_METADATA_DISABLED", "false");
  vi.stubEnv("AWS_EC2_METADATA_SERVICE_ENDPOINT", endpoint);
  const role = {
    AccessKeyId: "role",
    SecretAccessKey: "s",
    Token: "t",
    Expiration: "2999-01-01T00:00:00Z",
  };
  answer = ({ url: path = "" }, response) =>
    response.end(
      path.endsWith("/backup") ? JSON.stringify(role) : path.startsWith("/latest") ? "backup" : "",
    );
  // The SDK waits only one second for the metadata service.
  const store = openStore(url);
  await vi.waitFor(() => store.put("a", CONTENT), { timeout: 60_000 });
  expect(received.at(-1)?.headers).toMatchObject({
    authorization: expect.stringContaining("Credential=role/"),
    "x-amz-security-token": "t",
  });
});

test("the SDK is loaded only for a bucket, and prints nothing", async () => {
  const built = (path: string) =>
    JSON.stringify(new URL(`../../../dist/${path}.js`, import.meta.url));
  const entries = ["archive/index", "embedded/index"];
  const script = `
    import { createRequire } from "node:module";
    import { openStore } from "${bundled("src/archive/open-store.ts")}";
    ${entries.map((path) => `import ${built(path)};`).join("")}
    const isLoaded = () => Object.keys(createRequire(process.cwd() + "/").cache).some((path) => path.includes("@aws-sdk"));
    await openStore(${JSON.stringify(`file://${dir}`)}).folders();
    console.log(isLoaded());
    await openStore(${JSON.stringify(url)}).remove("a");
    console.log(isLoaded());`;
  writeFileSync(join(dir, "credentials"), "[p]\naws_access_key_id=id\naws_secret_access_key=s\n");
  // By default, the SDK warns about conflicting credential sources and about Node 20.
  const env = {
    ...process.env,
    AWS_PROFILE: "p",
    AWS_ACCESS_KEY_ID: "id",
    AWS_SECRET_ACCESS_KEY: "s",
    FORCE_COLOR: undefined,
  };
  const run = promisify(execFile)(process.execPath, ["--input-type=module", "-e", script], { env });
  expect(await run).toEqual({ stdout: "false\ntrue\n", stderr: "" });
});

test("balsa serve and balsa restore do not load the SDK for an archive in a directory", async () => {
  const preload = join(dir, "preload.cjs");
  writeFileSync(
    preload,
    `const isLoaded = () => Object.keys(require.cache).some((path) => path.includes("@aws-sdk"));
    process.on("exit", () => require("node:fs").writeSync(2, "SDK loaded: " + isLoaded()));`,
  );
  vi.stubEnv("NODE_OPTIONS", `--require ${preload}`);
  mkdirSync(join(dir, "archive"));
  const archive = `file://${join(dir, "archive")}`;
  const listen = `127.0.0.1:${await freePorts(1)}`;
  foundCluster(join(dir, "data"));
  const flags = ["--id", "1", "--dir", join(dir, "data"), "--listen", listen];
  const node = new RunningCommand([
    "serve",
    ...flags,
    "--peers",
    `1=${listen}`,
    "--archive",
    archive,
  ]);
  onTestFinished(killAll);
  const db = connect({ endpoints: [listen], deadlineMs: 60_000 });
  onTestFinished(() => db.close());
  await db.exec("CREATE TABLE t (a)");
  await db.archived(db.seenIndex);
  node.child.kill("SIGTERM");
  await node.ended;
  expect(node.err).toMatch(/SDK loaded: false$/);

  const restore = (from: string) =>
    balsa("restore", from, join(dir, "restored.db"), "--latest", "--force");
  expect(await restore(archive)).toMatchObject({
    code: 0,
    err: expect.stringMatching(/SDK loaded: false$/),
  });
  expect((await restore(url)).err).toMatch(/SDK loaded: true$/);
});
