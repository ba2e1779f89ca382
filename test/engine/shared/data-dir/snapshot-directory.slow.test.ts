/** Tests replacing the database with a snapshot, with a simulated crash before each step. */

import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import Database from "better-sqlite3";
import { describe, expect, onTestFinished, test } from "vitest";
import {
  inspectCatalog,
  describe as manifestOf,
  packDatabases,
} from "../../../../src/engine/shared/copies/copy-databases.ts";
import { removeDatabaseFiles, unpack } from "../../../../src/engine/shared/data-dir/pack.ts";
import { SnapshotDirectory } from "../../../../src/engine/shared/data-dir/snapshot-directory.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import {
  Catalog,
  catalogPath,
  databasesDirectory,
} from "../../../../src/engine/shared/tables/catalog.ts";
import { checkSnapshot } from "../../../../src/engine/supervisor/snapshots/check-pack.ts";
import { StateMachine } from "../../../../src/engine/writer/state-machine/state-machine.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { writeSeed } from "../../../support/runner/random.ts";
import { freshPath, openFaultyCore, type TestLeader } from "../../support/engine-harness.ts";
import { inlineWorker } from "../../support/inline-worker.ts";
import { catchUp, change, filesOf, leaderWith, load, on } from "../../support/named-harness.ts";
import { job } from "../../support/toy-processes.ts";

const STEPS = [
  "set files aside",
  "remove catalog.db-wal",
  "remove catalog.db-shm",
  "remove catalog.db.seal",
  "remove catalog.db.changed",
  "sync the removal",
  "rename the catalog",
  "move the files that were set aside",
  "remove the databases",
  "rename the databases",
  "sync the rename",
];

/** Matches the copies of databases other than main, whose id is short. */
const NAMED_ASIDE = /^\d{7,}\.db-aside/;

function fresh(): string {
  const dir = mkdtempSync(join(tmpdir(), "balsa-snapshots-"));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

/**
 * Writers that are never closed, as in a killed process. Garbage collection would close them and
 * empty the WAL, so keep them here.
 */
const killed: StateMachine[] = [];

/** Inserts `marks` into a table, one entry each, and abandons the writer without a checkpoint. */
function write(path: string, marks: readonly string[]): void {
  const core = new StateMachine({ path });
  killed.push(core);
  let { appliedIndex: index } = core.state;
  const statements = ["CREATE TABLE IF NOT EXISTS t (mark TEXT)"];
  for (const mark of marks) statements.push(`INSERT INTO t VALUES ('${mark}')`);
  for (const sql of statements) {
    index += 1;
    const outcome = core.execute({
      ...job(index, encodeBatch([{ sql }])),
      timeMs: 1,
      seed: writeSeed(1),
    });
    expect(outcome.kind).toBe("proposal");
    core.commit({ index, term: 3 });
  }
}

/** Reads the marks, and asserts that the catalog belongs to them. */
function marks(path: string): string[] {
  const database = new Database(path);
  const rows = database.prepare("SELECT mark FROM t ORDER BY rowid").pluck().all() as string[];
  expect(database.pragma("quick_check", { simple: true })).toBe("ok");
  database.close();
  expect(inspectCatalog(path).index).toBe(rows.length + 1);
  return rows;
}

/**
 * Creates a data directory with an uncheckpointed database and a snapshot of another database that
 * is ready to install.
 */
async function prepared(): Promise<{ dir: string; directory: SnapshotDirectory }> {
  const dir = fresh();
  const other = fresh();
  write(join(dir, "main.db"), ["old 1", "old 2"]);
  expect(existsSync(join(dir, "databases/1.db-wal"))).toBe(true);
  write(join(other, "main.db"), ["new 1", "new 2", "new 3", "new 4"]);
  const directory = new SnapshotDirectory(dir);
  await directory.recover({ index: 0, term: 0 }, () => false);
  const mark = await packDatabases(join(other, "main.db"), directory.incoming);
  expect(mark).toMatchObject({ index: 5, term: 3 });
  unpack(directory.incoming, directory.incomingNamed);
  await directory.keep(mark);
  return { dir, directory };
}

const MARK = { index: 5, term: 3 };
const NEW = ["new 1", "new 2", "new 3", "new 4"];

describe("a snapshot", () => {
  test("a snapshot replaces a database that has a WAL", async () => {
    const { dir, directory } = await prepared();
    await directory.install(MARK);
    expect(marks(join(dir, "main.db"))).toEqual(NEW);
    expect(readdirSync(directory.path)).toEqual([]);
  });

  test("the snapshot is renamed only after the old database's WAL and seal have been removed", async () => {
    const { dir, directory } = await prepared();
    const files = [join(dir, "catalog.db"), join(dir, "main.db")];
    const old = files.map((file) => statSync(file).ino);
    for (const suffix of [".seal", ".changed"]) writeFileSync(files[0] + suffix, "");
    const seen: string[] = [];
    directory.onStep = (step) => {
      const replaced = files.filter(
        (file, at) => existsSync(file) && statSync(file).ino !== old[at],
      );
      const left = readdirSync(dir).filter((name) => /\.db./.test(name));
      seen.push(`${step}: ${replaced.length} replaced, ${left.length} left`);
    };
    await directory.install(MARK);
    expect(seen).toEqual([
      "set files aside: 0 replaced, 4 left",
      "remove catalog.db-wal: 0 replaced, 4 left",
      "remove catalog.db-shm: 0 replaced, 3 left",
      "remove catalog.db.seal: 0 replaced, 2 left",
      "remove catalog.db.changed: 0 replaced, 1 left",
      "sync the removal: 0 replaced, 0 left",
      "rename the catalog: 0 replaced, 0 left",
      "move the files that were set aside: 1 replaced, 0 left",
      "remove the databases: 1 replaced, 0 left",
      "rename the databases: 1 replaced, 0 left",
      "sync the rename: 2 replaced, 0 left",
    ]);
  });

  test.each(STEPS)(
    'an installation that crashed before the step "%s" is finished at the next startup',
    async (at) => {
      const { dir, directory } = await prepared();
      directory.onStep = (step) => {
        if (step === at) throw new Error("crash");
      };
      await expect(directory.install(MARK)).rejects.toThrow("crash");
      const restarted = new SnapshotDirectory(dir);
      // The log was restarted at the snapshot before the installation.
      const finished = await restarted.recover(MARK, () => false);
      expect(finished).toBe(at !== "sync the rename");
      expect(marks(join(dir, "main.db"))).toEqual(NEW);
      expect(readdirSync(directory.path)).toEqual([]);
    },
  );

  test.each(STEPS)(
    'a snapshot installation completes even if the next startup also crashes before the step "%s"',
    async (at) => {
      const { dir, directory } = await prepared();
      const crash = (step: string): void => {
        if (step === at) throw new Error("crash");
      };
      directory.onStep = crash;
      await expect(directory.install(MARK)).rejects.toThrow("crash");
      const second = new SnapshotDirectory(dir);
      second.onStep = crash;
      await second.recover(MARK, () => false).catch(() => false);
      await new SnapshotDirectory(dir).recover(MARK, () => false);
      expect(marks(join(dir, "main.db"))).toEqual(NEW);
    },
  );

  test("after a crash, a snapshot that does not match the start of the log is deleted and the database is kept", async () => {
    const { dir, directory } = await prepared();
    const restarted = new SnapshotDirectory(dir);
    expect(await restarted.recover({ index: 2, term: 3 }, () => false)).toBe(false);
    expect(await restarted.recover({ index: 5, term: 2 }, () => false)).toBe(false);
    expect(marks(join(dir, "main.db"))).toEqual(["old 1", "old 2"]);
    expect(readdirSync(directory.path)).toEqual([]);
  });
});

describe("a snapshot that replaces the database but not the log", () => {
  test.each(["sync the choice", ...STEPS])(
    'a file swap that crashed before the step "%s" is finished at the next startup',
    async (at) => {
      const { dir, directory } = await prepared();
      directory.onStep = (step) => {
        if (step === at) throw new Error("crash");
      };
      await expect(directory.exchange(MARK)).rejects.toThrow("crash");
      const base = { index: 2, term: 3 };
      await new SnapshotDirectory(dir).recover(base, ({ index }) => index === MARK.index);
      expect(marks(join(dir, "main.db"))).toEqual(NEW);
      expect(readdirSync(directory.path)).toEqual([]);
    },
  );

  test("a snapshot that was not chosen or belongs to a different log is deleted", async () => {
    const { dir, directory } = await prepared();
    directory.onStep = () => {
      throw new Error("crash");
    };
    await expect(directory.exchange(MARK)).rejects.toThrow("crash");
    await new SnapshotDirectory(dir).recover({ index: 2, term: 3 }, () => true);
    expect(marks(join(dir, "main.db"))).toEqual(["old 1", "old 2"]);
    const chosen = await prepared();
    chosen.directory.onStep = (step) => {
      if (step === "remove catalog.db-wal") throw new Error("crash");
    };
    await expect(chosen.directory.exchange(MARK)).rejects.toThrow("crash");
    await new SnapshotDirectory(chosen.dir).recover({ index: 0, term: 0 }, () => false);
    expect(marks(join(chosen.dir, "main.db"))).toEqual(["old 1", "old 2"]);
  });
});

describe("a snapshot with damaged databases", () => {
  async function receive(from: string, directory: SnapshotDirectory) {
    await directory.create();
    const { incoming, incomingNamed } = directory;
    const manifest = manifestOf(await packDatabases(from, incoming), incoming);
    await checkSnapshot(inlineWorker(), incoming, manifest, incomingNamed, directory.database);
    await directory.keep(manifest);
    return manifest;
  }

  /**
   * Returns a follower that was killed with its rows still in the WALs, and a leader that has lost
   * two files.
   */
  function lastIntactCopies(meanwhile = (_leader: TestLeader) => {}) {
    const leader = leaderWith("main", "a", "b");
    for (const name of ["main", "a", "b"]) leader.run("INSERT INTO t VALUES (1)", [], on(name));
    leader.commit();
    const [running, dir] = [freshPath(), fresh()];
    const core = openFaultyCore({ path: running });
    catchUp(core, leader.log);
    const path = join(dir, "main.db");
    cpSync(databasesDirectory(running), databasesDirectory(path), { recursive: true });
    for (const suffix of ["", "-wal"])
      cpSync(catalogPath(running) + suffix, catalogPath(path) + suffix);
    meanwhile(leader);
    leader.core.close();
    const files = filesOf(leader.path);
    for (const name of ["main", "a"]) removeDatabaseFiles(files.get(name) as string);
    return { leader, path };
  }

  function setAside(path: string): string[] {
    const core = openFaultyCore({ path });
    const { setAside: files } = core.health;
    core.close();
    const rowsOf = (file: string) =>
      withDatabaseFile(file, {}, (own) => own.prepare("SELECT n FROM t").pluck().all());
    return files.map(
      ({ name, path: file }) => `${name} ${basename(file).split("-")[1]} ${rowsOf(file)}`,
    );
  }

  test.each([
    "remove catalog.db-wal",
    "rename the catalog",
    "remove the databases",
    "rename the databases",
  ])(
    'the receiver keeps its own files of them, even if it crashes before the step "%s"',
    async (at) => {
      const { leader, path } = lastIntactCopies();
      const directory = new SnapshotDirectory(dirname(path));
      const mark = await receive(leader.path, directory);
      directory.onStep = (step) => {
        if (step === at) throw new Error("crash");
      };
      await expect(directory.install(mark)).rejects.toThrow("crash");
      await new SnapshotDirectory(dirname(path)).recover(mark, () => false);
      expect(setAside(path)).toEqual(["main aside1 1", "a aside1 1"]);
    },
  );

  test("the receiver repairs a database from its own file if that lacks only saved entries, and keeps no copy", async () => {
    const { leader, path } = lastIntactCopies((source) => {
      source.run("INSERT INTO t VALUES (2)", [], on("main"));
      source.commit();
    });
    // A node that has quarantined "a" saves its next entry.
    const source = openFaultyCore({ path: leader.path });
    const twin = openFaultyCore({ path: freshPath() });
    catchUp(twin, leader.log);
    const index = leader.log.length + 1;
    const batch = encodeBatch([{ sql: "INSERT INTO t VALUES (3)" }]);
    const outcome = twin.execute({
      ...job(index, batch),
      ...on("a"),
      timeMs: 1,
      seed: writeSeed(1),
    });
    if (outcome.kind !== "proposal") throw new Error("the write was not proposed");
    source.recover([]);
    source.apply([{ index, term: 1, kind: "command", payload: outcome.payload }]);
    const directory = new SnapshotDirectory(dirname(path));
    await directory.install(await receive(leader.path, directory));
    const core = openFaultyCore({ path });
    for (const { id, generation } of core.health.quarantined)
      core.repair({ id, generation, attempt: 1 });
    // The own file of main lacks an entry that the source had applied.
    expect(core.health).toMatchObject({
      quarantined: [{ name: "main" }],
      setAside: [{ name: "main" }],
    });
    const file = filesOf(path).get("a") as string;
    const rows = withDatabaseFile(file, { readonly: true }, (own) =>
      own.prepare("SELECT n FROM t").pluck().all(),
    );
    expect(rows).toEqual([1, 3]);
    core.detectChange();
    expect(readdirSync(dirname(file)).filter((name) => NAMED_ASIDE.test(name))).toEqual([]);
  });

  test("the receiver keeps a quarantined file if the snapshot has none", async () => {
    const { leader, path } = lastIntactCopies();
    withDatabaseFile(catalogPath(path), {}, (file) => {
      const catalog = new Catalog(file);
      for (const { id, name } of catalog.all())
        if (name !== "b") catalog.quarantine.set(id, { cause: "changed", reason: "a test" });
    });
    const directory = new SnapshotDirectory(dirname(path));
    for (let round = 0; round < 2; round += 1)
      await directory.install(await receive(leader.path, directory));
    expect(setAside(path)).toEqual(["main aside1 1", "a aside1 1"]);
  });

  test.each(["log", "snapshot"])(
    "the files that were set aside outlast a replacement that arrives in the %s, but not a drop",
    async (way) => {
      const { leader, path } = lastIntactCopies();
      const directory = new SnapshotDirectory(dirname(path));
      await directory.install(await receive(leader.path, directory));
      function follow(): void {
        const core = openFaultyCore({ path });
        catchUp(core, leader.log);
        core.checkpoint();
        expect(core.health.quarantined).toEqual([]);
        core.detectChange();
        core.close();
      }
      const file = fresh();
      new Database(join(file, "new.db")).exec("CREATE TABLE t (n)").close();
      leader.reopen(openFaultyCore);
      for (const name of ["main", "a", "a"])
        load(leader, "replace", name, readFileSync(join(file, "new.db")));
      if (way === "snapshot") await directory.install(await receive(leader.path, directory));
      follow();
      expect(setAside(path).sort()).toEqual(["a aside1 1", "main aside1 1"]);
      change(leader, "drop", "a");
      leader.commit();
      follow();
      expect(
        readdirSync(databasesDirectory(path)).filter((name) => NAMED_ASIDE.test(name)),
      ).toEqual([]);
    },
  );

  test("the files that were set aside outlast later snapshots, until their database is dropped", async () => {
    const { leader, path } = lastIntactCopies();
    const directory = new SnapshotDirectory(dirname(path));
    const earlier = `${filesOf(path).get("a")}-aside`;
    new Database(earlier).exec("CREATE TABLE t (n); INSERT INTO t VALUES (7)").close();
    for (let round = 0; round < 2; round += 1)
      await directory.install(await receive(leader.path, directory));
    const files = () => readdirSync(dirname(earlier)).filter((name) => NAMED_ASIDE.test(name));
    expect(files()).toContain(`${basename(earlier)}1-wal`);
    const saved = fresh();
    cpSync(dirname(path), saved, { recursive: true });
    // The second snapshot has no file either, and replaces the one that was waiting for its repair.
    expect(setAside(join(saved, "main.db"))).toEqual([
      "main aside1 1",
      "main aside2 1",
      "a aside 7",
      "a aside1 1",
      "a aside2 1",
    ]);
    leader.reopen(openFaultyCore);
    change(leader, "drop", "a");
    leader.commit();
    const core = openFaultyCore({ path });
    catchUp(core, leader.log);
    core.checkpoint();
    expect([files(), core.health.setAside.map(({ name }) => name)]).toEqual([[], ["main", "main"]]);
  });
});

describe("files left by an earlier run", () => {
  test("old snapshot files are deleted at startup, except for a recent unfinished transfer", async () => {
    const dir = fresh();
    const path = join(dir, "snapshots");
    mkdirSync(path);
    const unfinished = ["incoming.db", "incoming.json", "repair-2.db"];
    for (const name of ["outgoing-1.db", "outgoing-1.db.part", ...unfinished]) {
      writeFileSync(join(path, name), name);
    }
    await new SnapshotDirectory(dir).recover({ index: 0, term: 0 }, () => false);
    expect(readdirSync(path).sort()).toEqual(unfinished);
    const longAgo = Date.now() / 1_000 - 7_200;
    for (const name of readdirSync(path)) utimesSync(join(path, name), longAgo, longAgo);
    await new SnapshotDirectory(dir).recover({ index: 0, term: 0 }, () => false);
    expect(readdirSync(path)).toEqual([]);
  });
});
