/**
 * Tests loadable extensions in writes, reads and schemas.
 * The tests that use real processes are in test/e2e/engine/extensions.test.ts.
 */

import {
  appendFileSync,
  copyFileSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import {
  copyDatabase,
  copyOne,
  describe as describeCopy,
  packDatabases,
} from "../../../../src/engine/shared/copies/copy-databases.ts";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import { checkSeed } from "../../../../src/engine/shared/copies/import-database.ts";
import { readExtensions } from "../../../../src/engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../../../src/engine/shared/sqlite/extension-names.ts";
import { databasePath } from "../../../../src/engine/shared/tables/catalog.ts";
import { checkDistinctNames } from "../../../../src/engine/supervisor/children/extension-check.ts";
import {
  checkCopy,
  checkSnapshot,
} from "../../../../src/engine/supervisor/snapshots/check-pack.ts";
import { MAIN_ID } from "../../../../src/model/databases.ts";
import type { ExtensionOptions, KnownExtension } from "../../../../src/model/extension.ts";
import { compileExtension } from "../../../support/data/extension.ts";
import {
  freshPath,
  openCore,
  openReader,
  readAll,
  TestLeader,
} from "../../support/engine-harness.ts";
import { compactDatabase, inlineWorker } from "../../support/inline-worker.ts";
import { change, faultsOf, load, on } from "../../support/named-harness.ts";

let dir = "";
let declared: KnownExtension;
let undeclared: KnownExtension;

beforeAll(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-extensions-"));
  declared = known({ path: compileExtension(dir, "pure"), deterministic: true });
  const chance = compileExtension(dir, "chance", 'PREFIX="wild_"', "WITH_REGEXP", "FLAGS=0");
  undeclared = known({ path: chance });
});

afterAll(() => rmSync(dir, { recursive: true, force: true }));

function known(options: ExtensionOptions): KnownExtension {
  const [extension] = readExtensions([options]).map(learnNames);
  if (extension === undefined) throw new Error("no extension");
  return extension;
}

describe("an extension that is declared deterministic", () => {
  const SCHEMA = `
    CREATE TABLE t (id INTEGER PRIMARY KEY, n, double AS (times(n)) STORED, CHECK (times(n) < 1000));
    CREATE INDEX tn ON t(times(n));
    CREATE TABLE w (k TEXT COLLATE backwards PRIMARY KEY) WITHOUT ROWID;
    CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT OR IGNORE INTO w VALUES (new.n || times(new.n)); END;
    CREATE VIEW v AS SELECT times(n) AS d FROM t ORDER BY n COLLATE backwards`;

  function leader(): TestLeader {
    const made = new TestLeader({ extensions: [declared] });
    made.exec(SCHEMA);
    made.run("INSERT INTO t(n) SELECT value FROM upto(40)");
    made.run("DELETE FROM w WHERE k < 'b31' COLLATE backwards");
    made.run("UPDATE t SET n = times(n) WHERE double > 70");
    made.exec("ANALYZE; REINDEX backwards");
    made.commit();
    return made;
  }

  test("a deterministic extension works in every part of a write, including on followers and after a restart", () => {
    const made = leader();
    const content = readFileContent(made.path, [declared]);
    for (const size of [1, 3, 1000]) {
      const path = made.follower(() => size);
      expect(readFileContent(path, [declared])).toStrictEqual(content);
    }
    made.reopen();
    expect(made.all("SELECT count(*) AS c, sum(double) AS s FROM t")).toMatchObject([{ c: 40 }]);
  });

  test("a deterministic extension works in reads", () => {
    const made = leader();
    const reader = openReader(made.path, undefined, [declared]);
    expect(readAll(reader, "SELECT max(d) AS d FROM v")).toStrictEqual([{ d: 160 }]);
    expect(readAll(reader, "SELECT sum(value) AS s FROM upto(4)")).toStrictEqual([{ s: 10 }]);
    const keys = readAll(reader, "SELECT k FROM w ORDER BY k");
    expect(keys.length).toBeGreaterThan(5);
    expect(keys).toStrictEqual(readAll(reader, "SELECT k FROM w ORDER BY k COLLATE backwards"));
  });

  test("a failed statement that uses an extension changes nothing", () => {
    const made = leader();
    expect(made.fail("INSERT INTO t(n) VALUES (600)").code).toBe("SQLITE_CONSTRAINT_CHECK");
    expect(readFileContent(made.follower(), [declared])).toStrictEqual(
      readFileContent(made.path, [declared]),
    );
  });

  test("snapshots, digests and exports load the extensions", async () => {
    const made = leader();
    const copy = join(dir, "copy.db");
    const at = await packDatabases(made.path, copy);
    const manifest = describeCopy(at, copy);
    expect(await checkSnapshot(inlineWorker([declared]), copy, manifest)).toEqual([]);
    renameSync(databasePath(copy, MAIN_ID), copy);
    makePlain(copy, [declared]);
    // The statistics for Balsa's internal tables are removed along with the tables.
    const tables = (path: string) =>
      readFileContent(path, [declared]).tables.filter(({ name }) => !name.startsWith("sqlite_"));
    expect(tables(copy)).toHaveLength(2);
    expect(tables(copy)).toStrictEqual(tables(made.path));
    expect(() => makePlain(copy)).toThrow(/backwards|times.*--extension/s);
  });

  test("a schema that overloads a built-in function can be checked, packed, forked and vacuumed", async () => {
    const path = compileExtension(dir, "overload", 'TAKES="lower"', "TAKES_COUNT=2");
    const extensions = [known({ path, deterministic: true })];
    const made = new TestLeader({ extensions });
    change(made, "create", "a");
    for (const name of ["main", "a"])
      made.script(
        `CREATE TABLE t (n); CREATE INDEX i ON t ("LOWER"(n, 1)); INSERT INTO t VALUES (1)`,
        on(name),
      );
    made.commit();
    made.reopen();
    expect(faultsOf(made.core)).toBe("");
    const [pack, copy] = [freshPath(), freshPath()];
    await packDatabases(made.path, pack);
    const { databases } = await checkCopy(inlineWorker(extensions), pack);
    expect(databases.map(({ check }) => check.kind)).toEqual(["intact", "intact"]);
    await copyOne(made.path, "a", copy);
    expect(load(made, "create", "b", readFileSync(copy)).kind).toBe("proposal");
    expect(made.run("DELETE FROM t WHERE lower(n, 1) = 2", [], on("b")).changes).toBe(1);
    made.commit();
    made.core.close();
    expect(() => compactDatabase(made.path, freshPath(), extensions)).not.toThrow();
  });

  test("a file that needs an extension can be imported only if the extension is loaded", async () => {
    const made = leader();
    const [file, copy] = [join(dir, "file.db"), join(dir, "import.db")];
    await copyDatabase(made.path, file);
    makePlain(file, [declared]);
    copyFileSync(file, copy);
    expect(() => checkSeed(file, copy, [declared])).not.toThrow();
    expect(() => checkSeed(file, copy)).toThrow(/cannot be imported.*(times|backwards)/);
    expect(() => checkSeed(file, copy, [{ ...declared, deterministic: false }])).toThrow(
      /times\(\) from the extension pure is not allowed/,
    );
  });
});

describe("an extension that is not declared deterministic", () => {
  const setUp = () => {
    const leader = new TestLeader({ extensions: [declared, undeclared] });
    leader.exec("CREATE TABLE t (a, b); INSERT INTO t VALUES (3, 'x')");
    leader.commit();
    return leader;
  };

  const REFUSED: readonly [string, RegExp][] = [
    ["INSERT INTO t(a) VALUES (wild_times(2))", /wild_times\(\).*chance.*parameters.*#determin/],
    ['INSERT INTO t(a) VALUES ("WILD_Times" (2))', /wild_times\(\)/],
    ["UPDATE t SET a = (SELECT wild_times(a))", /wild_times\(\)/],
    ["DELETE FROM t WHERE wild_times(a) = 6", /wild_times\(\)/],
    ["WITH w AS (SELECT wild_times(1)) INSERT INTO t(a) SELECT * FROM w", /wild_times\(\)/],
    ["INSERT INTO t(a) VALUES (1) RETURNING wild_times(a)", /wild_times\(\)/],
    ["CREATE VIEW v AS SELECT wild_times(a) FROM t", /wild_times\(\)/],
    ["CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT wild_times(1); END", /wild_times\(\)/],
    ["CREATE TABLE u (a DEFAULT (wild_times(1)))", /wild_times\(\)/],
    ["CREATE TABLE u (a, b AS (wild_times(a)))", /wild_times\(\)/],
    ["CREATE TABLE u (a CHECK (wild_times(a) > 1))", /wild_times\(\)/],
    ["CREATE INDEX i ON t(wild_times(a))", /wild_times\(\)/],
    ["ALTER TABLE t ADD COLUMN c AS (wild_times(a))", /wild_times\(\)/],
    ["INSERT INTO t(a) SELECT b REGEXP 'x' FROM t", /regexp\(\)/],
    ["INSERT INTO t(a) SELECT a FROM t ORDER BY b COLLATE wild_backwards", /wild_backwards/],
    ['CREATE INDEX i ON t(b COLLATE "wild_backwards")', /collation wild_backwards/],
    ["CREATE TABLE u (a COLLATE wild_backwards)", /collation wild_backwards/],
    ["INSERT INTO t(a) SELECT value FROM wild_upto(3)", /virtual table wild_upto/],
    ["INSERT INTO t(a) SELECT value FROM 'wild_upto'(3)", /virtual table wild_upto/],
    ["CREATE VIRTUAL TABLE u USING wild_upto", /virtual table wild_upto/],
    ["SELECT wild_times(1)", /wild_times\(\)/],
    ["CREATE VIRTUAL TABLE u USING fts5(x, tokenize = 'wild 1')", /tokenizer .* \(wild\)/],
    ['CREATE VIRTUAL TABLE u USING fts5(x, tokenize="porter wild")', /tokenizer .* \(wild\)/],
    ["CREATE VIRTUAL TABLE u USING fts5(x, tokenize/**/='wild')", /tokenizer/],
  ];

  test.each(REFUSED)("the writer rejects %s", (sql, message) => {
    const leader = setUp();
    expect(leader.fail(sql)).toMatchObject({
      code: "REFUSED",
      message: expect.stringMatching(message),
    });
    expect(leader.all("SELECT count(*) AS c FROM t")).toStrictEqual([{ c: 1 }]);
  });

  test("a transaction rejects writes that use an undeclared extension", () => {
    const leader = setUp();
    leader.transact("begin");
    expect(leader.step("INSERT INTO t(a) VALUES (wild_times(2))")).toMatchObject({
      kind: "failure",
      failure: { code: "REFUSED" },
    });
  });

  test("a column name or a value may match the name of an extension's function", () => {
    const leader = setUp();
    leader.exec("CREATE TABLE u (wild_times, wild_backwards)");
    leader.exec(
      `CREATE VIRTUAL TABLE f USING fts5(x, tokenize = 'porter unicode61 remove_diacritics 1')`,
    );
    leader.run("INSERT INTO u SELECT 'regexp', 'wild_times' WHERE ? = 'times'", ["times"]);
    expect(leader.all("SELECT wild_backwards AS w FROM u")).toStrictEqual([{ w: "wild_times" }]);
  });

  test("an undeclared extension works in reads", () => {
    const reader = openReader(setUp().path, undefined, [declared, undeclared]);
    const sql = `SELECT wild_times(a) AS d, b REGEXP 'x' AS m, (SELECT count(*) FROM wild_upto(5)) AS c
      FROM t ORDER BY b COLLATE wild_backwards`;
    expect(readAll(reader, sql)).toStrictEqual([{ d: 6, m: 1, c: 5 }]);
  });

  test("a database is quarantined if its schema uses an extension that is no longer declared deterministic", () => {
    const leader = new TestLeader({ extensions: [declared] });
    leader.exec(
      "CREATE TABLE t (a); CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT times(1); END",
    );
    leader.commit();
    leader.core.close();
    const extensions = [{ ...declared, deterministic: false }];
    expect(faultsOf(openCore({ path: leader.path, extensions }))).toMatch(
      /trigger r uses times\(\) from the extension pure.*not declared.*#deterministic/,
    );
  });
});

describe("loading an extension", () => {
  const TAKEN: readonly [string, string, number][] = [
    ["random", "random", 0],
    ["a date function with a different number of arguments", "date", 7],
    ["CURRENT_TIMESTAMP", "current_timestamp", 0],
    ["last_insert_rowid", "last_insert_rowid", 0],
    ["an operator that is never called by name", "->>", 2],
  ];

  test.each(TAKEN)("an extension that replaces %s is rejected", (_what, name, count) => {
    const path = compileExtension(dir, "taker", `TAKES="${name}"`, `TAKES_COUNT=${count}`);
    expect(() => known({ path, deterministic: true })).toThrow(
      `extension taker replaces ${name}(), which Balsa must control to keep nodes consistent`,
    );
  });

  test("an FTS5 function that an extension overrides is listed among that extension's functions", () => {
    for (const flags of ["0", "SQLITE_DETERMINISTIC"]) {
      const given = ['TAKES="snippet"', "TAKES_COUNT=-1", `FLAGS=${flags}`];
      expect(known({ path: compileExtension(dir, "taker", ...given) }).functions).toContain(
        "snippet",
      );
    }
    expect(declared.functions).toStrictEqual(["times"]);
    expect(declared.collations).toStrictEqual(["backwards"]);
    expect(declared.modules).toStrictEqual(["upto"]);
  });

  test("a file that cannot be loaded as an extension is rejected", () => {
    const missing = join(dir, "missing.so");
    expect(() => known({ path: missing })).toThrow(
      `extension missing: there is no file ${missing}`,
    );
    expect(() => known({ path: join(dir, "pure") })).toThrow(
      /there is no file .*did you mean .*pure.so/,
    );
    expect(() => known({ path: dir })).toThrow(/there is no file/);
    const text = join(dir, "text.so");
    writeFileSync(text, "no library");
    expect(() => known({ path: text })).toThrow(/extension text cannot be loaded: .*text.so/);
    const foreign = join(dir, "foreign.so");
    const library = readFileSync(declared.path);
    // Set the machine field of the ELF header to SPARC.
    library.writeUInt16LE(2, 18);
    writeFileSync(foreign, library);
    expect(() => known({ path: foreign })).toThrow(/extension foreign cannot be loaded: /);
    const refusing = compileExtension(dir, "refusing", "FAILS");
    expect(() => known({ path: refusing })).toThrow(
      /extension refusing cannot be loaded: .*not today/,
    );
  });

  test("an extension with the wrong hash or a duplicate name is rejected", () => {
    const { path, sha256 } = declared;
    expect(known({ path, sha256: sha256.toUpperCase() }).sha256).toBe(sha256);
    expect(() => known({ path, sha256: "0".repeat(64) })).toThrow(
      `${path} has the SHA-256 ${sha256}, not ${"0".repeat(64)}`,
    );
    expect(() => readExtensions([{ path }, { path }])).toThrow(/two extensions are named pure/);
  });

  test("two extensions that define the same function are rejected", () => {
    const twin = { ...undeclared, name: "twin", functions: [], modules: declared.modules };
    expect(() => checkDistinctNames([declared, undeclared])).not.toThrow();
    expect(() => checkDistinctNames([declared, twin])).toThrow(
      "pure and twin both define a module named upto; use only one of them",
    );
  });

  test("an extension is not loaded if its file has changed since the node started", () => {
    const path = join(dir, "changed.so");
    copyFileSync(declared.path, path);
    const changed = known({ path, deterministic: true });
    appendFileSync(path, "x");
    expect(() => openCore({ path: freshPath(), extensions: [changed] })).toThrow(
      /changed.so has changed since the node started/,
    );
  });

  test("an extension can be loaded using a custom entry point", () => {
    const { path } = declared;
    expect(known({ path, entry: "begin_small" }).functions).toStrictEqual(["small"]);
    expect(() => known({ path, entry: "begin_nothing" })).toThrow(/begin_nothing/);
  });
});

test("load_extension() is rejected in SQL", () => {
  const leader = new TestLeader();
  expect(leader.fail("SELECT load_extension('x')").code).toBe("REFUSED");
  leader.commit();
  const reader = openReader(leader.path);
  expect(() => readAll(reader, "SELECT load_extension('x')")).toThrow(/not allowed/);
});
