/** Tests background checkpoints of the WAL on real files. */

import { spawnSync } from "node:child_process";
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { describe, expect, it, onTestFinished } from "vitest";
import { FileSeal } from "../../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import { identifyFiles, WalCopy } from "../../../src/engine/writer/background-checkpoint.ts";
import {
  PowerCut,
  type PowerCutOptions,
  type RewindOptions,
} from "../../support/faults/power-cut.ts";
import { freshPath, openReader, TestLeader } from "../support/engine-harness.ts";
import { faultsOf } from "../support/named-harness.ts";

/** Creates a leader with one table and a background checkpointer for its file. */
function led() {
  const leader = new TestLeader({ path: freshPath() });
  const path = realpathSync(leader.path);
  leader.exec("CREATE TABLE t (n)");
  leader.commit();
  const copy = new WalCopy(path, identifyFiles(path));
  onTestFinished(() => copy.close());
  const fill = (rows: number): void => {
    leader.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${rows})
      INSERT INTO t SELECT zeroblob(4000) FROM n`);
    leader.commit();
  };
  return { path, leader, copy, fill };
}

describe("a background checkpoint", () => {
  it("the bundled SQLite includes the fix for the data race between a checkpoint and a WAL reset", () => {
    const file = new Database(":memory:");
    const version = file.prepare("SELECT sqlite_version()").pluck().get() as string;
    const threads = file.prepare("SELECT sqlite_compileoption_used('THREADSAFE=0')").pluck().get();
    file.close();
    const [major = 0, minor = 0, patch = 0] = version.split(".").map(Number);
    expect(major * 1e6 + minor * 1e3 + patch).toBeGreaterThanOrEqual(3_051_003);
    expect(threads).toBe(0);
  });

  it("a background copy runs while the writer has a transaction open, and the writer's checkpoint copies the rest", () => {
    const { leader, copy, fill } = led();
    fill(500);
    const { all } = leader.core.walSize();
    leader.exec("INSERT INTO t VALUES (zeroblob(4000))");
    expect(copy.pass()).toBe(0);
    leader.exec("INSERT INTO t VALUES (zeroblob(4000))");
    leader.commit();
    const { uncopied } = leader.core.walSize();
    expect(uncopied).toBeGreaterThan(0);
    expect(uncopied).toBeLessThan(all / 50);
    expect(leader.core.checkpoint()).toMatchObject({ complete: true });
  });

  it("a background copy does not count as a complete checkpoint", () => {
    const { leader, copy, fill } = led();
    fill(10);
    copy.pass();
    expect(leader.core.walSize().uncopied).toBe(0);
    fill(1);
    expect(leader.core.walSize().uncopied).toBeGreaterThan(0);
  });

  it("the WAL is reset after the writer's checkpoint, so background copies do not make it grow", () => {
    const { leader, copy, fill, path } = led();
    const sizes = [];
    for (let time = 0; time < 5; time += 1) {
      fill(200);
      copy.pass();
      fill(1);
      leader.core.checkpoint();
      sizes.push(statSync(`${path}-wal`).size);
    }
    expect(new Set(sizes.slice(1)).size).toBe(1);
  });

  it("a background copy reports the pages pinned by readers and copies them later", () => {
    const { leader, copy, fill, path } = led();
    fill(10);
    const reader = openReader(path);
    const other = new Database(path, { readonly: true });
    other.exec("BEGIN");
    other.prepare("SELECT count(*) FROM t").get();
    fill(20);
    expect(copy.pass()).toBeGreaterThanOrEqual(20);
    expect(leader.core.checkpoint()).toMatchObject({ complete: false });
    other.close();
    reader.close();
    expect(copy.pass()).toBe(0);
    expect(leader.core.checkpoint()).toMatchObject({ complete: true });
  });

  it("a background copy leaves frames in the WAL until an open reader is closed", () => {
    const { leader, copy, fill, path } = led();
    fill(10);
    leader.core.checkpoint();
    const other = new Database(path, { readonly: true });
    other.exec("BEGIN");
    other.prepare("SELECT count(*) FROM t").get();
    fill(10);
    copy.pass();
    expect(leader.core.walSize().uncopied).toBeGreaterThan(0);
    other.close();
    copy.pass();
    expect(leader.core.walSize().uncopied).toBe(0);
  });

  it("a background copy is not mistaken for a change by another program, and the file can still be sealed", () => {
    const { leader, copy, fill, path } = led();
    const seal = new FileSeal(leader.path);
    seal.opened();
    for (let time = 0; time < 3; time += 1) {
      fill(50);
      copy.pass();
      expect(faultsOf(leader.core)).toBe("");
      leader.exec("INSERT INTO t VALUES (1)");
      copy.pass();
      leader.commit();
      leader.core.checkpoint();
      expect(faultsOf(leader.core)).toBe("");
    }
    copy.close();
    expect(seal.close(leader.core)).toBeNull();
    expect(existsSync(`${path}-wal`)).toBe(false);
    expect(new FileSeal(leader.path).check()).toEqual({ kind: "intact" });
  });

  it("a background copy works after the writer has reopened the file", () => {
    const { leader, copy, fill } = led();
    fill(10);
    copy.pass();
    const follower = new TestLeader();
    follower.core.apply(leader.log);
    expect(faultsOf(leader.core)).toBe("");
    fill(10);
    copy.pass();
    expect(leader.core.walSize().uncopied).toBe(0);
  });

  it("a background copy refuses to open a file that has replaced the writer's file", () => {
    for (const suffix of ["", "-wal", "-shm"]) {
      const { copy, fill, path } = led();
      fill(10);
      copyFileSync(path + suffix, `${path}.other`);
      rmSync(path + suffix);
      copyFileSync(`${path}.other`, path + suffix);
      const before = readFileSync(path);
      expect(() => copy.pass()).toThrow(/replaced while the writer had them open/);
      expect(readFileSync(path).equals(before)).toBe(true);
    }
  });

  it("every background copy of a corrupt file fails with SQLite's error message", () => {
    const path = freshPath();
    writeFileSync(path, "no database".repeat(1_000));
    const copy = new WalCopy(path, identifyFiles(path));
    for (let time = 0; time < 2; time += 1) expect(() => copy.pass()).toThrow(/not a database/);
    copy.close();
  });

  it("closing the background connection does not release the writer's file locks", {
    tags: ["linux"],
  }, () => {
    const { copy, fill, path } = led();
    const { ino } = statSync(path);
    const locks = (): number => {
      const lines = readFileSync("/proc/locks", "utf8").split("\n");
      return lines.filter((line) => line.includes(`:${ino} `)).length;
    };
    fill(10);
    const before = locks();
    expect(before).toBeGreaterThan(0);
    copy.pass();
    copy.close();
    expect(locks()).toBe(before);
  });
});

describe("after a power cut", { tags: ["power-cut"], timeout: 60_000 }, () => {
  const PRELUDE = `
    import Database from "better-sqlite3";
    import { identifyFiles, WalCopy } from "./src/engine/writer/background-checkpoint.ts";
    const path = process.env.ROOT + "/main.db";
    const db = new Database(path);
    db.pragma("journal_mode = WAL");
    db.pragma("synchronous = NORMAL");
    db.pragma("wal_autocheckpoint = 0");
    const insert = (text) => {
      const statement = db.prepare("INSERT INTO t (text) VALUES (?)");
      for (let at = 0; at < 100; at += 1) statement.run(text.repeat(3000));
    };
    const copy = new WalCopy(path, identifyFiles(path));`;

  /** Creates a database with 100 rows in WAL mode. */
  function create(path: string): void {
    const db = new Database(path);
    db.pragma("journal_mode = WAL");
    db.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, text);
      WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
      INSERT INTO t (text) SELECT replace(hex(zeroblob(1500)), '0', 'x') FROM n`);
    db.close();
  }

  /** Returns the result of the integrity check and the number of rows. */
  function contentOf(path: string): string {
    const db = new Database(path);
    const check = db.pragma("integrity_check", { simple: true });
    const rows = db.prepare("SELECT count(*) FROM t").pluck().get();
    db.close();
    return `${check} ${rows}`;
  }

  /**
   * Runs a program on a database with 100 rows, kills it, and returns the content after a power
   * cut.
   */
  function cutAfter(program: string, options: PowerCutOptions, rewind: RewindOptions): string {
    const home = mkdtempSync(join(tmpdir(), "balsa-copy-"));
    const root = join(home, "root");
    mkdirSync(root);
    create(join(root, "main.db"));
    const cut = new PowerCut(root, { realSync: false, ...options });
    try {
      const code = `${PRELUDE}\n${program}\nprocess.kill(process.pid, "SIGKILL");`;
      const args = ["--import", "tsx", "--input-type=module", "-e", code];
      const env = { ...process.env, ROOT: root, ...cut.environment() };
      const result = spawnSync(process.execPath, args, { env, encoding: "utf8" });
      if (result.signal !== "SIGKILL") throw new Error(`it failed: ${result.stderr}`);
      cut.rewind({ names: "all", ...rewind });
      return contentOf(join(root, "main.db"));
    } finally {
      cut.dispose();
      rmSync(home, { recursive: true });
    }
  }

  it("the database is intact after a power cut during a background copy", () => {
    const program = `db.exec("UPDATE t SET text = replace(text, 'x', 'yy') WHERE id % 3 = 0");
      copy.pass();`;
    for (const seed of [1, 2]) {
      // Simulate a power cut before the file was synced.
      const options = { ignore: ["main.db"] };
      expect(cutAfter(program, options, { keep: 0.5, piece: "page", seed })).toBe("ok 100");
    }
  });

  it("pages from a complete background copy survive a power cut after the writer's checkpoint", () => {
    const program = `insert("y");
      copy.pass();
      const [{ busy, log, checkpointed }] = db.pragma("wal_checkpoint(PASSIVE)");
      if (busy !== 0 || log !== checkpointed) throw new Error("not complete");`;
    // The power cut discards the whole WAL, so only the database file matters.
    expect(cutAfter(program, { ignore: ["*-wal"] }, { keep: 0 })).toBe("ok 200");
  });

  it("pages from a partial background copy survive a power cut after the writer's checkpoint", () => {
    const program = `insert("y");
      copy.pass();
      insert("z");
      const [{ busy, log, checkpointed }] = db.pragma("wal_checkpoint(PASSIVE)");
      if (busy !== 0 || log !== checkpointed) throw new Error("not complete");`;
    expect(cutAfter(program, { ignore: ["*-wal"] }, { keep: 0 })).toBe("ok 300");
  });
});
