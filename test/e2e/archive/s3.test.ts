/**
 * Tests archiving to an S3 bucket.
 *
 * @module-tag micromamba
 */

import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { afterAll, beforeAll, expect, test } from "vitest";
import { openArchive } from "../../../src/archive/index.ts";
import { openStore } from "../../../src/archive/open-store.ts";
import { parseS3Url, S3Store } from "../../../src/archive/s3-store.ts";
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

let home = "";
let server: S3Server;

beforeAll(async () => {
  home = await mkdtemp(join(tmpdir(), "balsa-s3-"));
  Object.assign(process.env, ENVIRONMENT);
  server = await S3Server.start(home);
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
  return `s3://${name}/app?endpoint=${encodeURIComponent(server.endpoint)}`;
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

test("a cluster archives to a bucket without exposing credentials in its processes", async () => {
  const url = await createBucket("cluster");
  const cluster = await TestCluster.start({ nodes: 1, args: ["--archive", url], env: ENVIRONMENT });
  try {
    const db = cluster.connect({ deadlineMs: 60_000 });
    await db.exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    const { index } = await db.prepare("INSERT INTO t VALUES (2)").run();
    const file = join(home, "out.db");
    await db.archived(index);
    expect(await balsa("restore", url, file, "--index", `${index}`)).toMatchObject({ code: 0 });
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
