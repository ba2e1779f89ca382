/**
 * Tests that a database fails alone in the state machine, keeps its entries, and returns to
 * service.
 */

import {
  existsSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { basename, join } from "node:path";
import Sqlite from "better-sqlite3";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { copyOne } from "../../../../src/engine/shared/copies/copy-databases.ts";
import { stripForSeed } from "../../../../src/engine/shared/copies/export-database.ts";
import { verdictCodec } from "../../../../src/engine/shared/ipc/node-actions.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import {
  Catalog,
  catalogPath,
  databasesDirectory,
} from "../../../../src/engine/shared/tables/catalog.ts";
import { indexOf, MetaTable } from "../../../../src/engine/shared/tables/meta-table.ts";
import { Reinstatement } from "../../../../src/engine/writer/files/reinstatement.ts";
import type { StateMachine } from "../../../../src/engine/writer/state-machine/state-machine.ts";
import * as files from "../../../../src/std/files.ts";
import { encodeCatalogChange } from "../../../../src/wire/catalog-codec.ts";
import { corruptIndex } from "../../../support/faults/damage.ts";
import { failureOf, freshPath, openFaultyCore, TestLeader } from "../../support/engine-harness.ts";
import {
  catchUp,
  change,
  contentsOf,
  crashAtCommit,
  filesOf,
  leaderWith,
  load,
  on,
  readersOf,
  recover,
  saved,
} from "../../support/named-harness.ts";

const INSERT = "INSERT INTO t VALUES (?)";
/** Its result depends on the rows so far, so it reveals a difference. */
const COUNT = "INSERT INTO t SELECT count(*) + 100 FROM t RETURNING n";

const fileOf = (path: string, name = "a") => filesOf(path).get(name) as string;
const causes = ({ health }: StateMachine) =>
  health.quarantined.map(({ name, cause }) => `${name} ${cause}`);
const addRow = (file: string) =>
  withDatabaseFile(file, {}, (other) => other.exec("INSERT INTO t VALUES (-1)"));
const savedEntries = (path: string) =>
  withDatabaseFile(catalogPath(path), {}, (catalog) =>
    catalog.prepare("SELECT count(*) FROM balsa_saved_entry WHERE id > 0").pluck().get(),
  );

function repair(core: StateMachine, more: { copy?: string; isDisputed?: boolean } = {}): void {
  const [{ id = 0, generation = 0 } = {}] = core.health.quarantined;
  core.repair({ id, generation, attempt: 1, ...more });
}

async function copyOf(path: string, name = "a"): Promise<string> {
  const copy = freshPath();
  await copyOne(path, name, copy);
  return copy;
}

/**
 * Returns a leader with three databases and a row in one of them, and the path of a stopped
 * follower.
 */
function pair(name = "a"): { leader: TestLeader; path: string } {
  const leader = leaderWith("main", "a", "b");
  leader.run(INSERT, [1], on(name));
  leader.commit();
  return { leader, path: leader.follower() };
}

function writeAll(leader: TestLeader): void {
  for (const name of ["a", "b", "main", "a"]) leader.run(COUNT, [], on(name));
  leader.commit();
}

describe("on a follower", () => {
  const FAULTS: [string, string, (file: string) => unknown][] = [
    ["is missing", "failed", rmSync],
    ["is not a database", "corrupt", (file) => writeFileSync(file, "not a database")],
    [
      "has a damaged schema",
      "corrupt",
      (file) => writeFileSync(file, readFileSync(file).fill(0xff, 100, 400)),
    ],
    ["has another row", "diverged", addRow],
  ];

  test.each(["a", "main"].flatMap((name) => FAULTS.map((fault) => [name, ...fault] as const)))(
    "if the file of %s %s, it is quarantined alone, and repaired from an earlier copy",
    async (name, _, cause, harm) => {
      const { leader, path } = pair(name);
      const copy = await copyOf(leader.path, name);
      harm(fileOf(path, name));
      writeAll(leader);
      let core = openFaultyCore({ path });
      recover(core, leader.log);
      catchUp(core, leader.log);
      const [{ read }, expected] = [readersOf(path), readersOf(leader.path).read];
      expect(causes(core)).toEqual([`${name} ${cause}`]);
      for (const other of ["main", "a", "b"].filter((each) => each !== name))
        expect(read(other)).toEqual(expected(other));
      expect(() => read(name)).toThrow(expect.objectContaining({ code: "DATABASE_REPAIRING" }));
      // The log may now be compacted, and the node restarted.
      expect(core.checkpoint()).toEqual({ complete: true });
      expect(core.state.floor).toBe(leader.log.length);
      core.close();
      core = openFaultyCore({ path });
      repair(core, { copy });
      expect([causes(core), savedEntries(path), read(name)]).toEqual([[], 0, expected(name)]);
      writeAll(leader);
      catchUp(core, leader.log);
      expect(contentsOf(path)).toEqual(contentsOf(leader.path));
    },
  );

  test("the index of a repair from a copy outlasts a restart and a drop, but not a restore", async () => {
    const { leader, path } = pair();
    const copy = await copyOf(leader.path);
    addRow(fileOf(path));
    writeAll(leader);
    const core = openFaultyCore({ path });
    recover(core, leader.log);
    catchUp(core, leader.log);
    expect(core.health.fetchedIndex).toBeUndefined();
    repair(core, { copy });
    const index = leader.log.length;
    expect(core.health.fetchedIndex).toBe(index);
    change(leader, "drop", "a");
    leader.commit();
    catchUp(core, leader.log);
    core.close();
    const restarted = openFaultyCore({ path });
    expect(restarted.health.fetchedIndex).toBe(index);
    restarted.close();
    const contentOf = (main: string) => readFileContent(catalogPath(main));
    expect(contentOf(path)).toEqual(contentOf(leader.path));
    stripForSeed(catalogPath(path));
    expect(withDatabaseFile(catalogPath(path), {}, (it) => new Catalog(it).fetchedIndex)).toBe(0);
  });

  test("a file from beyond the end of the log is quarantined instead of skipping entries", async () => {
    const { leader, path } = pair();
    const [copy, lastIndex] = [await copyOf(leader.path), leader.log.length];
    withDatabaseFile(fileOf(path), {}, (other) =>
      other.exec("UPDATE balsa_meta SET applied_index = 5000"),
    );
    writeAll(leader);
    const core = openFaultyCore({ path });
    core.quarantine([], lastIndex);
    recover(core, leader.log);
    catchUp(core, leader.log);
    expect([causes(core), savedEntries(path)]).toEqual([["a changed"], 2]);
    repair(core, { copy });
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });

  test("a drop erases the saved entries from the free pages and the WAL of the catalog", () => {
    const { leader, path } = pair();
    const marker = "erase-me@example.com";
    rmSync(fileOf(path));
    for (let n = 0; n < 50; n += 1) leader.run(INSERT, [marker.repeat(10 * n + 1)], on("a"));
    leader.commit();
    const core = openFaultyCore({ path });
    const filesWithMarker = () => {
      catchUp(core, leader.log);
      core.checkpoint();
      const dir = databasesDirectory(path);
      const files = [catalogPath(path), `${catalogPath(path)}-wal`];
      files.push(...readdirSync(dir).map((name) => join(dir, name)));
      return files.filter((file) => readFileSync(file).includes(marker));
    };
    expect(filesWithMarker()).toContain(catalogPath(path));
    change(leader, "drop", "a");
    leader.commit();
    expect(filesWithMarker()).toEqual([]);
  });

  test("the entries of a failing database that precede the failure in the same batch are saved too", async () => {
    const { leader, path } = pair();
    const copy = await copyOf(leader.path);
    addRow(fileOf(path));
    leader.run(INSERT, [2], on("a"));
    writeAll(leader);
    const core = openFaultyCore({ path });
    catchUp(core, leader.log);
    repair(core, { copy });
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });

  test("a reader does not keep using the file that a repair has replaced", async () => {
    const { leader, path } = pair();
    addRow(fileOf(path));
    const { read } = readersOf(path);
    expect(read("a")).toEqual([-1, 1]);
    writeAll(leader);
    const core = openFaultyCore({ path });
    catchUp(core, leader.log);
    repair(core, { copy: await copyOf(leader.path), isDisputed: true });
    expect(read("a")).toEqual([1, 101, 102]);
    const [{ path: aside = "" } = {}] = core.health.setAside;
    expect(
      withDatabaseFile(aside, {}, (old) => old.prepare("SELECT min(n) FROM t").pluck().get()),
    ).toBe(-1);
    expect(core.health.rebuiltIndex).toBe(leader.log.length);
    change(leader, "drop", "a");
    catchUp(core, leader.log);
    core.checkpoint();
    expect([existsSync(aside), core.health.setAside]).toEqual([false, []]);
  });

  test("the copy that is set aside outlasts a repair that is repeated after a crash", async () => {
    const { leader, path } = pair();
    addRow(fileOf(path));
    writeAll(leader);
    let core = openFaultyCore({ path });
    catchUp(core, leader.log);
    const copy = await copyOf(leader.path);
    // The file commits first, and then the catalog.
    const undo = crashAtCommit(2);
    expect(() => repair(core, { copy, isDisputed: true })).toThrow("crashed");
    undo();
    core.close();
    core = openFaultyCore({ path });
    repair(core, { copy: await copyOf(leader.path), isDisputed: true });
    const kept = core.health.setAside.map(({ path: aside }) =>
      withDatabaseFile(aside, {}, (old) => old.prepare("SELECT min(n) FROM t").pluck().get()),
    );
    expect([causes(core), kept]).toEqual([[], [-1]]);
  });

  test("every copy that a content check outvotes is kept, with the rows that a reader holds in its WAL", async () => {
    const { leader, path } = pair();
    const core = openFaultyCore({ path });
    const id = Number.parseInt(basename(fileOf(path)), 10);
    for (const n of [2, 3]) {
      const reader = new Sqlite(fileOf(path), { readonly: true });
      reader.exec("BEGIN; SELECT * FROM t");
      leader.run(INSERT, [n], on("a"));
      leader.commit();
      catchUp(core, leader.log);
      core.quarantine([{ id, cause: "outvoted", reason: "its content differs", sources: [2, 3] }]);
      repair(core, { copy: await copyOf(leader.path) });
      reader.close();
    }
    const kept = core.health.setAside.map(({ path: aside }) =>
      withDatabaseFile(aside, {}, (old) => old.prepare("SELECT n FROM t").pluck().all().join()),
    );
    expect([causes(core), kept.sort()]).toEqual([[], ["1,2", "1,2,3"]]);
    change(leader, "drop", "a");
    catchUp(core, leader.log);
    core.checkpoint();
    expect(readdirSync(databasesDirectory(path)).join()).not.toContain("aside");
  });

  test("a damaged WAL that the file does not need is discarded if a reader meets it first", () => {
    const { path } = pair();
    const [file, kept] = [fileOf(path), new Map<string, Buffer>()];
    withDatabaseFile(file, {}, (other) => {
      other.exec("PRAGMA user_version = 1; PRAGMA user_version = 0; PRAGMA wal_checkpoint");
      for (const each of [file, `${file}-wal`]) kept.set(each, readFileSync(each));
    });
    for (const [each, bytes] of kept) writeFileSync(each, bytes);
    truncateSync(`${file}-wal`, 5_000);
    const read = () => withDatabaseFile(file, { readonly: true }, indexOf);
    expect(read).toThrow("malformed");
    const id = Number.parseInt(basename(file), 10);
    const core = openFaultyCore({ path });
    core.quarantine([{ id, cause: "corrupt", reason: "a reader has failed", isPageDamage: true }]);
    expect(read()).toBeGreaterThan(0);
  });

  test("a file that comes back is completed from the saved entries, but an outdated one is not", () => {
    const leader = leaderWith("main", "a", "b");
    const path = leader.follower();
    const outdated = saved(fileOf(path));
    writeAll(leader);
    let core = openFaultyCore({ path });
    catchUp(core, leader.log);
    core.shutDown();
    core.close();
    const current = saved(fileOf(path));
    outdated();
    writeAll(leader);
    core = openFaultyCore({ path });
    catchUp(core, leader.log);
    repair(core);
    expect(core.health.quarantined[0]?.failedRepair?.reason).toMatch(
      /is at log index \d+ instead of/,
    );
    current();
    repair(core);
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });

  test("the entries that a power cut has taken are saved if their file is quarantined", () => {
    const leader = leaderWith("main", "a", "b");
    leader.core.checkpoint();
    const [file, cut] = [fileOf(leader.path), saved(fileOf(leader.path))];
    writeAll(leader);
    const expected = contentsOf(leader.path);
    leader.core.close();
    writeFileSync(file, "not a database");
    leader.reopen(openFaultyCore);
    recover(leader.core, leader.log, 0, 1);
    leader.core.checkpoint();
    expect([causes(leader.core), leader.core.state.floor]).toEqual([
      ["a corrupt"],
      leader.log.length,
    ]);
    cut();
    repair(leader.core);
    expect(contentsOf(leader.path)).toEqual(expected);
  });

  test("a database that is loaded from a quarantined upload is quarantined", async () => {
    const { leader, path } = pair();
    load(leader, "create", "c", readFileSync(await copyOf(leader.path)));
    const core = openFaultyCore({ path });
    catchUp(core, leader.log.slice(0, -2));
    rmSync(filesOf(path).get("_s") as string);
    core.detectChange();
    catchUp(core, leader.log);
    expect([causes(core), savedEntries(path)]).toEqual([["c failed"], 0]);
  });

  test("a request that is older than the last repair does not quarantine the database again", () => {
    const { path } = pair();
    const core = openFaultyCore({ path });
    const id = Number.parseInt(basename(fileOf(path)), 10);
    const request = { id, generation: 0, cause: "failed", reason: "" } as const;
    core.quarantine([request]);
    repair(core);
    core.quarantine([request]);
    expect(causes(core)).toEqual([]);
  });
});

describe.each(["a", "main"])("a verdict on the database %s", (name) => {
  /**
   * Returns a leader with an extra row, and a follower that has found other effects. The log ends
   * with the verdict.
   */
  function dispute() {
    const { leader, path } = pair(name);
    leader.core.close();
    addRow(fileOf(leader.path, name));
    leader.reopen(openFaultyCore);
    leader.run(COUNT, [], on(name));
    // This violates the constraint on the follower, which skips it.
    leader.run(INSERT, [101], on(name));
    leader.run(INSERT, [5], on(name));
    leader.commit();
    const core = openFaultyCore({ path });
    catchUp(core, leader.log);
    const [{ id = 0, mismatch } = {}] = core.health.quarantined;
    const payload = verdictCodec.encode({ index: 0, digest: 0, detail: "", ...mismatch }, id);
    const log = () =>
      leader.log.push({ index: leader.log.length + 1, term: 1, kind: "command", payload });
    log();
    return { leader, path, core, log };
  }

  test("the majority returns to service, the old leader takes its copy, and a repeated verdict changes nothing", async () => {
    const { leader, path, core, log } = dispute();
    const own = await copyOf(leader.path, name);
    catchUp(core, leader.log);
    expect([causes(core), readersOf(path).read(name)]).toEqual([[], [1, 5, 101]]);
    leader.reopen(openFaultyCore);
    expect(causes(leader.core)).toEqual([`${name} outvoted`]);
    repair(leader.core, { copy: own });
    expect(causes(leader.core)).toEqual([`${name} outvoted`]);
    repair(leader.core, { copy: await copyOf(path, name) });
    log();
    leader.reopen(openFaultyCore);
    writeAll(leader);
    catchUp(core, leader.log);
    expect([causes(core), causes(leader.core)]).toEqual([[], []]);
    expect(contentsOf(leader.follower(() => 100))).toEqual(contentsOf(leader.path));
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });

  test("saved entries that crash the writer at a verdict are not applied by every new writer", () => {
    const { leader, path, core } = dispute();
    const [{ id = 0 } = {}] = core.health.quarantined;
    const run = vi.spyOn(Reinstatement.prototype, "run").mockImplementationOnce(() => {
      throw new Error("crashed");
    });
    onTestFinished(() => run.mockRestore());
    expect(() => catchUp(core, leader.log)).toThrow("crashed");
    core.close();
    for (const requests of [[{ id, cause: "failed", reason: "", crash: "" }] as const, []]) {
      const next = openFaultyCore({ path });
      next.quarantine(requests);
      recover(next, leader.log);
      expect([causes(next), run.mock.calls.length]).toEqual([[`${name} failed`], 1]);
      next.close();
    }
    const last = openFaultyCore({ path });
    repair(last);
    expect([causes(last), readersOf(path).read(name)]).toEqual([[], [1, 5, 101]]);
    expect(last.health.rebuiltIndex).toBe(leader.log.length);
  });

  test.each([1, 2, 3, 4, 5, 6, 7, 8, 9])(
    "a crash at commit %i does not lose the verdict",
    (count) => {
      const { leader, path, core } = dispute();
      const survive = crashAtCommit(count);
      try {
        catchUp(core, leader.log);
        expect(causes(core)).toEqual([`${name} diverged`]);
      } catch (error) {
        expect(error).toMatchObject({ message: "crashed" });
      }
      survive();
      core.close();
      const next = openFaultyCore({ path });
      recover(next, leader.log);
      catchUp(next, leader.log);
      expect([causes(next), readersOf(path).read(name)]).toEqual([[], [1, 5, 101]]);
    },
  );
});

test("a quarantine is on disk before a copy replaces the file, even if no commit came between", async () => {
  const { leader, path } = pair();
  const copy = await copyOf(leader.path);
  const successor = new TestLeader({ path });
  addRow(fileOf(path));
  expect(() => successor.run(INSERT, [2], on("a"))).toThrow("DATABASE_REPAIRING");
  const stored = () =>
    withDatabaseFile(catalogPath(path), {}, (file) => new Catalog(file).quarantined());
  expect([causes(successor.core), stored()]).toEqual([["a changed"], []]);
  const synced: string[] = [];
  const spy = vi.spyOn(files, "syncPathNow").mockImplementation((file) => {
    if (file === `${catalogPath(path)}-wal` && existsSync(copy))
      synced.push(...stored().map(({ name }) => name));
  });
  onTestFinished(() => spy.mockRestore());
  repair(successor.core, { copy });
  expect([synced, causes(successor.core)]).toEqual([["a"], []]);
});

test("a reader that has found corruption can release its snapshot", () => {
  const { path } = pair();
  const root = withDatabaseFile(fileOf(path), {}, (file) =>
    file.prepare<[], number>("SELECT rootpage FROM sqlite_schema WHERE name = 't'").pluck().get(),
  ) as number;
  writeFileSync(
    fileOf(path),
    readFileSync(fileOf(path)).fill(0xff, (root - 1) * 4096, root * 4096),
  );
  const { readers, read } = readersOf(path);
  readers.hold();
  expect(() => read("a", "SELECT * FROM t NOT INDEXED")).toThrow(
    expect.objectContaining({ code: "DATABASE_REPAIRING" }),
  );
  readers.release();
  expect(read("b")).toEqual([]);
});

test("a database whose commit reports a full disk, although there is space, fails alone", () => {
  const leader = leaderWith("a", "b");
  for (const name of ["a", "b"]) leader.run(INSERT, [1], on(name));
  const failNextCommit = () =>
    vi.spyOn(MetaTable.prototype, "commit").mockImplementationOnce(() => {
      throw new Sqlite.SqliteError("database or disk is full", "SQLITE_FULL");
    });
  onTestFinished(() => void vi.restoreAllMocks());
  failNextCommit();
  expect(() => leader.commit()).toThrow('"a" cannot commit');
  leader.core.close();
  const next = openFaultyCore({ path: leader.path });
  failNextCommit();
  catchUp(next, leader.log);
  expect([causes(next), readersOf(leader.path).read("b")]).toEqual([["a failed"], [1]]);
});

test("a database whose file is gone when a write must be undone fails alone", () => {
  const leader = leaderWith("a", "b");
  leader.run(INSERT, [1], on("a"));
  leader.commit();
  leader.reopen(openFaultyCore);
  leader.run("SELECT 1", [], on("a"));
  rmSync(fileOf(leader.path, "a"));
  expect(leader.script("INSERT OR ROLLBACK INTO t VALUES (1)", on("a"))).toMatchObject({
    kind: "failure",
    failure: { code: "DATABASE_REPAIRING" },
  });
  leader.run(INSERT, [1], on("b"));
  leader.commit();
  expect([causes(leader.core), readersOf(leader.path).read("b")]).toEqual([["a failed"], [1]]);
});

describe.each(["a", "main"])("the database %s on the leader", (name) => {
  const DELETE = "DELETE FROM t WHERE rowid = 1";
  const repairByAdmin = (leader: TestLeader) =>
    leader.execute(encodeCatalogChange({ verb: "repair", name }));

  function withCorruptIndex(): TestLeader {
    const { leader } = pair(name);
    leader.core.close();
    corruptIndex(fileOf(leader.path, name));
    leader.reopen(openFaultyCore);
    return leader;
  }

  test("a change by another program right after a repair is found, although a reader has the file open", () => {
    const { leader } = pair(name);
    leader.reopen(openFaultyCore);
    readersOf(leader.path).read(name);
    for (const version of [1, 2]) {
      const change = `user_version = ${version}`;
      withDatabaseFile(fileOf(leader.path, name), {}, (other) => other.pragma(change));
      leader.core.detectChange();
      expect(causes(leader.core)).toEqual([`${name} changed`]);
      repairByAdmin(leader);
      leader.commit();
      expect(causes(leader.core)).toEqual([]);
    }
  });

  test("a write that finds corruption does not disturb the open transactions of other databases", () => {
    const leader = withCorruptIndex();
    leader.run(INSERT, [1], on("b"));
    const refusal = { kind: "failure", failure: { code: "DATABASE_REPAIRING" } };
    for (const sql of [DELETE, "SELECT 1"])
      expect(leader.batch([{ sql }], on(name))).toMatchObject(refusal);
    leader.run(INSERT, [2], on("b"));
    leader.commit();
    expect([causes(leader.core), readersOf(leader.path).read("b")]).toEqual([
      [`${name} corrupt`],
      [1, 2],
    ]);
  });

  test("the acknowledged writes before the corruption are saved, and a repair by an administrator applies them", () => {
    const leader = withCorruptIndex();
    leader.run(INSERT, [7], on(name));
    expect(leader.batch([{ sql: DELETE }], on(name)).kind).toBe("broken");
    expect(() => leader.commit()).toThrow("the transaction was lost");
    const { quarantined } = leader.core.health;
    leader.core.close();
    leader.core = openFaultyCore({ path: leader.path });
    leader.core.quarantine(quarantined);
    catchUp(leader.core, leader.log);
    expect(savedEntries(leader.path)).toBe(1);
    leader.run(INSERT, [1], on("b"));
    expect(repairByAdmin(leader).kind).toBe("proposal");
    expect([causes(leader.core), readersOf(leader.path).read(name)]).toEqual([[], [1, 7]]);
    expect(leader.run(DELETE, [], on(name)).changes).toBe(1);
  });

  test("a database that cannot be repaired can be replaced or dropped", async () => {
    const { leader } = pair(name);
    const copy = await copyOf(leader.path, name);
    leader.core.close();
    for (const each of [name, "b"]) writeFileSync(fileOf(leader.path, each), "not a database");
    leader.reopen(openFaultyCore);
    leader.core.detectChange();
    expect(failureOf(repairByAdmin(leader))).toMatchObject({
      code: "REFUSED",
      message: expect.stringContaining("not a database"),
    });
    expect(load(leader, "replace", name, readFileSync(copy)).kind).toBe("proposal");
    change(leader, "drop", "b");
    leader.commit();
    expect([causes(leader.core), readersOf(leader.path).read(name)]).toEqual([[], [1]]);
  });
});

test.each([
  ["a", "CREATE VIEW IF NOT EXISTS IF AS SELECT 1"],
  ["a", "CREATE INDEX IF NOT EXISTS IF ON t(n)"],
  ["main", "CREATE TABLE IF NOT EXISTS IF(n)"],
])("in %s, %s fails as in SQLite, and is not taken for a fault", (name, sql) => {
  const leader = leaderWith("main", "a");
  const plain = new Sqlite(":memory:");
  expect(() => plain.exec(`CREATE TABLE t(n); ${sql}`)).toThrow("malformed database schema");
  plain.close();
  const failure = { code: "SQLITE_CORRUPT" };
  expect(leader.batch([{ sql }], on(name))).toMatchObject({ kind: "broken", failure });
  expect(causes(leader.core)).toEqual([]);
});
