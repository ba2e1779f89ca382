/**
 * Tests named databases in the state machine and the readers, including crashes and power cuts
 * between their commits.
 */

import {
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { basename } from "node:path";
import Database from "better-sqlite3";
import { describe, expect, test, vi } from "vitest";
import { inspectFile } from "../../../../src/engine/shared/content/whole-file.ts";
import { FileSeal } from "../../../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import { catalogOf } from "../../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import { catalogPath, databasesDirectory } from "../../../../src/engine/shared/tables/catalog.ts";
import { compactAll } from "../../../../src/engine/supervisor/children/vacuum-files.ts";
import { tableKey } from "../../../../src/model/databases.ts";
import { OpenSessionResponseCodec } from "../../../../src/wire/generated/codecs.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { cases, seed } from "../../../support/runner/cases.ts";
import { randomOf } from "../../../support/runner/random.ts";
import { failureOf, freshPath, openCore, TestLeader } from "../../support/engine-harness.ts";
import { inlineWorker } from "../../support/inline-worker.ts";
import {
  change,
  contentsOf,
  crashAtCommit,
  faultsOf,
  filesOf,
  leaderWith,
  on,
  readersOf,
  recover,
  saved,
} from "../../support/named-harness.ts";

const idOf = (path: string, name: string) =>
  catalogOf(path).find((row) => row.name === name)?.id ?? 0;

describe("the catalog", () => {
  test("each database has its own tables and rows, on the leader and on followers", () => {
    const leader = leaderWith("main", "a", "b");
    for (const [n, name] of ["main", "a", "b"].entries())
      leader.run("INSERT INTO t VALUES (?)", [n], on(name));
    leader.commit();
    const follower = leader.follower();
    const { read } = readersOf(follower);
    expect(["main", "a", "b"].map((name) => read(name))).toEqual([[0], [1], [2]]);
    expect(read("main", "SELECT name FROM sqlite_schema WHERE type = 'table'")).toEqual(["t"]);
    expect(contentsOf(follower)).toEqual(contentsOf(leader.path));
  });

  test.each([
    ["create", "a", "DATABASE_EXISTS"],
    ["create", "main", "DATABASE_EXISTS"],
    ["create", "", "INVALID_ARGUMENT"],
    ["create", "../a", "INVALID_ARGUMENT"],
    ["create", "A", "INVALID_ARGUMENT"],
    ["drop", "b", "NO_SUCH_DATABASE"],
    ["drop", "main", "REFUSED"],
  ] as const)("%s %j fails with %s", (verb, name, code) => {
    expect(failureOf(change(leaderWith("a"), verb, name))).toMatchObject({ code });
  });

  test.each([
    ["b", "NO_SUCH_DATABASE"],
    ["", "INVALID_ARGUMENT"],
    ["Main", "INVALID_ARGUMENT"],
  ])("a request for the database %j fails with %s, and does not reach main", (name, code) => {
    const leader = leaderWith("main", "a");
    expect(leader.fail("INSERT INTO t VALUES (1)", [], on(name))).toMatchObject({ code });
    expect(failureOf(leader.transact("begin", on(name)))).toMatchObject({ code });
    expect(leader.transact("rollback", on(name)).kind).toBe("answer");
    expect(() => readersOf(leader.path).read(name)).toThrow(expect.objectContaining({ code }));
  });

  test("only an administrator can change the catalog, and not through another database", () => {
    const leader = leaderWith("a");
    leader.set("user.ada", "write");
    expect(failureOf(change(leader, "drop", "a", { user: "ada" })).code).toBe("PERMISSION_DENIED");
    expect(failureOf(change(leader, "create", "b", on("a"))).code).toBe("REFUSED");
    expect(leader.fail("DELETE FROM 'balsa_database'").code).toBe("REFUSED");
  });

  test("a database that is dropped and created again is empty, and does not know the earlier sessions", () => {
    const leader = leaderWith("a");
    const { read } = readersOf(leader.path);
    const opened = leader.transact("openSession", on("a"));
    const { session } = OpenSessionResponseCodec.decode(
      "result" in opened ? opened.result : Buffer.of(),
    );
    const write = on("a", { session, sequence: 1 });
    leader.run("INSERT INTO t VALUES (1)", [], write);
    expect(read("a")).toEqual([]);
    change(leader, "drop", "a");
    change(leader, "create", "a");
    expect(leader.fail("INSERT INTO t VALUES (1)", [], write).code).toBe("SESSION_EXPIRED");
    leader.commit();
    expect(() => read("a")).toThrow("no such table");
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
  });

  test("files that are not listed are deleted only after a complete checkpoint", () => {
    const leader = leaderWith("a", "b");
    const files = () =>
      readdirSync(databasesDirectory(leader.path)).filter((name) => /\d\d\.db$/.test(name));
    const { readers, read } = readersOf(leader.path);
    readers.hold();
    read("b");
    change(leader, "drop", "a");
    leader.commit();
    expect(leader.core.checkpoint()).toEqual({ complete: false });
    expect(read("a")).toEqual([]);
    readers.release();
    change(leader, "create", "never-logged");
    leader.log.pop();
    leader.reopen();
    expect(files()).toHaveLength(3);
    leader.core.checkpoint();
    expect(files()).toEqual(
      catalogOf(leader.path)
        .slice(1)
        .map(({ id }) => `${id}.db`),
    );
  });
});

describe("requests", () => {
  test("a pragma setting applies to one database, and other settings to none", () => {
    const leader = leaderWith("a", "b");
    const set = (name: string, value: string) =>
      leader.transact({ kind: "setting", setting: { name, value } }, on("a"));
    expect(failureOf(set("user.ada", "admin")).code).toBe("REFUSED");
    set("foreign_keys", "off");
    leader.commit();
    const { read } = readersOf(leader.follower());
    expect(["main", "a", "b"].flatMap((name) => read(name, "PRAGMA foreign_keys"))).toEqual([
      1, 0, 1,
    ]);
  });

  test("a transaction survives the commit of earlier writes to another database", () => {
    const leader = leaderWith("a", "b");
    // Only a statement that is known to be short can start early.
    for (const n of [-1, 0]) leader.run("INSERT INTO t VALUES (?)", [n], on("b"));
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    leader.begin(encodeBatch([{ sql: "INSERT INTO t VALUES (?)", args: [2] }]), on("b"));
    leader.commit();
    const { read } = readersOf(leader.path);
    expect([read("a"), read("b")]).toEqual([[1], [-1, 0]]);
    leader.transact("commit", on("b"));
    leader.commit();
    expect(read("b")).toEqual([-1, 0, 2]);
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
  });

  test("views with the names of table-valued functions do not disturb the engine", () => {
    const leader = leaderWith("a");
    const functions = new Database(":memory:").pragma("pragma_list") as { name: string }[];
    const names = ["json_each", ...functions.map(({ name }) => `pragma_${name}`)];
    for (const name of names) leader.script(`CREATE VIEW ${name} AS SELECT 1`, on("a"));
    leader.commit();
    leader.reopen();
    const before = contentsOf(leader.path)[1]?.digest;
    const script = `CREATE TABLE c (id INTEGER PRIMARY KEY, n REFERENCES t (n)); INSERT INTO t VALUES (1) RETURNING n;
      INSERT INTO c VALUES (1, 1); ALTER TABLE c ADD COLUMN more; DROP TABLE c`;
    expect(leader.script(script, on("a")).kind).toBe("proposal");
    leader.commit();
    expect(contentsOf(leader.path)[1]?.digest).not.toBe(before);
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
    const path = filesOf(leader.path).get("a") as string;
    expect(inspectFile({ path, check: "integrity_check", digest: true, isLive: true }).kind).toBe(
      "intact",
    );
  });

  test("log time never goes backward across databases or restarts", () => {
    const leader = leaderWith("a", "b");
    leader.run("INSERT INTO t VALUES (1)", [], on("a", { timeMs: leader.timeMs + 5_000 }));
    leader.commit();
    leader.reopen();
    const now = "INSERT INTO t VALUES (1) RETURNING unixepoch('subsec') * 1000 AS ms";
    expect(leader.run(now, [], on("b")).rows).toEqual([{ ms: leader.timeMs + 5_000 }]);
  });

  test("changed tables are reported with their database", () => {
    const leader = leaderWith("main", "a", "b");
    leader.core.takeWrittenTables();
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    change(leader, "drop", "b");
    leader.commit();
    expect(leader.core.takeWrittenTables()).toEqual([
      tableKey("b"),
      tableKey("a", ""),
      tableKey("a", "t"),
    ]);
  });

  test("a read reports the index of the catalog, or that of its file if the file is ahead", () => {
    const leader = leaderWith("a", "b");
    const { readers, read } = readersOf(leader.path, 1);
    leader.run("INSERT INTO t VALUES (1)", [], on("b"));
    leader.commit();
    leader.run("INSERT INTO t VALUES (2)", [], on("b"));
    crashAtCommit(2);
    expect(() => leader.commit()).toThrow("crashed");
    readers.hold();
    expect([read("a"), readers.appliedIndex]).toEqual([[], 5]);
    expect([read("b"), readers.appliedIndex]).toEqual([[1, 2], 6]);
    expect([read("a"), readers.appliedIndex]).toEqual([[], 5]);
  });
});

describe("faults", () => {
  test.each(["missing", "an older copy"])(
    "a file that is %s is neither written nor read",
    (fault) => {
      const leader = leaderWith("a");
      const file = filesOf(leader.path).get("a") as string;
      const restore = saved(file);
      for (const n of [1, 2]) {
        leader.core.checkpoint();
        leader.run("INSERT INTO t VALUES (?)", [n], on("a"));
        leader.commit();
      }
      leader.core.close();
      if (fault === "missing") rmSync(file);
      else restore();
      leader.reopen();
      expect(leader.fail("INSERT INTO t VALUES (3)", [], on("a")).code).toBe("DATABASE_REPAIRING");
      expect(() => readersOf(leader.path).read("a")).toThrow(
        expect.objectContaining({ code: "DATABASE_REPAIRING" }),
      );
    },
  );

  test.each([
    ["open", 2],
    ["closed", 1],
  ])("a write by another program to a file that is %s is detected", (_, count) => {
    const leader = new TestLeader({ openLimit: { count } });
    for (const name of ["a", "b"]) {
      change(leader, "create", name);
      leader.script("CREATE TABLE t (n)", on(name));
      leader.commit();
      readersOf(leader.path).read(name);
    }
    const file = filesOf(leader.path).get("a") as string;
    withDatabaseFile(file, {}, (database) => database.prepare("SELECT * FROM t").all());
    expect(faultsOf(leader.core)).toBe("");
    withDatabaseFile(file, {}, (database) => database.exec("INSERT INTO t VALUES (1)"));
    expect(faultsOf(leader.core)).toMatch(/^a: another program wrote/);
    expect(leader.fail("INSERT INTO t VALUES (2)", [], on("a")).code).toBe("DATABASE_REPAIRING");
  });

  test.each([
    ["schema", 100, 400],
    ["format number", 47, 48],
  ])("a file with a damaged %s is quarantined", (_, from, to) => {
    const leader = leaderWith("a");
    leader.core.close();
    const file = filesOf(leader.path).get("a") as string;
    writeFileSync(file, readFileSync(file).fill(0xff, from, to));
    leader.reopen();
    expect(leader.fail("INSERT INTO t VALUES (1)", [], on("a")).code).toBe("DATABASE_REPAIRING");
  });

  test.each(["", "not a database"])(
    "a read of a file that contains %j is left to another node",
    (text) => {
      const leader = leaderWith("a");
      leader.core.close();
      writeFileSync(filesOf(leader.path).get("a") as string, text);
      expect(() => readersOf(leader.path).read("a")).toThrow(
        expect.objectContaining({ code: "DATABASE_REPAIRING" }),
      );
    },
  );

  // Page 2 is the pointer map of auto_vacuum, which reads do not use.
  test.each([1, 3])("a read of a file with a damaged page %i leaves no connection open", (page) => {
    const leader = leaderWith("a");
    leader.core.close();
    const file = filesOf(leader.path).get("a") as string;
    writeFileSync(file, readFileSync(file).fill(0xff, (page - 1) * 4096, page * 4096));
    const { read } = readersOf(leader.path);
    const close = vi.spyOn(Database.prototype, "close").mockClear();
    expect(() => read("a")).toThrow(expect.objectContaining({ code: "DATABASE_REPAIRING" }));
    expect(close).toHaveBeenCalledOnce();
    close.mockRestore();
  });

  test.each([
    ["removed", rmSync],
    ["emptied", truncateSync],
  ])("a file that was %s without a seal is noticed before any write", (_, lose) => {
    const leader = leaderWith("a");
    leader.core.close();
    lose(filesOf(leader.path).get("a") as string);
    leader.reopen();
    expect(faultsOf(leader.core)).toBe("a: its file is missing or empty");
  });

  test.each([
    ["an older copy", /^d7: its file is at log index \d+ instead of/],
    ["another file", /^d7: .*not a database/],
  ])(
    "a file that was swapped for %s without a seal is noticed at the first check",
    async (kind, error) => {
      const leader = leaderWith(...Array.from({ length: 40 }, (_, at) => `d${at}`));
      const file = filesOf(leader.path).get("d7") as string;
      const restore = saved(file);
      leader.run("INSERT INTO t VALUES (1)", [], on("d7"));
      leader.commit();
      leader.core.shutDown();
      leader.core.close();
      const ctimes = () => [...filesOf(leader.path).values()].map((path) => statSync(path).ctimeMs);
      const closedMs = Math.max(...ctimes());
      // The file system's clock advances in steps.
      await vi.waitFor(() => {
        if (kind === "an older copy") restore();
        else writeFileSync(file, "not a database");
        utimesSync(file, 1, 1);
        expect(statSync(file).ctimeMs).toBeGreaterThan(closedMs);
      });
      leader.reopen();
      expect(faultsOf(leader.core)).toMatch(error);
    },
  );

  test("a file that is locked at its first inspection is inspected again", () => {
    const leader = leaderWith("a");
    const file = filesOf(leader.path).get("a") as string;
    const restore = saved(file);
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    leader.commit();
    leader.core.shutDown();
    restore();
    leader.reopen();
    withDatabaseFile(file, {}, (other) => {
      other.exec("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT");
      leader.core.detectChange();
    });
    expect(faultsOf(leader.core)).toMatch("is at log index");
  });

  test("the checks cycle through all closed files", () => {
    const leader = leaderWith(...Array.from({ length: 120 }, (_, at) => `d${at}`));
    leader.core.shutDown();
    for (let check = 0; check < 3; check++) leader.core.detectChange();
    const files = [...filesOf(leader.path).values()].slice(1).sort();
    for (const file of [files.at(-1), files[0]] as string[]) {
      const { atime, mtimeMs } = statSync(file);
      utimesSync(file, atime, mtimeMs / 1_000 - 1);
      leader.core.detectChange();
      leader.core.detectChange();
      expect(`${leader.core.health.quarantined.at(-1)?.id}.db`).toBe(basename(file));
    }
  });

  test("a file that is ahead of the log is not written", () => {
    const leader = leaderWith("a");
    leader.core.close();
    const file = filesOf(leader.path).get("a") as string;
    withDatabaseFile(file, {}, (newer) => newer.exec("UPDATE balsa_meta SET applied_index = 99"));
    leader.reopen();
    expect(leader.fail("INSERT INTO t VALUES (1)", [], on("a")).code).toBe("DATABASE_REPAIRING");
  });

  test("a file that an earlier writer left with a WAL is watched too", () => {
    const leader = leaderWith("a");
    readersOf(leader.path).read("a");
    leader.reopen();
    leader.core.detectChange();
    const file = filesOf(leader.path).get("a") as string;
    withDatabaseFile(file, {}, (database) => database.exec("INSERT INTO t VALUES (1)"));
    expect(faultsOf(leader.core)).toMatch(/^a: another program wrote/);
  });

  test("a part of an upload is refused unless the other nodes have space for it", () => {
    const leader = leaderWith();
    change(leader, "create", "_s");
    leader.script("CREATE TABLE part (position, data)", on("_s"));
    leader.commit();
    leader.core.space.setLimit({ bytes: 1024 * 1024, reason: "node 2 is full" });
    const part = [0, Buffer.alloc(3e6)];
    expect(leader.fail("INSERT INTO part VALUES (?, ?)", part, on("_s")).code).toBe("NO_SPACE");
  });

  test("a clean shutdown syncs and seals all files", () => {
    const leader = leaderWith(...Array.from({ length: 40 }, (_, at) => `d${at}`));
    const seal = new FileSeal(leader.path);
    expect(seal.close(leader.core)).toBeNull();
    const file = filesOf(leader.path).get("d7") as string;
    expect(catalogOf(leader.path).filter(({ floor }) => floor !== null)).toEqual([]);
    withDatabaseFile(file, {}, (database) => database.prepare("SELECT * FROM t").all());
    const id = idOf(leader.path, "d7");
    expect(seal.hasChanged(id)).toBe(false);
    withDatabaseFile(file, {}, (database) => database.exec("INSERT INTO t VALUES (1)"));
    expect([seal.check().kind, seal.hasChanged(id)]).toEqual(["intact", true]);
  });

  test("a writer takes the stamps from an intact seal, and notices a change that follows", () => {
    const leader = leaderWith(...Array.from({ length: 40 }, (_, at) => `d${at}`));
    const seal = new FileSeal(leader.path);
    seal.close(leader.core);
    const open = () => openCore({ path: leader.path, takeStamps: () => seal.takeStamps() });
    expect(seal.break().kind).toBe("intact");
    const unchanged = open();
    expect(faultsOf(unchanged)).toBe("");
    expect(seal.takeStamps()).toBeNull();
    expect(seal.close(unchanged)).toBeNull();
    expect(seal.break().kind).toBe("intact");
    utimesSync(filesOf(leader.path).get("d7") as string, 1, 1);
    expect(open().health.quarantined).toMatchObject([{ name: "d7", cause: "changed" }]);
  });

  test.each(["main", "a", "b"])(
    "the seal ignores a new file, but not the removal of %s",
    (name) => {
      const leader = leaderWith("a", "b");
      const seal = new FileSeal(leader.path);
      seal.close(leader.core);
      const extra = `${databasesDirectory(leader.path)}/999999.db`;
      writeFileSync(extra, "");
      const removed = filesOf(leader.path).get(name) as string;
      const id = idOf(leader.path, name);
      expect([999_999, id].filter((each) => seal.hasChanged(each))).toEqual([]);
      for (const file of [extra, removed]) rmSync(file);
      expect(seal.hasChanged(id)).toBe(true);
    },
  );

  test("a vacuum shrinks a file beneath its reader, and keeps its rowids", async () => {
    const leader = leaderWith("a");
    leader.script(
      "INSERT INTO t VALUES (zeroblob(2e6)), (1), (2); DELETE FROM t WHERE rowid < 3",
      on("a"),
    );
    leader.commit();
    const { read } = readersOf(leader.path);
    const rowids = () => read("a", "SELECT rowid FROM t");
    expect(rowids()).toEqual([3]);
    leader.core.close();
    await compactAll(inlineWorker(), {
      mainPath: leader.path,
      to: `${leader.path}.copy`,
      addsChecksums: true,
    });
    leader.reopen();
    expect(leader.core.namedUsage()?.diskBytes).toBeLessThan(100_000);
    leader.run("INSERT INTO t VALUES (3)", [], on("a"));
    leader.commit();
    expect(rowids().sort()).toEqual([3, 4]);
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
  });

  test("an idle database does not hold the floor back", () => {
    const leader = leaderWith("main", "a");
    expect(leader.core.state.floor).toBe(0);
    leader.core.checkpoint();
    expect(leader.core.state.floor).toBe(3);
    leader.set("user.ada", "admin");
    leader.commit();
    expect(leader.core.state).toMatchObject({ appliedIndex: 4, floor: 4 });
  });

  test("a file needs no recovery if a power cut takes a commit that had no entries", () => {
    const leader = leaderWith("a");
    leader.run("CREATE TABLE m (n)");
    leader.commit();
    leader.core.checkpoint();
    const restore = saved(filesOf(leader.path).get("a") as string);
    leader.begin(new Uint8Array(0), on("a"));
    leader.transact("rollback", on("a"));
    leader.commit();
    leader.core.close();
    restore();
    leader.reopen();
    expect(leader.core.state).toMatchObject({ appliedIndex: 3, floor: 3 });
    expect(leader.run("INSERT INTO t VALUES (1)", [], on("a")).changes).toBe(1);
  });

  test("a checkpoint during a recovery does not count the restored commits as synced", () => {
    const leader = leaderWith("a");
    const restore = saved(filesOf(leader.path).get("a") as string);
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    leader.commit();
    leader.core.close();
    restore();
    leader.reopen();
    leader.core.checkpoint();
    recover(leader.core, leader.log);
    leader.commit();
    expect(leader.core.state.floor).toBe(0);
  });

  /** Returns a leader that has run random requests on five databases, with a cache of two. */
  function randomHistory(random: () => number): TestLeader {
    const leader = new TestLeader({ openLimit: { count: 2 } });
    const pick = <T>(...all: T[]) => all[Math.floor(random() * all.length)] as T;
    const sessions = new Map<string, { session: number; sequence: number }>();
    for (let step = 0; step < 80; step += 1) {
      const name = pick("main", "a", "b", "c", "d");
      const choice = random();
      leader.timeMs += 1;
      if (choice < 0.03) change(leader, "drop", name);
      else if (choice < 0.25) {
        change(leader, "create", name);
        leader.script(
          `CREATE TABLE IF NOT EXISTS p (id INTEGER PRIMARY KEY, v);
          CREATE TABLE IF NOT EXISTS c (p REFERENCES p ON DELETE CASCADE)`,
          on(name),
        );
        const opened = leader.transact("openSession", on(name));
        if (opened.kind === "proposal")
          sessions.set(name, {
            session: OpenSessionResponseCodec.decode(opened.result).session,
            sequence: 0,
          });
      } else if (choice < 0.3) {
        leader.commit();
        const setting = { name: "foreign_keys", value: pick("on", "off") };
        leader.transact({ kind: "setting", setting }, on(name));
        leader.commit();
      } else {
        const numbers = sessions.get(name) ?? { session: 0, sequence: 0 };
        numbers.sequence += 1;
        const sql = pick(
          "INSERT INTO p (v) VALUES (random() || datetime('now', 'subsec'))",
          "INSERT INTO c SELECT id FROM p",
          "DELETE FROM p WHERE id = (SELECT min(id) FROM p)",
          "ANALYZE",
          "PRAGMA foreign_keys = OFF; DROP TABLE p; CREATE TABLE p (id INTEGER PRIMARY KEY, v); DELETE FROM c",
        );
        leader.script(sql, on(name, numbers));
        if (random() < 0.3) leader.commit();
      }
    }
    leader.commit();
    return leader;
  }

  const seeds = Array.from({ length: cases(60, 2) }, (_, at) => seed * 1_000 + at);
  test.each(seeds)(
    "a follower has every entry once, despite crashes and independent power cuts per file (%i)",
    (number) => {
      const random = randomOf(number);
      const below = (count: number) => Math.floor(random() * count);
      const { log, path: leaderPath } = randomHistory(random);
      const options = { path: freshPath(), openLimit: { count: 1 + below(3), keptWals: 2 } };
      const { path } = options;
      let core = openCore(options);
      /**
       * The states that each file may have after a power cut, starting with the last one that was
       * synced.
       */
      const states = new Map<string, (() => void)[]>();
      const record = () => {
        for (const file of [catalogPath(path), ...filesOf(path).values()])
          states.set(file, [...(states.get(file) ?? []), saved(file)]);
      };
      record();
      let base = 0;
      for (let round = 0; round < 1_000 && core.state.appliedIndex < log.length; round += 1) {
        const { appliedIndex } = core.state;
        const survive = crashAtCommit(random() < 0.3 ? 1 + below(4) : 0);
        let isDead = false;
        try {
          expect(
            core.apply(log.slice(appliedIndex, appliedIndex + 1 + below(8))).mismatch,
          ).toBeNull();
        } catch (error) {
          expect(error).toMatchObject({ message: "crashed" });
          isDead = true;
        }
        survive();
        record();
        if (!isDead && random() < 0.2) {
          core.checkpoint();
          base = core.state.floor ?? 0;
          states.clear();
          record();
        }
        const isCut = random() < 0.25;
        if (!isDead && !isCut) continue;
        core.close();
        for (const [file, all] of isCut ? states : []) {
          const kept = all.slice(0, 1 + below(all.length));
          kept.at(-1)?.();
          states.set(file, kept);
        }
        core = openCore(options);
        if (isCut) recover(core, log, base, 1 + below(5));
      }
      expect(core.state.appliedIndex).toBe(log.length);
      expect(contentsOf(path)).toEqual(contentsOf(leaderPath));
    },
  );
});
