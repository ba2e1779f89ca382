/**
 * No SQL from a client, whether accepted or rejected, may change a connection's settings. SQLite
 * itself is the test oracle.
 */

import { inspect } from "node:util";
import Database from "better-sqlite3";
import fc from "fast-check";
import { expect, onTestFinished, test, vi } from "vitest";
import { StatementCache } from "../../../../src/engine/shared/statement/prepared-statement.ts";
import { DeterministicFunctions } from "../../../../src/engine/writer/determinism/deterministic-functions.ts";
import { RequestExecutor } from "../../../../src/engine/writer/execution/request-executor.ts";
import { SpaceGuard } from "../../../../src/engine/writer/request/space-guard.ts";
import { DEFAULT_LIMITS, NO_SPACE_LIMIT } from "../../../../src/model/limits.ts";
import { DEFAULT_SETTINGS } from "../../../../src/model/settings.ts";
import { tokenize } from "../../../../src/model/tokenizer.ts";
import { cases } from "../../../support/runner/cases.ts";
import { leaderWithSchema, openReader, readAll } from "../../support/engine-harness.ts";

function open(): Database.Database {
  const database = new Database(":memory:");
  onTestFinished(() => void database.close());
  database.defaultSafeIntegers(true);
  database.exec("CREATE TABLE t (a UNIQUE); CREATE TABLE '5' (a); CREATE TABLE \"it's\" (b)");
  return database;
}

const ALL_PRAGMAS = (new Database(":memory:").pragma("pragma_list") as { name: string }[]).map(
  ({ name }) => name,
);
/** Pragmas that report on the data or perform an action instead of returning a setting. */
const NOT_SETTINGS =
  /_(check|list|info|xinfo|count|version|options)$|^(optimize|application_id|wal_checkpoint|incremental_vacuum|shrink_memory)$/;
const SETTINGS = [
  ...ALL_PRAGMAS.filter((name) => !NOT_SETTINGS.test(name)),
  ...["cell_size_check", "max_page_count", "temp.user_version", "temp.cache_size"],
];

function settingsOf(database: Database.Database): unknown[] {
  const isLikeSensitive = database.prepare("SELECT 'a' LIKE 'A'").pluck().get();
  return [isLikeSensitive, ...SETTINGS.map((name) => [name, database.pragma(name)])];
}

const gap = fc.constantFrom(
  ...["", " ", " ", " ", " ", " ", " ", "\v", " \v", "\n\v", "--\n\v", "/**/", "/**/\v", "/*/ */"],
  ...["\uFEFF", " \uFEFF", "\u00A0", "\f", "\0", ";", "'", "\\"],
);
const quoted = (name: string) =>
  fc.constantFrom(name, name.toUpperCase(), `"${name}"`, `'${name}'`, `[${name}]`, `\`${name}\``);
const value = fc.constantFrom("ON", "1", "OFF", "0", "-77", "+77", "'on'", "0x11", "1_1", "t", "");

/**
 * Generates pragmas in every spelling. SQLite accepts most of them, but some have a syntax error
 * after the value.
 */
const pragmaLike = fc
  .tuple(
    fc.constantFrom("", "", "", "EXPLAIN ", "EXPLAIN QUERY PLAN ", "EXPLAIN \v", ";", "SELECT 1;"),
    fc.constant("PRAGMA "),
    fc.constantFrom("", "", "main.", "temp.", '"temp" .'),
    fc.constantFrom(...ALL_PRAGMAS).chain(quoted),
    fc.tuple(fc.constantFrom("=", "==", "(", "= =", ""), gap, value).map(([sign, space, word]) => {
      return `${sign}${space}${word}${sign === "(" ? ")" : ""}`;
    }),
    fc.constantFrom("", "", "", "", " x", ")", "; SELECT 1", " \v"),
  )
  .chain((parts) => fc.tuple(...parts.map((part) => gap.map((space) => part + space))))
  .map((parts) => parts.join(""));

const tableLike = fc
  .tuple(
    fc.constantFrom(...ALL_PRAGMAS).chain((name) => quoted(`pragma_${name}`)),
    value,
  )
  .map(([table, argument]) => `SELECT * FROM ${table}(${argument})`);

const hostile = fc.oneof({ arbitrary: pragmaLike, weight: 9 }, { arbitrary: tableLike, weight: 1 });

/**
 * Searches for SQL that changes a connection setting when passed to `run`. Returns null if there is
 * none.
 */
function findChange(database: Database.Database, run: (sql: string) => unknown): string | null {
  const before = inspect(settingsOf(database), { depth: 4 });
  const property = fc.property(fc.array(hostile, { minLength: 20, maxLength: 20 }), (texts) => {
    for (const sql of texts) {
      try {
        run(sql);
      } catch {
        // A rejected statement must not change a setting either.
      }
    }
    return inspect(settingsOf(database), { depth: 4 }) === before;
  });
  const { counterexample } = fc.check(property, { numRuns: cases(3_000), endOnFailure: true });
  return counterexample && JSON.stringify(counterexample);
}

test("the generated SQL does change settings in plain SQLite", () => {
  const database = open();
  // The heap_limit pragmas would limit the memory of the whole process.
  const run = (sql: string) => /heap_limit/i.test(sql) || database.prepare(sql);
  expect(findChange(database, run)).not.toBeNull();
});

test("no SQL can change a setting on a reader's connection", () => {
  const database = open();
  const cache = new StatementCache(database, "read");
  expect(
    findChange(database, (sql) => cache.prepare(sql, cache.find(sql)).statement.all()),
  ).toBeNull();
});

test.each([false, true])(
  "no SQL can change a setting on the writer's connection (script: %s)",
  (script) => {
    const database = open();
    const executor = new RequestExecutor(database, {
      withCommitted: (use) => use(database),
      space: new SpaceGuard(database, {
        path: ":memory:",
        mainPath: ":memory:",
        minFreeBytes: 0,
        limit: () => NO_SPACE_LIMIT,
      }),
      functions: new DeterministicFunctions(database),
      flush() {},
      preparedStatements: 10,
      settings: { current: DEFAULT_SETTINGS, areKeysSuspended: false, epoch: 0 },
      undeclared: null,
      mayFollow: () => true,
    });
    database.exec("BEGIN");
    const bounds = { limits: DEFAULT_LIMITS, resultBytesMax: 1e6 };
    const run = (sql: string) => {
      const statements = [{ sql, args: { kind: "positional", values: [] } } as const];
      executor.run({ statements, script } as never, 100, bounds);
    };
    expect(findChange(database, run)).toBeNull();
  },
);

test("the tokenizer finds an illegal token exactly where SQLite does", () => {
  const database = open();
  const piece = fc.constantFrom(
    ..." \t\n\v\f\r\uFEFF\u00A0'\"`[]xX01._eE+-*/!|<>=?:@$\\^{é".split(""),
  );
  // A virtual table accepts arbitrary tokens as arguments, so no syntax error can mask the illegal
  // token.
  const property = fc.property(fc.array(piece, { maxLength: 6 }), (pieces) => {
    const sql = `CREATE VIRTUAL TABLE v USING m(${pieces.join("")}\n)`;
    const isIllegal = tokenize(sql).some(({ kind }) => kind === "illegal");
    let error = "";
    try {
      database.prepare(sql);
    } catch (thrown) {
      error = String(thrown);
    }
    expect(/unrecognized token/.test(error), error).toBe(isIllegal);
  });
  fc.assert(property, { numRuns: cases(100_000), examples: [[["0", "x", "_"]]] });
});

test.each([
  "PRAGMA table_info(T)",
  "PRAGMA table_info == 't'",
  "PRAGMA main . table_info = [it's]",
  "PRAGMA \vtemp.table_info(t)",
  "PRAGMA table_info('t''); PRAGMA query_only = 0; --')",
  "PRAGMA quick_check(7)",
  "PRAGMA quick_check('7')",
  "PRAGMA quick_check(-1)",
  "PRAGMA other.table_info(t)",
  "PRAGMA table_info(t",
  "PRAGMA table_info(t) x",
  "PRAGMA table_info = 1_0",
  "PRAGMA",
  "SELECT 1\v",
  "SELECT 'open",
  "SELECT a AS pragma_x FROM t",
])("%j returns the same rows or the same error as in SQLite", (sql) => {
  const database = open();
  const cache = new StatementCache(database, "read");
  const outcome = (run: () => unknown) => {
    try {
      return run();
    } catch (error) {
      const { code, message } = error as { code: string; message: string };
      return { code, message };
    }
  };
  expect(outcome(() => cache.prepare(sql, cache.find(sql)).statement.all())).toEqual(
    outcome(() => database.prepare(sql).raw().all()),
  );
});

test("a pragma that writes cannot be run as a table, with EXPLAIN, or on the temporary schema", () => {
  const leader = leaderWithSchema("CREATE TABLE t (a UNIQUE)");
  leader.commit();
  const reader = openReader(leader.path);
  for (const sql of [
    "SELECT * FROM pragma_optimize(0x10002)",
    "SELECT * FROM 'pragma_optimize'",
    "EXPLAIN PRAGMA cache_size = 1",
    "PRAGMA temp.user_version = 1",
    "PRAGMA secure_delete == ON",
  ]) {
    expect(leader.fail(sql), sql).toMatchObject({ code: "REFUSED" });
    expect(() => readAll(reader, sql), sql).toThrow(/not allowed/);
  }
});

test("the writer compiles client statements in defensive mode", () => {
  const modes = new Map<string, boolean>();
  let isUnsafe = false;
  const { unsafeMode, prepare } = Database.prototype as Database.Database;
  vi.spyOn(Database.prototype, "unsafeMode").mockImplementation(function (this: unknown, on) {
    isUnsafe = on === true;
    return unsafeMode.call(this, isUnsafe);
  });
  vi.spyOn(Database.prototype, "prepare").mockImplementation(function (this: unknown, sql) {
    modes.set(sql as string, isUnsafe);
    return prepare.call(this, sql as string);
  });
  onTestFinished(() => void vi.restoreAllMocks());
  const leader = leaderWithSchema("CREATE VIRTUAL TABLE f USING fts5(x); CREATE TABLE t (x)");
  const statements = ["INSERT INTO f VALUES (1)", "INSERT INTO t VALUES (1)", "DROP TABLE f"];
  for (const sql of statements) leader.run(sql);
  expect(statements.map((sql) => modes.get(sql))).toEqual([false, false, false]);
});

test("Balsa's internal tables cannot be read or modified, however their names are quoted", () => {
  const leader = leaderWithSchema("CREATE VIRTUAL TABLE f USING fts5(x)");
  expect(JSON.stringify(leader.all("PRAGMA table_list"))).not.toContain("balsa_");
  // With an argument, pragma_table_list returns SQLite's unfiltered list.
  const listed = leader
    .all("SELECT * FROM pragma_table_list(NULL)")
    .filter(({ type }) => type !== "view");
  const own = listed.map(({ name }) => `${name}`).filter((name) => !/^(f$|f_|sqlite_)/.test(name));
  expect(own).toEqual(expect.arrayContaining(["balsa_meta", "balsa_scratch"]));
  for (const name of own.flatMap((each) => [
    each,
    `'${each}'`,
    `[${each}]`,
    `'${each.toUpperCase()}'`,
  ])) {
    expect(leader.fail(`DELETE FROM ${name}`).code, name).toBe("REFUSED");
    expect(leader.fail(`INSERT INTO f SELECT count(*) FROM ${name}`).code, name).toBe("REFUSED");
  }
});
