/**
 * Tests that a dropped database is erased and stays dropped, and that the directory outlives
 * machines. They run in order.
 */

import { mkdirSync, mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Database } from "balsa";
import { connectShards, ShardAdmin } from "balsa/shards";
import { TestCluster } from "balsa/testing";
import { afterAll, beforeAll, expect, test } from "vitest";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa } from "../../cli/in-process.ts";
import { filesOf } from "../../engine/support/named-harness.ts";
import { killMoverAt } from "./shard-harness.ts";

const PATIENT = { deadlineMs: 60_000 };
const MARKER = "ERASETHISCUSTOMER";
const home = mkdtempSync(join(tmpdir(), "balsa-drops-"));
const archive = `file://${join(home, "archive")}`;
const started: TestCluster[] = [];
const clients: { close(): Promise<void> }[] = [];
let [a, b] = [] as unknown as [TestCluster, TestCluster];
let admin: ShardAdmin;
let shards: Database;

async function start(name: string, ...args: string[]): Promise<TestCluster> {
  const dir = join(home, name);
  mkdirSync(dir, { recursive: true });
  const cluster = await TestCluster.start({ nodes: 1, directConnections: true, dir, args });
  started.push(cluster);
  return cluster;
}

function connectTo({ url }: TestCluster): void {
  [admin, shards] = [new ShardAdmin(url, PATIENT), connectShards(url, PATIENT)];
  clients.push(admin, shards);
}

async function signUp(name: string, text: string): Promise<number> {
  await shards.databases.create(name);
  return (await shards.database(name).exec(`CREATE TABLE t AS SELECT '${text}' AS text`)).index;
}

const textOf = async (name: string) => (await shards.database(name).sql`SELECT * FROM t`.raw())[0];

/**
 * The log may XOR an entry with a mask that repeats every 512 bytes. XORing a file with itself at
 * that distance removes the mask, and the spaces turn the marker into lowercase.
 */
function hasMarker(file: Buffer): boolean {
  const words = new Int32Array(new Uint8Array(file).buffer, 0, file.length >> 2);
  for (let at = 0; at + 128 < words.length; at += 1)
    words[at] = (words[at] as number) ^ (words[at + 128] as number);
  return file.includes(MARKER) || Buffer.from(words.buffer).includes(MARKER.toLowerCase());
}

/** Returns the files below a directory that contain the marker. */
function filesWithMarker(dir: string): string[] {
  return readdirSync(join(home, dir), { recursive: true, encoding: "utf8" }).filter((name) => {
    try {
      return hasMarker(readFileSync(join(home, dir, name)));
    } catch (error) {
      if (/^(ENOENT|EISDIR)$/.test((error as NodeJS.ErrnoException).code ?? "")) return false;
      throw error;
    }
  });
}

beforeAll(async () => {
  mkdirSync(new URL(archive));
  [a, b] = await Promise.all([start("a", "--archive", archive), start("b")]);
  connectTo(a);
  await admin.add("a", a.endpoints);
}, 120_000);

afterAll(async () => {
  await Promise.all(clients.map((client) => client.close()));
  await Promise.all(started.map((cluster) => cluster.stop()));
  removeDirectory(home);
});

test("a dropped database leaves every file of all shards, including an idle log and an interrupted move's upload", async () => {
  await admin.add("b", b.endpoints, { weight: 1_000_000 });
  await signUp("erased", MARKER + " ".repeat(512));
  await signUp("kept", "keep-me@example.com");
  await killMoverAt("receive", a.url, "erased", "a");
  for (const dir of ["a", "b"])
    for (const part of ["log", "databases"])
      await expect.poll(() => filesWithMarker(`${dir}/node1/${part}`)).not.toEqual([]);
  await shards.databases.drop("erased");
  for (const cluster of [a, b]) await cluster.node(1).stop();
  a.node(1).start(["--log-keep-hours", "0.001", "--archive-interval-ms", "200"]);
  // The client's route still leads to the shard that is down.
  await expect(textOf("erased")).rejects.toMatchObject({ code: "NO_SUCH_DATABASE" });
  b.node(1).start(["--log-keep-hours", "0.001"]);
  for (const dir of ["a", "b"])
    await expect.poll(() => filesWithMarker(dir), { interval: 500, timeout: 60_000 }).toEqual([]);
  expect(await textOf("kept")).toEqual(["keep-me@example.com"]);
  expect(await admin.status()).toMatchObject({ moves: [], problems: [] });
});

test("a database keeps its limits in a move, and is protected while no shard owns it", async () => {
  const limits = { readOnly: true, protected: true };
  await signUp("limited", "text");
  await shards.databases.setLimits("limited", limits);
  await a.connect(PATIENT).databases.setLimits("*", { writeMs: 500 });
  await expect(admin.move("limited", "a")).rejects.toThrow(/other default limits/);
  await shards.databases.setLimits("*", { writeMs: 500 });
  await killMoverAt("activate", a.url, "limited", "a");
  await expect(shards.databases.drop("limited")).rejects.toThrow(/is protected/);
  await expect(shards.database("limited").exec("DELETE FROM t")).rejects.toThrow(/read-only/);
  expect(await shards.databases.limits("limited")).toEqual(limits);
  expect(await shards.databases.status()).toMatchObject([
    { name: "kept" },
    { name: "limited", limits },
    { name: "main" },
  ]);
  await shards.databases.setLimits("*", { writeMs: null });
  await shards.databases.setLimits("limited", { protected: null });
  await shards.databases.drop("limited");
});

test("a restored first shard serves a dropped database only on request, and never under a reused name", async () => {
  await admin.add("b", b.endpoints, { weight: 1 });
  await admin.add("a", a.endpoints, { weight: 1_000_000 });
  await signUp("mistake", "wanted");
  const index = await signUp("acme", "old");
  await shards.database("acme").archived(index);
  for (const name of ["mistake", "acme", "kept"]) await shards.databases.drop(name);
  await admin.drain("a");
  await signUp("acme", "new");
  await a.stopNodes();
  const node = `1=${join(home, "a2/node1")}`;
  expect((await balsa("restore", archive, "--index", `${index}`, "--node", node)).code).toBe(0);
  a = await start("a2");
  connectTo(a);
  const replace = (...more: string[]) =>
    balsa(
      "shards",
      "replace",
      `a=${a.endpoints}`,
      "--url",
      a.url,
      "--deadline-ms",
      "60000",
      ...more,
    );
  expect((await replace()).err).toMatch(/"acme" that was dropped[^\\]*"mistake" that was dropped/);
  expect((await replace("--keep", "mistake,acme")).err).toContain('"acme" is on shards a and b');
  await a.connect(PATIENT).databases.drop("acme");
  expect(await replace("--keep", "mistake")).toMatchObject({ code: 0 });
  expect(await shards.databases.list()).toEqual(["acme", "mistake"]);
  expect([await textOf("acme"), await textOf("mistake")]).toEqual([["new"], ["wanted"]]);
});

test("an administrator repairs or rebuilds a broken mark and a broken directory while the shards run", async () => {
  const cli = (on: TestCluster, ...args: string[]) =>
    balsa(...args, "--url", on.url, "--deadline-ms", "60000");
  async function change(cluster: TestCluster, name: string) {
    const main = join(cluster.node(1).dir, "main.db");
    withDatabaseFile(filesOf(main).get(name) as string, {}, (file) =>
      file.pragma("user_version = 1"),
    );
    await expect
      .poll(async () => (await cli(cluster, "status")).out, { interval: 250, timeout: 60_000 })
      .toContain(`DATABASE_BROKEN: database "${name}"`);
  }
  const advice = /repair _shard .* balsa shards replace/;
  await signUp("leaving", "still here");
  await change(b, "_shard");
  await expect(shards.databases.drop("leaving")).rejects.toThrow(advice);
  expect(await textOf("leaving")).toEqual(["still here"]);
  expect((await admin.status()).problems).toEqual([expect.stringMatching(advice)]);
  expect(await cli(a, "shards", "replace")).toMatchObject({ code: 0 });
  await shards.databases.drop("leaving");

  await change(a, "_shards");
  expect(await cli(a, "database", "repair", "_shards")).toMatchObject({ code: 0 });
  expect(await shards.databases.list()).toEqual(["acme", "mistake"]);

  await Promise.all([change(a, "_shards"), change(a, "_shard")]);
  await expect(admin.replace({ a: a.endpoints })).rejects.toThrow("whose list is intact");
  await admin.replace({ b: b.endpoints });
  // The running client finds a database that only the rebuilt directory has listed.
  await signUp("rebuilt", "new");
  await shards.databases.drop("rebuilt");

  expect(await cli(a, "database", "drop", "_shards", "--this-cluster", "--yes")).toMatchObject({
    code: 0,
  });
  await admin.replace({});
  expect(await admin.status()).toMatchObject({
    shards: [{ databases: ["mistake"] }, { databases: ["acme"] }],
    problems: [],
  });
});

test("the directory follows a shard's members, and reports a change that it has missed", async () => {
  const added = await b.add();
  await b.voter(added.id);
  expect((await admin.status()).problems).toEqual([
    expect.stringContaining(`balsa shards replace b=${b.node(1).endpoint},${added.endpoint}`),
  ]);
  const removal = await balsa("member", "remove", "--id", "1", "--endpoints", b.node(1).endpoint);
  expect(removal.code).toBe(0);
  await b.node(1).kill();
  expect(await admin.status()).toMatchObject({
    shards: [{}, { endpoints: [added.endpoint] }],
    problems: [],
  });
});

test("a surviving shard rebuilds the directory, but only once the first shard is gone", async () => {
  const { endpoints } = (await admin.status()).shards[1] ?? { endpoints: [] };
  const survivor = new ShardAdmin({ endpoints, ...PATIENT });
  shards = connectShards({ endpoints, ...PATIENT });
  clients.push(survivor, shards);
  await expect(survivor.replace({ a: null })).rejects.toThrow("still running");
  await expect(survivor.replace({})).rejects.toThrow("connect to the first shard");
  await expect(survivor.add("b", endpoints)).rejects.toThrow("NAME=gone");
  await a.stopNodes();
  await survivor.replace({ a: null });
  await signUp("later", "after the loss");
  expect(await shards.databases.list()).toEqual(["acme", "later"]);
  expect(await textOf("acme")).toEqual(["new"]);
  expect(await survivor.status()).toMatchObject({ shards: [{ name: "b" }], problems: [] });
});
