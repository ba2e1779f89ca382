/**
 * Tests archiving to a real S3 server, over TLS with a private CA.
 *
 * @module-tag micromamba
 */

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { createServer } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { openArchive } from "../../../src/archive/index.ts";
import { openStore } from "../../../src/archive/open-store.ts";
import { S3Store } from "../../../src/archive/s3-store.ts";
import { parseS3Url } from "../../../src/archive/s3-url.ts";
import { foundCluster } from "../../../src/server/founding.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { expectMonths } from "../../archive/months-run.ts";
import { expectRandomRun } from "../../archive/random-run.ts";
import { expectStore } from "../../archive/store-contract.ts";
import { balsa, killAll } from "../../cli/command.ts";
import { S3_KEY, S3_SECRET, S3Server } from "../../support/programs/s3-server.ts";
import { cases, seed } from "../../support/runner/cases.ts";

const ENVIRONMENT = { AWS_ACCESS_KEY_ID: S3_KEY, AWS_SECRET_ACCESS_KEY: S3_SECRET };
const MIB = 1024 * 1024;

let home = "";
let server: S3Server;

beforeAll(async () => {
  home = await mkdtemp(join(tmpdir(), "balsa-s3-"));
  Object.assign(process.env, ENVIRONMENT);
  expect(await balsa("cert", "--dir", home, "--nodes", "1=127.0.0.1")).toMatchObject({ code: 0 });
  process.env["AWS_CA_BUNDLE"] = join(home, "ca.pem");
  server = await S3Server.start(home, {
    cert: join(home, "node-1.pem"),
    key: join(home, "node-1.key"),
  });
}, 400_000);

afterAll(async () => {
  killAll();
  await server?.stop();
  rmSync(home, { recursive: true, force: true });
});

/** Creates a bucket. @returns its URL */
async function createBucket(name: string): Promise<string> {
  const client = new S3Client({
    endpoint: server.endpoint,
    region: "us-east-1",
    forcePathStyle: true,
  });
  await client.send(new CreateBucketCommand({ Bucket: name }));
  client.destroy();
  return `s3://${name}/app?endpoint=${encodeURIComponent(server.secureEndpoint)}`;
}

test("an S3 store writes, lists and removes objects", async () => {
  const url = await createBucket("objects");
  const store = openStore(url);
  await expectStore(store);
  // A page holds 1,000 objects. s3-requests.test.ts covers several pages with fewer.
  const names = Array.from({ length: 1_100 }, (_, at) => `many/${String(at).padStart(4, "0")}`);
  for (let at = 0; at < names.length; at += 50) {
    await Promise.all(names.slice(at, at + 50).map((key) => store.put(key, Buffer.from("x"))));
  }
  const found: string[] = [];
  for await (const { key } of store.list("many/", "many/0009")) found.push(key);
  expect(found).toEqual(names.slice(10));
});

test.each(["directly", "through a proxy"])("objects of every size arrive %s", async (route) => {
  const url = await createBucket(route.replaceAll(" ", "-"));
  let tunnels = 0;
  const proxy = createServer().on("connect", (_request, socket) => {
    tunnels += 1;
    socket.on("error", () => {}).write("HTTP/1.1 200 OK\r\n\r\n");
    const far = connect(Number(new URL(server.secureEndpoint).port), "127.0.0.1");
    socket.pipe(far.on("error", () => {})).pipe(socket);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => {
    vi.unstubAllEnvs();
    proxy.close();
  });
  vi.stubEnv("https_proxy", `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`);
  vi.stubEnv("no_proxy", route === "directly" ? "*" : "other.invalid");
  const store = openStore(url);
  // The SDK waits for "100 Continue" from 2 MiB on, and uploaders split objects from 5 or 8 MiB on.
  for (const bytes of [1, 2 * MIB - 1, 2 * MIB, 5 * MIB + 1, 8 * MIB + 1, 33 * MIB]) {
    const content = randomBytes(bytes);
    const version = await store.put(`${bytes}/object`, content);
    expect((await store.get(`${bytes}/object`)).equals(content)).toBe(true);
    const listed = [];
    for await (const object of store.list(`${bytes}/`)) listed.push(object);
    expect(listed).toMatchObject([{ bytes, version }]);
  }
  expect(tunnels > 0).toBe(route !== "directly");
  vi.stubEnv("AWS_CA_BUNDLE", undefined);
  await expect(openStore(url).folders()).rejects.toThrow("set AWS_CA_BUNDLE");
});

test("an error names the bucket and the reason, but no credentials", async () => {
  const url = await createBucket("refusing");
  const withKeys = (secretAccessKey: string, accessKeyId = S3_KEY) =>
    new S3Store(parseS3Url(url), async () => ({ accessKeyId, secretAccessKey })).get("a");
  await expect(withKeys("hidden")).rejects.toThrow(
    /^s3:\/\/refusing\/app rejected the request: SignatureDoesNotMatch; the secret key is wrong$/,
  );
  await expect(withKeys("hidden", "unknown")).rejects.toThrow(
    /InvalidAccessKeyId; check the access key/,
  );
  const missing = openStore(url.replace("refusing", "missing"));
  await expect(missing.folders()).rejects.toThrow(/s3:\/\/missing\/app .*NoSuchBucket/);
});

test("an embedded node and openArchive accept a credentials function and a key from the application", async () => {
  const url = await createBucket("function");
  // The node's thread needs the built files.
  const built = new URL("../../../dist/embedded/index.js", import.meta.url).href;
  const { openNode } = (await import(built)) as typeof import("../../../src/embedded/index.ts");
  const keys = { accessKeyId: S3_KEY, secretAccessKey: S3_SECRET };
  const credentials = async () => ({ ...keys, expiration: new Date(Date.now() + 3_600_000) });
  const listen = `127.0.0.1:${await freePorts(1)}`;
  for (const name of Object.keys(ENVIRONMENT)) delete process.env[name];
  process.env["AWS_EC2_METADATA_DISABLED"] = "true";
  process.env["AWS_SHARED_CREDENTIALS_FILE"] = join(home, "none");
  const archiveKey = join(home, "archive.key");
  writeFileSync(archiveKey, "5a".repeat(32));
  foundCluster(join(home, "embedded"));
  const node = await openNode({
    id: 1,
    dir: join(home, "embedded"),
    listen,
    peers: { 1: listen },
    archive: url,
    archiveCredentials: credentials,
    archiveKey,
  });
  try {
    const { index } = await node.db.exec("CREATE TABLE t (a)", { deadlineMs: 60_000 });
    await node.db.archived(index, { deadlineMs: 60_000 });
    await expect(openArchive(url)).rejects.toThrow(/no credentials for the archive/);
    await expect(openArchive(url, { credentials })).rejects.toMatchObject({
      code: "INVALID_ARGUMENT",
      facts: { option: "archiveKey" },
    });
    const past = await openArchive(url, { credentials, archiveKey });
    expect(past.index).toBeGreaterThanOrEqual(index);
    await past.close();
  } finally {
    await node.close();
    Object.assign(process.env, ENVIRONMENT);
  }
});

test("a cluster archives large writes and a fork to a bucket, without exposing credentials in its processes", async () => {
  const url = await createBucket("cluster");
  const cluster = await TestCluster.start({ nodes: 1, args: ["--archive", url], env: ENVIRONMENT });
  try {
    const db = cluster.connect({ deadlineMs: 60_000 });
    await db.exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    for (const _ of [1, 2, 3])
      await db.prepare("INSERT INTO t VALUES (?)").run(randomBytes(3 * MIB));
    await db.archived(db.seenIndex);
    await db.databases.create("fork", { from: "main" });
    const { index } = await db.prepare("INSERT INTO t VALUES (2)").run();
    const file = join(home, "out.db");
    await db.archived(index);
    expect(
      await balsa("restore", url, file, "--index", `${index}`, "--database", "main"),
    ).toMatchObject({ code: 0 });
    const fork = await balsa("restore", url, `${file}2`, "--latest", "--database", "fork");
    expect([fork, await balsa("archive", "status", url)]).toMatchObject([{ code: 0 }, { code: 0 }]);
    for (const { id, pid } of cluster.nodes) {
      expect(readFileSync(`/proc/${pid}/cmdline`, "utf8")).not.toContain(S3_SECRET);
      expect(readFileSync(join(cluster.dir, `node${id}.log`), "utf8")).not.toContain(S3_SECRET);
    }
  } finally {
    await cluster.stop();
  }
});

test("random entries can be restored exactly from a bucket after the archiving nodes fail at random", {
  timeout: 1_200_000,
}, async () => {
  const url = await createBucket("random");
  for (let at = 0; at < cases(4); at += 1) {
    const store = () => openStore(url.replace("/app", `/app${at}`));
    await expectRandomRun({ seed: seed + at, restores: cases(50, 10), store });
  }
});

test("over months, each moment restores exactly from a bucket, or is reported as lost", {
  timeout: 1_800_000,
}, async () => {
  const url = await createBucket("months");
  // Only runs with an even seed lose objects.
  await expectMonths(2 * seed, () => new S3Store(parseS3Url(url)));
});
