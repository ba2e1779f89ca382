/**
 * Tests which SQLite errors are statement errors and which are faults that terminate the writer.
 */

import { closeSync, openSync, readFileSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { describe, expect, test } from "vitest";
import { isFault } from "../../../../src/model/sqlite-codes.ts";
import { openFaultyCore, TestLeader } from "../../support/engine-harness.ts";

const FAULTS = `
  PERM BUSY BUSY_RECOVERY BUSY_SNAPSHOT BUSY_TIMEOUT NOMEM INTERRUPT PROTOCOL MISUSE NOLFS NOTADB FULL
  READONLY READONLY_RECOVERY READONLY_CANTLOCK READONLY_ROLLBACK READONLY_DBMOVED READONLY_CANTINIT READONLY_DIRECTORY
  CANTOPEN CANTOPEN_NOTEMPDIR CANTOPEN_ISDIR CANTOPEN_FULLPATH CANTOPEN_CONVPATH CANTOPEN_DIRTYWAL CANTOPEN_SYMLINK
  CORRUPT CORRUPT_INDEX
  IOERR IOERR_READ IOERR_SHORT_READ IOERR_WRITE IOERR_FSYNC IOERR_DIR_FSYNC IOERR_TRUNCATE IOERR_FSTAT IOERR_UNLOCK
  IOERR_RDLOCK IOERR_DELETE IOERR_BLOCKED IOERR_NOMEM IOERR_ACCESS IOERR_CHECKRESERVEDLOCK IOERR_LOCK IOERR_CLOSE
  IOERR_DIR_CLOSE IOERR_SHMOPEN IOERR_SHMSIZE IOERR_SHMLOCK IOERR_SHMMAP IOERR_SEEK IOERR_DELETE_NOENT IOERR_MMAP
  IOERR_GETTEMPPATH IOERR_CONVPATH IOERR_VNODE IOERR_AUTH IOERR_BEGIN_ATOMIC IOERR_COMMIT_ATOMIC IOERR_ROLLBACK_ATOMIC
  IOERR_DATA IOERR_CORRUPTFS IOERR_IN_PAGE IOERR_BADKEY IOERR_CODEC`;

const STATEMENT_ERRORS = `
  ERROR ERROR_MISSING_COLLSEQ ERROR_RETRY ERROR_SNAPSHOT ERROR_RESERVESIZE ERROR_KEY ERROR_UNABLE
  INTERNAL ABORT ABORT_ROLLBACK LOCKED LOCKED_SHAREDCACHE LOCKED_VTAB NOTFOUND EMPTY SCHEMA TOOBIG MISMATCH
  CORRUPT_VTAB CORRUPT_SEQUENCE AUTH AUTH_USER FORMAT RANGE
  CONSTRAINT CONSTRAINT_CHECK CONSTRAINT_COMMITHOOK CONSTRAINT_FOREIGNKEY CONSTRAINT_FUNCTION CONSTRAINT_NOTNULL
  CONSTRAINT_PRIMARYKEY CONSTRAINT_TRIGGER CONSTRAINT_UNIQUE CONSTRAINT_VTAB CONSTRAINT_ROWID CONSTRAINT_PINNED
  CONSTRAINT_DATATYPE`;

const named = (names: string) => names.trim().split(/\s+/);

/** Returns the name and number of every SQLite error code. */
function allCodes(): Map<string, number> {
  const found = createRequire(import.meta.url).resolve("better-sqlite3/package.json");
  const header = readFileSync(join(dirname(found), "deps/sqlite3/sqlite3.h"), "utf8");
  const codes = new Map<string, number>();
  const primary = header.slice(
    header.indexOf("#define SQLITE_OK "),
    header.indexOf("SQLITE_DONE "),
  );
  for (const [, name, value] of primary.matchAll(/^#define SQLITE_(\w+) +(\d+)/gm)) {
    codes.set(name as string, Number(value));
  }
  for (const [, name, base, high] of header.matchAll(
    /^#define SQLITE_(\w+) +\(SQLITE_(\w+) *\| *\((\d+)<<8\)\)/gm,
  )) {
    const low = codes.get(base as string);
    if (low !== undefined) codes.set(name as string, low + Number(high) * 256);
  }
  for (const name of codes.keys()) if (/^(OK|ROW|NOTICE|WARNING)/.test(name)) codes.delete(name);
  return codes;
}

describe("an SQLite error", () => {
  test("every result code is classified as either an engine fault or a statement error", () => {
    const codes = allCodes();
    expect([...named(FAULTS), ...named(STATEMENT_ERRORS)].sort()).toEqual([...codes.keys()].sort());
    const faults = [...codes.keys()].filter((name) => isFault(`SQLITE_${name}`));
    expect(faults.sort()).toEqual(named(FAULTS).sort());
  });

  test("a fault is recognized even if better-sqlite3 has no name for its extended code", () => {
    expect(isFault("UNKNOWN_SQLITE_ERROR_773")).toBe(true);
    expect(isFault("UNKNOWN_SQLITE_ERROR_1025")).toBe(false);
  });

  test("a follower quarantines main when an entry touches a corrupt page", () => {
    const leader = new TestLeader();
    leader.exec("CREATE TABLE t (n, text)");
    const rows =
      "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 2000) SELECT x FROM c";
    leader.exec(`INSERT INTO t SELECT x, printf('%0200d', x) FROM (${rows})`);
    const path = leader.follower();
    const file = openSync(path, "r+");
    // The table's pages follow the schema's pages.
    writeSync(file, Buffer.alloc(16 * 4096, 0xff), 0, 16 * 4096, 40 * 4096);
    closeSync(file);
    const applied = leader.log.length;
    leader.exec("INSERT INTO t VALUES (0, 'healthy')");
    leader.exec("UPDATE t SET n = n + 1");
    const follower = openFaultyCore({ path });
    follower.apply(leader.log.slice(applied));
    expect(follower.health.quarantined).toMatchObject([
      {
        name: "main",
        mismatch: { index: applied + 2, detail: expect.stringContaining("SQLITE_CORRUPT") },
      },
    ]);
  });

  test("a statement that writes to an R*Tree while reading it fails with an SQL error and changes nothing", () => {
    const leader = new TestLeader();
    leader.exec(`
      CREATE VIRTUAL TABLE place USING rtree(id, x0, x1); INSERT INTO place VALUES (1,0,1), (2,0,1);
      CREATE TABLE shop(id INTEGER PRIMARY KEY, near);
      CREATE TRIGGER tr AFTER INSERT ON shop BEGIN INSERT INTO place VALUES (new.id, 0, 1); END;`);
    const sql = "INSERT INTO shop VALUES (10, (SELECT id FROM place WHERE x0 >= 0 LIMIT 1))";
    expect(leader.batch([{ sql }])).toMatchObject({
      kind: "failure",
      failure: { code: "SQLITE_LOCKED_VTAB" },
    });
    expect(
      leader.all("SELECT (SELECT count(*) FROM shop) AS shops, count(*) AS places FROM place"),
    ).toEqual([{ shops: 0, places: 2 }]);
  });
});
