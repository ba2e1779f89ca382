/**
 * Tests that changes made to the catalog and to main.db by other programs are detected, even after
 * a crash at any step.
 */

import { execFileSync } from "node:child_process";
import {
  chmodSync,
  copyFileSync,
  existsSync,
  linkSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { describe, expect, it } from "vitest";
import { FileSeal } from "../../../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import { FileChanged } from "../../../../src/engine/shared/sqlite/engine-fault.ts";
import { catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import { MAIN_ID } from "../../../../src/model/databases.ts";
import { freshPath, openCore, openReader, TestLeader } from "../../support/engine-harness.ts";
import { faultsOf } from "../../support/named-harness.ts";

const CHANGE = "UPDATE balsa_database SET generation = generation + 1";

interface Closed {
  /** The path of the catalog. */
  readonly path: string;
  readonly seal: FileSeal;
  readonly leader: TestLeader;
}

/** Creates a database that its writer has closed cleanly. */
function closed(): Closed {
  const mainPath = freshPath();
  const seal = new FileSeal(mainPath);
  expect(seal.break()).toEqual({ kind: "unsealed" });
  const leader = new TestLeader({ path: mainPath });
  seal.opened();
  leader.exec("CREATE TABLE t (n)");
  leader.exec("INSERT INTO t VALUES (1)");
  leader.commit();
  expect(seal.close(leader.core)).toBeNull();
  return { path: catalogPath(mainPath), seal, leader };
}

function run(path: string, sql: string): void {
  const file = new Database(path);
  file.exec(sql);
  file.close();
}

const sealOf = (catalog: string) => new FileSeal(join(dirname(catalog), "main.db"));
const lookAt = (path: string) => sealOf(path).check();

describe("a sealed file", () => {
  it("a sealed file is reported as intact until it is modified", () => {
    const { path, leader } = closed();
    expect(lookAt(path)).toEqual({ kind: "intact" });
    run(path, CHANGE);
    const { state } = leader.core;
    expect(lookAt(path)).toMatchObject({ kind: "changed", state });
  });

  it("a change to main.db leaves the seal intact, and the next writer quarantines main", () => {
    const { seal, leader } = closed();
    run(leader.path, "SELECT * FROM t");
    expect(seal.hasChanged(MAIN_ID)).toBe(false);
    run(leader.path, "UPDATE t SET n = 2");
    expect([seal.hasChanged(MAIN_ID), seal.break()]).toEqual([true, { kind: "intact" }]);
    const core = openCore({ path: leader.path, takeStamps: () => seal.takeStamps() });
    expect(core.health.quarantined).toMatchObject([{ name: "main", cause: "changed" }]);
  });

  it("the seal survives reads, hard links, chmod and copies that preserve timestamps", () => {
    const { path } = closed();
    for (const readonly of [true, false]) {
      const file = new Database(path, { readonly });
      expect(file.prepare("SELECT name FROM balsa_database").pluck().all()).toEqual(["main"]);
      file.close();
      expect(lookAt(path)).toEqual({ kind: "intact" });
    }
    chmodSync(path, 0o640);
    linkSync(path, `${path}.link`);
    execFileSync("cp", ["-p", path, `${path}.copy`]);
    renameSync(`${path}.copy`, path);
    expect(lookAt(path)).toEqual({ kind: "intact" });
  });

  it.each([
    [0, "intact"],
    [1, "intact"],
    [-1, "changed"],
    [2, "changed"],
    [0.5, "changed"],
  ])("a file whose time is %d s after the start of the sealed second is %s", (seconds, kind) => {
    const { path } = closed();
    utimesSync(path, 0, Math.floor(statSync(path).mtimeMs / 1_000) + seconds);
    expect(lookAt(path).kind).toBe(kind);
  });

  it("a write in the same clock tick as the shutdown is detected", () => {
    const beganMs = Date.now();
    const times = [1, 2, 3].map(() => statSync(closed().path).mtimeMs);
    for (const time of times) expect(time).toBeLessThan(beganMs - 1_000);
    expect(new Set(times).size).toBe(3);
    const { path } = closed();
    // Write the same content, so that only the modification time differs.
    writeFileSync(path, readFileSync(path));
    expect(lookAt(path)).toMatchObject({ kind: "changed", what: expect.stringContaining("last") });
  });

  it("a write is detected whether it goes through a hard link or is still in the WAL", () => {
    const linked = closed().path;
    linkSync(linked, `${linked}.link`);
    run(`${linked}.link`, CHANGE);
    expect(lookAt(linked).kind).toBe("changed");
    const { path } = closed();
    const open = new Database(path);
    open.pragma("wal_autocheckpoint = 0");
    open.exec(CHANGE);
    expect(lookAt(path)).toMatchObject({ kind: "changed", what: expect.stringContaining("-wal") });
    open.close();
  });

  it("a sealed file that is vacuumed, replaced by another node's file or missing is reported as changed", () => {
    const vacuumed = closed().path;
    run(vacuumed, "VACUUM");
    expect(lookAt(vacuumed).kind).toBe("changed");
    const [one, other] = [closed().path, closed().path];
    renameSync(other, one);
    expect(lookAt(one).kind).toBe("changed");
    expect(lookAt(other)).toMatchObject({ kind: "changed", what: "it does not exist" });
  });

  it("the seal is removed before the next writer opens the file", () => {
    const { path, seal } = closed();
    expect(seal.break()).toEqual({ kind: "intact" });
    expect(existsSync(`${path}.seal`)).toBe(false);
    expect(lookAt(path)).toEqual({ kind: "unsealed" });
  });

  it("a changed file stays marked as changed across restarts until the change is accepted", () => {
    const { path, leader } = closed();
    run(path, CHANGE);
    const { state } = leader.core;
    const first = sealOf(path).break();
    run(path, CHANGE);
    rmSync(`${path}.seal`);
    const second = sealOf(path).break();
    expect(first).toMatchObject({ kind: "changed", state });
    expect(second).toEqual(first);
    sealOf(path).forget();
    expect(lookAt(path)).toEqual({ kind: "unsealed" });
  });

  it("a seal of version 1 still shows whether the file has changed", () => {
    const { path } = closed();
    const { size, mtimeNs } = statSync(path, { bigint: true });
    const seal = { version: 1, bytes: `${size}`, modifiedNs: `${mtimeNs}` };
    writeFileSync(`${path}.seal`, JSON.stringify(seal));
    expect(lookAt(path)).toEqual({ kind: "intact" });
    writeFileSync(path, readFileSync(path));
    expect(lookAt(path).kind).toBe("changed");
  });

  it("a seal that is incomplete or has a newer version is reported but otherwise ignored", () => {
    for (const text of [
      "",
      '{"version":1,"by',
      '{"version":1}',
      '{"version":2}',
      '{"version":3,"catalog":[1,1]}',
      "null",
    ]) {
      const { path } = closed();
      writeFileSync(`${path}.seal`, text);
      expect(lookAt(path)).toMatchObject({ kind: "unreadable" });
      expect(sealOf(path).break().kind).toBe("unreadable");
      expect(existsSync(`${path}.seal`)).toBe(false);
    }
  });

  it("a file is considered changed even if its marker is incomplete or has a newer version", () => {
    for (const text of ["", '{"version":1,"wh', '{"version":2,"what":7}', "null"]) {
      const { path, leader } = closed();
      writeFileSync(`${path}.changed`, text);
      // The seal still contains the applied state.
      expect(lookAt(path)).toMatchObject({ kind: "changed", state: leader.core.state });
      rmSync(`${path}.seal`);
      expect(lookAt(path)).toMatchObject({ kind: "changed", state: null });
    }
  });
});

/** Creates a database that a writer still has open. */
function begun(): Closed {
  const mainPath = freshPath();
  const seal = new FileSeal(mainPath);
  const leader = new TestLeader({ path: mainPath });
  seal.opened();
  leader.exec("CREATE TABLE t (n)");
  leader.commit();
  return { path: catalogPath(mainPath), seal, leader };
}

describe("closing", () => {
  it("the writer does not seal a file that another program has written to", () => {
    const { path, seal, leader } = begun();
    run(path, CHANGE);
    expect(() => seal.close(leader.core)).toThrow(FileChanged);
    expect(readdirSync(dirname(path))).not.toContain("catalog.db.seal");
  });

  it("a write by another program to main.db just before closing is not hidden by the seal", () => {
    const { seal, leader } = begun();
    run(leader.path, "INSERT INTO t VALUES (7)");
    expect(seal.close(leader.core)).toBeNull();
    expect(faultsOf(openCore({ path: leader.path }))).toMatch(/^main: another program wrote/);
  });

  it("the writer detects an external write made after its last check, and leaves the file unsealed", () => {
    const { path, seal, leader } = begun();
    const { core } = leader;
    const engine = {
      state: core.state,
      shutDown: () => core.shutDown(),
      detectChange: () => core.detectChange(),
      close: () => {
        core.close();
        run(path, CHANGE);
      },
    };
    expect(() => seal.close(engine)).toThrow(FileChanged);
    expect(lookAt(path)).toEqual({ kind: "unsealed" });
  });

  it("the writer detects on closing that the file has been replaced", () => {
    const { path, seal, leader } = begun();
    copyFileSync(path, `${path}.other`);
    renameSync(`${path}.other`, path);
    expect(() => seal.checkSameFile()).toThrow("it was replaced by another file");
    expect(() => seal.close(leader.core)).toThrow(FileChanged);
    rmSync(path);
    expect(() => seal.checkSameFile()).toThrow("it was removed");
  });

  it("the writer does not seal a file while a reader pins the WAL", () => {
    const { path, seal, leader } = begun();
    const file = new Database(path, { readonly: true });
    file.exec("BEGIN");
    file.prepare("SELECT count(*) FROM balsa_database").get();
    leader.exec("INSERT INTO t VALUES (1)");
    leader.commit();
    expect(seal.close(leader.core)).toBe("another program is reading it");
    file.close();
    expect(lookAt(path)).toEqual({ kind: "unsealed" });
  });

  it("closing the database on a full disk does not leave an incomplete seal", () => {
    const { path, seal, leader } = begun();
    // Block the path that the seal would be written to.
    mkdirSync(`${path}.seal.new`);
    expect(seal.close(leader.core)).not.toBeNull();
    expect(lookAt(path)).toEqual({ kind: "unsealed" });
  });

  it("on a full disk, a change is recorded with an empty marker file", () => {
    const { path, seal, leader } = begun();
    mkdirSync(`${path}.changed.new`);
    seal.note("somebody wrote", leader.core.state);
    expect(statSync(`${path}.changed`).size).toBe(0);
    expect(lookAt(path)).toMatchObject({ kind: "changed", state: null });
  });
});

describe("a crash before any step", () => {
  const closing = ["empty the WAL", "mark", "check", "close", "sync the file"];
  const writing = ["sync .seal", "name .seal", "sync the name of .seal"];

  it.each([...closing, ...writing])(
    "a crash during closing neither hides a change nor reports a false one (step: %s)",
    (at) => {
      const { path, seal, leader } = begun();
      let isOver = false;
      seal.onStep = (step) => {
        isOver ||= step === at;
        if (isOver) throw new Error("crash");
      };
      // A failed write is returned rather than thrown, and so is a simulated crash during the
      // write.
      try {
        seal.close(leader.core);
      } catch (error) {
        expect(String(error)).toContain("crash");
      }
      expect(isOver).toBe(true);
      const left = lookAt(path).kind;
      expect(left).toBe(at === "sync the name of .seal" ? "intact" : "unsealed");
      leader.core.close();
      run(path, CHANGE);
      expect(lookAt(path).kind).toBe(left === "intact" ? "changed" : "unsealed");
    },
  );

  it.each(["remove .seal", "sync the removal of .seal"])(
    "a crash while the seal is being removed leaves the file intact or unsealed (step: %s)",
    (at) => {
      const { path } = closed();
      const seal = sealOf(path);
      seal.onStep = (step) => {
        if (step === at) throw new Error("crash");
      };
      expect(() => seal.break()).toThrow("crash");
      // Nothing has been written yet, so both states are correct.
      expect(lookAt(path).kind).toBe(at === "remove .seal" ? "intact" : "unsealed");
    },
  );

  it.each(["sync .changed", "name .changed", "sync the name of .changed"])(
    "a change is still detected after a crash while it was being recorded (step: %s)",
    (at) => {
      const { path } = closed();
      run(path, CHANGE);
      const seal = sealOf(path);
      seal.onStep = (step) => {
        if (step === at) throw new Error("crash");
      };
      seal.break();
      expect(lookAt(path).kind).toBe("changed");
    },
  );

  it.each(["remove .changed", "sync the removal of .changed", "remove .seal"])(
    "a file stays marked as changed after a crash while the change was being accepted (step: %s)",
    (at) => {
      const { path } = closed();
      run(path, CHANGE);
      sealOf(path).break();
      const seal = sealOf(path);
      seal.onStep = (step) => {
        if (step === at) throw new Error("crash");
      };
      expect(() => seal.forget()).toThrow("crash");
      expect(lookAt(path).kind).toBe("changed");
    },
  );
});

describe("an open file", () => {
  function led(): TestLeader {
    const leader = new TestLeader();
    leader.exec("CREATE TABLE t (n)");
    leader.commit();
    return leader;
  }

  const INSERT = "INSERT INTO t VALUES (1)";
  const CHANGES = ["CREATE TABLE u (n)", "UPDATE balsa_meta SET applied_index = 7", "VACUUM"];

  it.each([CHANGE, ...CHANGES])(
    "the writer stops when another connection runs %s in the catalog",
    (sql) => {
      const leader = led();
      run(catalogPath(leader.path), sql);
      expect(() => leader.core.detectChange()).toThrow(FileChanged);
      expect(() => leader.set("user.ada", "admin")).toThrow(FileChanged);
      const noop = { index: 2, term: 1, kind: "noop", payload: new Uint8Array() } as const;
      expect(() => leader.core.apply([noop])).toThrow(FileChanged);
    },
  );

  it.each(["INSERT INTO t VALUES (7)", ...CHANGES])(
    "main is quarantined instead of written when another connection runs %s in it",
    (sql) => {
      const leader = led();
      run(leader.path, sql);
      expect(leader.fail(INSERT).code).toBe("DATABASE_REPAIRING");
      expect(leader.core.health.quarantined).toMatchObject([{ name: "main", cause: "changed" }]);
      expect(leader.set("user.ada", "admin").kind).toBe("proposal");
    },
  );

  it("a write lock of another program quarantines main, and stops the writer if it is on the catalog", () => {
    const leader = led();
    const others = [leader.path, catalogPath(leader.path)].map((path) => new Database(path));
    others[0]?.exec("BEGIN IMMEDIATE");
    expect(leader.fail(INSERT).code).toBe("DATABASE_REPAIRING");
    leader.commit();
    others[1]?.exec("BEGIN IMMEDIATE");
    expect(() => leader.commit()).toThrow(FileChanged);
    for (const other of others) other.close();
  });

  it("truncating main.db to zero bytes quarantines main, and truncating the catalog stops the writer", () => {
    const { core, path } = led();
    const seal = new FileSeal(path);
    seal.opened();
    seal.checkSameFile();
    core.checkpoint();
    truncateSync(path, 0);
    expect(faultsOf(core)).toMatch(/^main: its file was removed or replaced/);
    seal.checkSameFile();
    truncateSync(catalogPath(path), 0);
    expect(() => seal.checkSameFile()).toThrow(FileChanged);
  });

  it.each(["-wal", "-shm"])("removing the %s file of main quarantines it", (suffix) => {
    const { core, path } = led();
    expect(faultsOf(core)).toBe("");
    rmSync(realpathSync(path) + suffix);
    expect(faultsOf(core)).toMatch(/^main: /);
  });

  it.each(["-wal", "-shm"])("removing catalog.db%s stops the writer", (suffix) => {
    const leader = led();
    const path = catalogPath(leader.path);
    leader.core.detectChange();
    rmSync(path + suffix);
    expect(() => leader.core.detectChange()).toThrow(FileChanged);
    // A reader either creates a new file, which the writer does not write to, or fails to open the
    // database.
    try {
      openReader(path).close();
    } catch (error) {
      expect(error).toBeInstanceOf(Database.SqliteError);
    }
    expect(() => leader.core.detectChange()).toThrow(FileChanged);
  });

  it("the writer does not mistake its own commits, readers or backups for external changes", async () => {
    const leader = led();
    const { path } = leader;
    const reader = openReader(path);
    reader.hold();
    reader.release();
    for (let time = 0; time < 3; time += 1) {
      leader.exec("INSERT INTO t VALUES (1)");
      leader.commit();
      leader.core.checkpoint();
      leader.core.shutDown();
      const other = new Database(path);
      other.prepare("SELECT * FROM t").all();
      other.exec("UPDATE t SET n = 2 WHERE n = 5; BEGIN IMMEDIATE; ROLLBACK");
      other.pragma("wal_checkpoint(PASSIVE)");
      await other.backup(`${path}.backup`);
      other.exec(`VACUUM INTO '${path}.into${time}'`);
      other.close();
      expect(faultsOf(leader.core)).toBe("");
    }
  });
});
