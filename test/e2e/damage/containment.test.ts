/**
 * Breaks main or a named database in several ways, on one follower, on the leader and on all nodes.
 * Another database is written throughout, and restored from the archive.
 */

import { existsSync, mkdirSync, mkdtempSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { removeDatabaseFiles } from "../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { COSTLY_COLUMN } from "../../engine/support/file-faults.ts";
import { filesOf } from "../../engine/support/named-harness.ts";
import { openFilesOf, writerOf } from "../../support/clusters/process-tree.ts";
import { compileExtension } from "../../support/data/extension.ts";
import { corruptIndex } from "../../support/faults/damage.ts";
import { isSoak } from "../../support/runner/cases.ts";

const WAIT_MS = 60_000;
let home = "";
let extension = "";
let cluster: TestCluster;
let db: Database;
let databases = 0;
let goodRows = 0;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-containment-"));
  for (const name of ["cluster", "backup"]) mkdirSync(join(home, name));
  extension = `${compileExtension(home, "crash", "WITH_CRASH")}#deterministic`;
  cluster = await TestCluster.start({
    dir: join(home, "cluster"),
    // The elections are slow, so that pausing the leader for a fault does not cause one.
    args: ["--archive", `file://${home}/backup`, "--extension", extension, "--election-ms", "5000"],
    directConnections: true,
  });
  db = cluster.connect({ deadlineMs: WAIT_MS });
  await db.databases.create("good");
  await db.database("good").exec("CREATE TABLE t (n)");
  writeFileSync(join(home, "empty.db"), "");
  withDatabaseFile(join(home, "empty.db"), {}, (file) => file.exec("CREATE TABLE t (n)"));
}, 120_000);

afterAll(async () => {
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

const run = (...args: string[]) => balsa(...args, "--endpoints", cluster.endpoints.join());
const inArchive = (command: string[], ...args: string[]) =>
  balsa(...command, `file://${home}/backup`, ...args);
const replace = async (name: string, file: string) =>
  expect(await run("database", "import", name, file, "--replace", "--yes")).toMatchObject({
    code: 0,
  });
const numbersIn = (path: string) =>
  withDatabaseFile(path, { readonly: true }, (file) =>
    file.prepare("SELECT n FROM t ORDER BY rowid").pluck().all(),
  );
const fileOf = (node: NodeProcess, name: string) =>
  filesOf(join(node.dir, "main.db")).get(name) as string;
const writeGood = () => db.database("good").sql`INSERT INTO t VALUES (${++goodRows})`.run();

async function problems(): Promise<string[]> {
  const { nodes } = await cluster.status();
  const all = nodes.flatMap(
    ({ status }) => status?.problems.map(({ code }) => code) ?? "no status",
  );
  return all.filter((code) => code !== "WRITER_CRASHING");
}

const HARMS = {
  "does not open": (path: string) => {
    removeDatabaseFiles(path);
    writeFileSync(path, "not a database");
  },
  "has a corrupt index": (path: string) => corruptIndex(path),
  diverges: (path: string, id: number) =>
    withDatabaseFile(path, {}, (file) => file.exec(`UPDATE t SET n = n + ${id}`)),
};

type Victim = "main" | "a named database";

/**
 * Creates a database or replaces main, inserts the rows 1 and 2, and harms it behind the backs of
 * some nodes.
 */
async function broken(
  victim: Victim,
  harm: keyof typeof HARMS | null,
  where: "a follower" | "the leader" | "all nodes",
) {
  const name = victim === "main" ? victim : `bad-${++databases}`;
  if (victim === "main") await replace(name, join(home, "empty.db"));
  else await db.databases.create(name);
  await db.database(name).exec("CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (1), (2)");
  await cluster.caughtUp();
  const leader = await cluster.leader();
  const follower = cluster.nodes.find((node) => node !== leader) as NodeProcess;
  const nodes = { "a follower": [follower], "the leader": [leader], "all nodes": cluster.nodes }[
    where
  ];
  for (const node of harm === null ? [] : nodes) {
    // A running writer would notice the change at once.
    const writer = writerOf(node.pid);
    node.signal("SIGSTOP");
    process.kill(writer, "SIGKILL");
    HARMS[harm as keyof typeof HARMS](fileOf(node, name), node.id);
    node.signal("SIGCONT");
  }
  // This needs the index, and its result depends on the rows.
  const write = () => db.database(name).sql`DELETE FROM t WHERE rowid = 1 RETURNING n`.run();
  return { name, nodes, leader, write };
}

async function expectRepaired(name: string, rows: readonly number[]): Promise<void> {
  await writeGood();
  const stored = () => cluster.nodes.map((node) => numbersIn(fileOf(node, name)));
  await expect.poll(stored, { timeout: WAIT_MS }).toEqual([rows, rows, rows]);
  const isOut = async () => (await problems()).filter((code) => code !== "DATABASE_SET_ASIDE");
  await expect.poll(isOut, { timeout: WAIT_MS }).toEqual([]);
  expect((await db.database(name).sql`SELECT n FROM t`.raw()).flat()).toEqual(rows);
}

/**
 * Restores the good database from the archive, and checks that it has every acknowledged write.
 * @returns the file
 */
async function restoreGood(): Promise<string> {
  await db.database("good").archived((await writeGood()).index);
  const file = join(home, `good-${goodRows}.db`);
  const args = ["--extension", extension, "--latest", "--database", "good", file];
  expect(await inArchive(["restore"], ...args)).toMatchObject({ code: 0 });
  expect(numbersIn(file)).toEqual(Array.from({ length: goodRows }, (_, at) => at + 1));
  return file;
}

/**
 * Causes a base copy by repairing another database by hand, and waits until the archive has it and
 * marks `name`.
 */
async function expectBaseCopy(name: string, mark: string): Promise<void> {
  const other = await broken("a named database", "has a corrupt index", "all nodes");
  await expect(other.write()).rejects.toMatchObject({ code: "DATABASE_BROKEN" });
  expect(await run("database", "repair", other.name)).toMatchObject({ code: 0 });
  await other.write();
  await expect.poll(() => numbersIn(fileOf(cluster.node(1), other.name))).toEqual([2]);
  await expect
    .poll(async () => (await inArchive(["archive", "status"])).out, { timeout: WAIT_MS })
    .toMatch(new RegExp(`"${name}".*${mark}`));
}

const ONE_NODE = [
  ["does not open", "a follower"],
  ["has a corrupt index", "the leader"],
  ["diverges", "the leader"],
  ["does not open", "the leader"],
  ["has a corrupt index", "a follower"],
  ["diverges", "a follower"],
] as const;

test("a follower abandons an entry that never ends, and fetches the database", async () => {
  const { name, nodes } = await broken("a named database", null, "a follower");
  const marker = join(home, "endless");
  for (const { pid } of nodes) writeFileSync(`${marker}.${pid}`, "");
  await db.database(name).sql`
    WITH RECURSIVE c(n) AS (SELECT is_marked(${marker}) UNION ALL SELECT n FROM c WHERE n)
    INSERT INTO t SELECT max(n) FROM c`.run();
  await expectRepaired(name, [1, 2, 0]);
});

/**
 * Both kinds take the same code path, apart from the place of their files. A short run harms each
 * kind in every way.
 */
const SHORT_RUN = { "a named database": ONE_NODE.slice(2, 5), main: ONE_NODE.slice(0, 4) };

describe.each<Victim>(["a named database", "main"])("%s", (victim) => {
  test.each(isSoak ? ONE_NODE : SHORT_RUN[victim])(
    "a database that %s on %s is repaired",
    async (harm, where) => {
      const { name, write } = await broken(victim, harm, where);
      await write();
      await expectRepaired(name, [2]);
      expect(await problems()).toEqual([]);
    },
  );

  test("a write that crashes the writer is rejected by a leader, and makes a follower fetch the database", async () => {
    const { name, leader } = await broken(victim, null, "all nodes");
    const crash = (nodes: readonly NodeProcess[]) => {
      const marker = join(home, `crash-${name}-${nodes.length}`);
      for (const { pid } of nodes) writeFileSync(`${marker}.${pid}`, "");
      return db.database(name).sql`INSERT INTO t VALUES (crash_if(${marker}))`.run();
    };
    await expect(crash(cluster.nodes)).rejects.toMatchObject({ code: "PROCESS_CRASHED" });
    await crash(cluster.nodes.filter((node) => node !== leader));
    await expectRepaired(name, [1, 2, 0]);
  });

  // `expectBaseCopy` also breaks a named database on all nodes.
  if (!isSoak && victim !== "main") return;

  test("if all nodes differ, they take the leader's copy and set theirs aside", async () => {
    const { name, leader, write } = await broken(victim, "diverges", "all nodes");
    await write();
    await expectRepaired(name, [2 + leader.id]);
    expect(await problems()).toEqual(["DATABASE_SET_ASIDE", "DATABASE_SET_ASIDE"]);
    for (const node of cluster.nodes.filter((one) => one !== leader)) {
      const aside = `${fileOf(node, name)}-aside`;
      expect(numbersIn(aside)).toEqual([1 + node.id, 2 + node.id]);
      removeDatabaseFiles(aside);
    }
    await expect.poll(problems).toEqual([]);
  });

  test("an index that is corrupt on all nodes moves leadership at most once, and its repair loses no write", async () => {
    const { name, write } = await broken(victim, "has a corrupt index", "all nodes");
    const { term } = await cluster.admin.leader();
    await db.database(name).sql`INSERT INTO t VALUES (3)`.run();
    await expect(write()).rejects.toMatchObject({
      code: "DATABASE_BROKEN",
      outcome: "not-applied",
    });
    await writeGood();
    await expect
      .poll(() => run("status"))
      .toMatchObject({ code: 1, out: expect.stringContaining(`"${name}" is broken`) });
    expect((await cluster.admin.leader()).term).toBeLessThanOrEqual(term + 1);
    expect(await run("database", "repair", name)).toMatchObject({ code: 0 });
    await write();
    await expectRepaired(name, [2, 3]);
  });

  test("a database that opens on no node can be exported and replaced, and does not hold back the archive", async () => {
    const { name, write } = await broken(victim, "does not open", "all nodes");
    await expect(write()).rejects.toMatchObject({ code: "DATABASE_BROKEN" });
    await expect(db.database(name).sql`SELECT 1`.get()).rejects.toMatchObject({
      code: "DATABASE_BROKEN",
    });
    const file = join(home, `${name}-export.db`);
    const exported = await run("export", "--database", name, file);
    expect(exported).toMatchObject({
      code: 1,
      err: expect.stringContaining("any write may be missing"),
    });
    expect(existsSync(file)).toBe(true);

    expect(await run("user", "add", "ann")).toMatchObject({ code: 0 });
    expect(await run("user", "token", "ann")).toMatchObject({ code: 0 });
    expect((await run("user", "list")).out).toContain("ann");
    expect(await run("user", "remove", "ann")).toMatchObject({ code: 0 });
    await expectBaseCopy(name, "damaged");
    expect(await db.databases.list()).toContain("good");

    const restored = await restoreGood();
    await replace(name, restored);
    await expectRepaired(name, numbersIn(restored) as number[]);
  });
});

test("a main that is too costly to check does not hold back the archive", async () => {
  await broken("main", null, "all nodes");
  await db.exec(`
    WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 100000) INSERT INTO t SELECT n FROM c;
    ALTER TABLE t ADD ${COSTLY_COLUMN}`);
  await expectBaseCopy("main", "not checked");
  await restoreGood();
});

test("background checkpoints continue after main has been replaced", async () => {
  const leader = await cluster.leader();
  const writer = writerOf(leader.pid);
  for (let round = 0; round < 2; round += 1) {
    const earlier = fileOf(leader, "main");
    await replace("main", join(home, "empty.db"));
    await db.exec("INSERT INTO t VALUES (zeroblob(4e6))");
    await expect.poll(() => fileOf(leader, "main")).not.toBe(earlier);
    const path = fileOf(leader, "main");
    await expect.poll(() => statSync(path).size).toBeGreaterThan(4e6);
    // The writer's connection has one descriptor, and the checkpointer has two.
    expect(openFilesOf(writer).filter((file) => file === path)).toHaveLength(3);
    expect(openFilesOf(writer).filter((file) => file.startsWith(earlier))).toEqual([]);
  }
  expect(leader.logTail(1_000)).not.toContain("background checkpointing failed");
});
