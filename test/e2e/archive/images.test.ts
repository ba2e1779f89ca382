/** Tests the files that travel beside the log, on three nodes with TLS and an archive. */

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, expect, test } from "vitest";
import { openArchive } from "../../../src/archive/index.ts";
import type { Database } from "../../../src/client/index.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";

const home = mkdtempSync(join(tmpdir(), "balsa-images-"));
const archive = join(home, "backup");
const url = `file://${archive}`;
const FILL = `CREATE TABLE t (n); INSERT INTO t VALUES (1); CREATE TABLE filler AS
  WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 12) SELECT randomblob(1e6) FROM s`;
let cluster: TestCluster;
let db: Database;

const run = (...argv: string[]) => balsa(...argv, "--url", cluster.url);
const namesIn = (dir: string) => (existsSync(dir) ? readdirSync(dir) : []);
const folder = (name: string) => join(archive, namesIn(archive)[0] ?? "", name);
const valuesIn = async (view: Database) =>
  (await view.sql`SELECT n FROM t`.all()).map(({ n }) => n);
const add = async (name: string, n: number) =>
  (await db.database(name).sql`INSERT INTO t VALUES (${n})`.run()).index;
const until = (what: string, isTrue: () => boolean | Promise<boolean>) =>
  cluster.until(what, 60_000, async () => (await isTrue()) || null);

async function restored(database: string, index?: number): Promise<unknown[]> {
  const past = await openArchive(url, { database, index });
  try {
    return withDatabaseFile(past.path, {}, (file) => file.prepare("SELECT n FROM t").pluck().all());
  } finally {
    await past.close();
  }
}

/** Forks `big`, and calls `disturb` once a part of it has been sent. */
function forkWhile(name: string, disturb: () => void, options = {}): Promise<void> {
  let isDisturbed = false;
  return db.databases.create(name, {
    ...options,
    from: "big",
    onCopyProgress: ({ bytes }) => {
      if (bytes > 0 && !isDisturbed) disturb();
      isDisturbed ||= bytes > 0;
    },
  });
}

async function expectClean(): Promise<void> {
  await until("an upload was left on a node", () =>
    cluster.nodes.every(({ dir }) => namesIn(join(dir, "images")).length === 0),
  );
  await until("a node still has a problem", async () =>
    (await cluster.status()).nodes.every(({ status }) => status?.problems.length === 0),
  );
  await cluster.assertIdentical();
}

beforeAll(async () => {
  mkdirSync(archive);
  cluster = await TestCluster.start({
    args: ["--archive", url, "--archive-interval-ms", "100"],
    tls: true,
  });
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.archived((await db.exec("CREATE TABLE t (n)")).index);
  await db.databases.create("big");
  await db.database("big").exec(FILL);
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

test("a fork, an import and a rewind take a few log entries, and each moment restores", async () => {
  const path = join(home, "import.db");
  new Sqlite(path).exec(FILL).close();
  const first = await add("big", 2);
  await db.databases.create("fork", { from: "big" });
  await add("big", 3);
  const forked = await add("fork", 4);
  expect(await run("database", "import", "main", path, "--replace", "--yes")).toMatchObject({
    code: 0,
  });
  const imported = await add("main", 5);
  await add("fork", 6);
  expect(
    await run("database", "rewind", "fork", "--index", `${forked}`, "--replace", "--yes"),
  ).toMatchObject({ code: 0 });
  const last = await add("fork", 7);
  expect(last - first).toBeLessThan(40);
  expect(await valuesIn(db.database("fork"))).toEqual([1, 2, 4, 7]);
  await db.archived(last);
  expect(await restored("fork", forked)).toEqual([1, 2, 4]);
  expect(await restored("fork", last)).toEqual([1, 2, 4, 7]);
  expect(await restored("main", forked)).toEqual([]);
  expect(await restored("main", imported)).toEqual([1, 5]);
  expect(await balsa("archive", "verify", url)).toMatchObject({ code: 0 });
  await expectClean();
  for (const node of cluster.nodes) expect(node.logTail(1_000)).not.toContain("quarantined");
});

test("a fork starts over if the leader is killed during the transfer", async () => {
  const leader = await cluster.leader();
  await forkWhile("killed", () => leader.signal("SIGKILL"));
  await leader.exited;
  leader.start();
  expect(await valuesIn(db.database("killed"))).toEqual([1, 2, 3]);
  await cluster.ready();
  await expectClean();
});

test("a follower that hangs during a fork is left out, and fetches the database", async () => {
  const leader = await cluster.leader();
  const follower = cluster.nodes.find(({ id }) => id !== leader.id) ?? leader;
  await forkWhile("hung", () => follower.signal("SIGSTOP")).finally(() =>
    follower.signal("SIGCONT"),
  );
  await add("hung", 4);
  await cluster.caughtUp();
  await expectClean();
  expect(follower.logTail(1_000)).toContain("fetching a quarantined database");
  expect(await valuesIn(cluster.connectTo(follower.id).database("hung"))).toEqual([1, 2, 3, 4]);
});

test("a fork works after a restart of the cluster from which one member has not returned", async () => {
  await cluster.stopNodes();
  for (const id of [1, 2]) cluster.node(id).start();
  await cluster.ready();
  await db.databases.create("survivors", { from: "big" });
  cluster.node(3).start();
  await cluster.ready();
  await cluster.caughtUp();
  await expectClean();
});

test("a fork fails unless a majority can store it", async () => {
  const leader = await cluster.leader();
  const dirs = cluster.nodes
    .filter(({ id }) => id !== leader.id)
    .map(({ dir }) => join(dir, "images"));
  for (const dir of dirs) {
    rmSync(dir, { recursive: true });
    writeFileSync(dir, "");
  }
  const forking = db.databases.create("minority", { from: "big", deadlineMs: 2_000 });
  await expect(forking).rejects.toThrow("a majority of the nodes cannot receive the file");
  for (const dir of dirs) rmSync(dir);
  expect(await db.databases.list()).not.toContain("minority");
  await expectClean();
});

test("a cancelled fork leaves nothing behind", async () => {
  const before = namesIn(folder("image"));
  const stop = new AbortController();
  await expect(
    forkWhile("cancelled", () => stop.abort(), { signal: stop.signal }),
  ).rejects.toMatchObject({ code: "CANCELLED" });
  expect(await db.databases.list()).not.toContain("cancelled");
  await until(
    "the archive has its pieces",
    () => namesIn(folder("image")).length === before.length,
  );
  await expectClean();
});

test("while the archive cannot be written, only a small database can be forked", async () => {
  renameSync(archive, `${archive}.away`);
  writeFileSync(archive, "");
  try {
    await db.databases.create("small");
    await db.databases.create("small-fork", { from: "small" });
    await until("the leader has not noticed", async () => {
      await db.archived(await add("big", 0), { deadlineMs: 500 }).catch(() => {});
      return (await cluster.status()).nodes.some(
        ({ status }) => status?.role === "leader" && status.archiveProblem !== undefined,
      );
    });
    await expect(
      db.databases.create("large-fork", { from: "big", deadlineMs: 2_000 }),
    ).rejects.toThrow("the archive cannot be written");
    expect(await db.databases.list()).not.toContain("large-fork");
  } finally {
    rmSync(archive);
    renameSync(`${archive}.away`, archive);
  }
  await expectClean();
});

test("a lost image is reported, and a base copy replaces it and removes abandoned ones", async () => {
  const before = namesIn(folder("image"));
  await db.databases.create("lost", { from: "big" });
  const [image = ""] = namesIn(folder("image")).filter((name) => !before.includes(name));
  const early = await add("lost", 8);
  await db.archived(await add("lost", 9));
  const abandoned = join(folder("image"), `${"1".padStart(16, "0")}-${"a".repeat(16)}`);
  mkdirSync(abandoned);
  writeFileSync(join(abandoned, "00001.br"), "x");
  rmSync(join(folder("image"), image, "00002.br"));
  const late = await add("lost", 10);
  await db.database("lost").archived(late);
  expect((await restored("lost")).slice(-3)).toEqual([8, 9, 10]);
  await expect(restored("lost", early)).rejects.toThrow("00002.br is missing");
  for (const command of ["verify", "status"]) {
    expect(await balsa("archive", command, url)).toMatchObject({
      code: 1,
      out: expect.stringMatching(/"lost" cannot be restored at entries .*00002.br is missing/),
    });
  }
  await until("the abandoned image is still there", () => !existsSync(abandoned));
  expect(await restored("fork", early)).toEqual([1, 2, 4, 7]);
});

test("a client that reaches only a follower can fork", async () => {
  const leader = await cluster.leader();
  const follower = cluster.nodes.find(({ id }) => id !== leader.id) ?? leader;
  await cluster
    .connectTo(follower.id)
    .databases.create("relayed", { from: "fork", deadlineMs: 60_000 });
  expect(await valuesIn(db.database("relayed"))).toEqual([1, 2, 4, 7]);
});

test("a new member has the copied databases when it becomes a voter", async () => {
  // The nodes still have the copy from the last backup, which is older than this fork.
  await db.databases.create("latest", { from: "big" });
  const index = (await cluster.admin.leader()).commitIndex;
  const { id } = await cluster.add();
  const { problems, nodes } = await cluster.status();
  expect(problems.filter(({ code }) => code.startsWith("DATABASE_"))).toEqual([]);
  expect(
    nodes.find(({ status }) => status?.id === id)?.status?.appliedIndex,
  ).toBeGreaterThanOrEqual(index);
  await cluster.remove(id);
});

test("a node that has missed an image keeps the others from being removed, and makes balsa recover warn", async () => {
  const leader = await cluster.leader();
  const missing = cluster.nodes.find(({ id }) => id !== leader.id) ?? leader;
  // The node can store neither the image nor the copy for a repair.
  for (const dir of ["images", "snapshots"].map((name) => join(missing.dir, name))) {
    rmSync(dir, { recursive: true, force: true });
    writeFileSync(dir, "");
  }
  await db.databases.create("missed", { from: "big" });
  await until("the node has not noticed", () => missing.logTail(20).includes('"missed"'));
  expect((await cluster.status()).canLose).toBe(0);
  const holder = cluster.nodes.find((node) => ![leader, missing].includes(node));
  const removal = await run("member", "remove", "--id", `${holder?.id}`, "--deadline-ms", "2000");
  expect(removal.err).toContain(`node ${missing.id} has not fetched all databases yet`);
  await cluster.stopNodes();
  rmSync(join(missing.dir, "snapshots"));
  const { code, err } = await balsa("recover", "--dir", missing.dir, "--yes");
  expect([code, err.match(/no usable file of database "\w+"/g)]).toEqual([
    0,
    ['no usable file of database "missed"'],
  ]);
});
