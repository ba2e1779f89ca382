import { mkdirSync, mkdtempSync, renameSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { afterEach, beforeEach, describe, expect, it, onTestFinished } from "vitest";
import { type CallMessage, subscribe } from "../../src/client/index.ts";
import { LocalDatabase } from "../../src/embedded/local-database.ts";
import { LocalSnapshots } from "../../src/embedded/local-snapshots.ts";
import { loadExtensions, readExtensions } from "../../src/engine/shared/sqlite/extension-files.ts";
import { Catalog, catalogPath, databasePath } from "../../src/engine/shared/tables/catalog.ts";
import { MAIN_ID } from "../../src/model/databases.ts";
import type { BalsaError } from "../../src/model/errors.ts";
import { compileExtension } from "../support/data/extension.ts";

describe("local reads of a node's database file", () => {
  let dir: string;
  let path: string;
  let stored: string;
  let file: LocalSnapshots;
  let local: LocalDatabase;

  /** Creates a database with the same setup as a node's writer. */
  function make(at: string, n: number): Database.Database {
    const database = new Database(at);
    database.pragma("journal_mode = WAL");
    database.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, ${n})`);
    database.exec("CREATE TABLE balsa_meta (applied_index, settings, format_version)");
    database.prepare("INSERT INTO balsa_meta VALUES (?, ?, 1)").run(n, '{"foreignKeys":0}');
    inCatalog((catalog) => {
      if (new Catalog(catalog).exists) return;
      new Catalog(catalog).create();
      catalog.exec(`CREATE TABLE balsa_meta AS SELECT ${n} AS applied_index, 1 AS format_version`);
    });
    return database;
  }

  function inCatalog(use: (catalog: Database.Database) => unknown): void {
    const catalog = new Database(catalogPath(path));
    use(catalog);
    catalog.close();
  }

  beforeEach(() => {
    dir = mkdtempSync(join(tmpdir(), "balsa-local-"));
    path = join(dir, "main.db");
    stored = databasePath(path, MAIN_ID);
    mkdirSync(dirname(stored), { recursive: true });
    symlinkSync(stored, path);
    file = new LocalSnapshots(path);
    local = new LocalDatabase(file);
  });

  afterEach(() => {
    file.close();
    rmSync(dir, { recursive: true });
  });

  /** Replaces the file, as installing a snapshot does. */
  function replaceFile(): void {
    make(join(dir, "other.db"), 9).close();
    for (const suffix of ["-wal", "-shm"]) rmSync(stored + suffix, { force: true });
    renameSync(join(dir, "other.db"), stored);
    file.refresh();
  }

  const codeOf = (run: () => unknown): string => {
    try {
      run();
    } catch (error) {
      return (error as BalsaError).code;
    }
    return "nothing was thrown";
  };

  it("an integrity check finds no corruption in a full-text index that was merged after a search", () => {
    const writer = make(path, 1).exec(
      "CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('a')",
    );
    onTestFinished(() => void writer.close());
    const check = local.prepare("PRAGMA integrity_check").pluck();
    for (const run of [() => [check.get()], () => check.all(), () => [...check.iterate()]]) {
      expect(local.prepare("SELECT x FROM f('a')").all()).toHaveLength(1);
      writer.exec("INSERT INTO f VALUES ('b'); INSERT INTO f(f) VALUES ('optimize')");
      expect(run()).toStrictEqual(["ok"]);
    }
    const inLoop = Array.from(local.prepare("SELECT n FROM t").iterate(), () => check.get());
    expect(inLoop).toStrictEqual(["ok"]);
  });

  it("reads fail while the file is missing a write from node.db, and an open iterator does not hide new writes", () => {
    const writer = make(path, 1);
    const read = local.prepare("SELECT n FROM t").pluck();
    const rows = read.iterate();
    rows.next();
    file.requireIndex(2);
    expect(codeOf(() => read.get())).toBe("UNAVAILABLE");
    writer.exec("UPDATE t SET n = 2; UPDATE balsa_meta SET applied_index = 2");
    inCatalog((catalog) => catalog.exec("UPDATE balsa_meta SET applied_index = 2"));
    expect(read.get()).toBe(2);
    rows.return?.();
    writer.close();
  });

  it("columns() describes a statement using the current schema", () => {
    const writer = make(path, 1);
    const statement = local.prepare("SELECT * FROM t");
    expect(statement.columns()).toEqual(writer.prepare("SELECT * FROM t").columns());
    writer.exec("ALTER TABLE t ADD COLUMN at DATE");
    expect(statement.columns()[2]).toMatchObject({ name: "at", table: "t", type: "DATE" });
    writer.close();
  });

  it("local reads are published, and their errors include the SQL", () => {
    make(path, 1).close();
    const ends: CallMessage[] = [];
    onTestFinished(subscribe("balsa:call:end", (call) => ends.push(call)));
    const sql = "SELECT json(?)";
    local.prepare(sql).get(1);
    expect([...local.prepare(sql).iterate(1)]).toHaveLength(1);
    expect(() => local.prepare(sql).all("{")).toThrow(expect.objectContaining({ sql }));
    expect(ends).toMatchObject([
      { method: "local.get", sql, hasFailed: false },
      { method: "local.iterate", hasFailed: false },
      { method: "local.all", hasFailed: true },
    ]);
    expect(ends[0]?.statements()).toEqual([{ sql, args: [1] }]);
  });

  it("the local database sees every commit by the writer", () => {
    const writer = make(path, 1);
    const n = local.prepare("SELECT n FROM t").pluck();
    expect(n.get()).toBe(1);
    writer.exec("UPDATE t SET n = 2");
    expect(n.get()).toBe(2);
    writer.close();
  });

  it("the local database binds $1 and $2 by number, and refuses a Date", () => {
    make(path, 1).close();
    const swapped = local.prepare("SELECT $2, $1").raw();
    expect(swapped.get("a", "b")).toEqual(["b", "a"]);
    expect(swapped.all(["a", "b"])).toEqual([["b", "a"]]);
    expect([...swapped.iterate({ 1: "a", 2: "b" })]).toEqual([["b", "a"]]);
    expect(local.prepare("SELECT '12:30', ?").raw().get(1)).toEqual(["12:30", 1]);
    expect(() => swapped.get(1, new Date(0) as never)).toThrow(/is a Date.*toISOString/);
  });

  it("the local database binds values like the client and returns rows like better-sqlite3", () => {
    make(path, 1).close();
    const kinds = local.prepare("SELECT typeof(?) a, typeof(?) b, ? c, ? d, typeof(?) e");
    const when = "1970-01-01T00:00:00.000Z";
    expect(kinds.get(1, 1.5, true, when, null)).toEqual({
      a: "integer",
      b: "real",
      c: 1,
      d: "1970-01-01T00:00:00.000Z",
      e: "null",
    });
    expect(kinds.get([1, 1.5, true, when, null])).toEqual(kinds.get(1, 1.5, true, when, null));
    const named = local.prepare("SELECT :a a, typeof(:a) k, :b b");
    expect(named.get({ a: 7, b: new Uint8Array([1]) })).toEqual({
      a: 7,
      k: "integer",
      b: Buffer.from([1]),
    });
    const large = local.prepare("SELECT 9007199254740993 n, 'x' t");
    expect(large.safeIntegers().get()).toEqual({ n: 9007199254740993n, t: "x" });
    expect(large.safeIntegers().raw().all()).toEqual([[9007199254740993n, "x"]]);
    expect([...local.prepare("VALUES (1), (2)").pluck().iterate()]).toEqual([1, 2]);
  });

  it("the local database rejects the same statements as a reader, and suggests an alternative", () => {
    make(path, 1).close();
    for (const sql of [
      "INSERT INTO t VALUES (2, 2)",
      "DELETE FROM t RETURNING *",
      "WITH a AS (SELECT 1) DELETE FROM t RETURNING *",
      "CREATE TABLE u (a)",
      "BEGIN",
      "ATTACH 'x.db' AS x",
      "PRAGMA query_only = ON",
      "PRAGMA foreign_keys = ON",
      "PRAGMA user_version = 3",
      "SELECT load_extension('x')",
      "SELECT * FROM balsa_meta",
      'SELECT * FROM "balsa_session"',
      "SELECT * FROM pragma_foreign_keys",
      "SELECT (WITH sqlite_schema AS (SELECT 1) SELECT count(*) FROM main.sqlite_schema)",
    ]) {
      expect([sql, codeOf(() => local.prepare(sql).get())]).toEqual([sql, "REFUSED"]);
    }
    expect(() => local.prepare("DELETE FROM t").get()).toThrow(/node.db.*DELETE is not read-only/);
    expect(() => local.prepare("PRAGMA query_only = ON").get()).toThrow(/always read-only/);
    expect(local.prepare("SELECT count(*) FROM t").pluck().get()).toBe(1);
  });

  it("the local database answers queries about plans, the schema and cluster settings like a reader", () => {
    make(path, 1).close();
    expect(local.prepare("EXPLAIN QUERY PLAN DELETE FROM t WHERE id = 1").all()).toHaveLength(1);
    expect(local.prepare("EXPLAIN INSERT INTO t VALUES (2, 2)").all().length).toBeGreaterThan(5);
    expect(local.prepare("PRAGMA table_info(t)").all()).toHaveLength(2);
    // SQLite does not classify this pragma as read-only.
    expect(local.prepare("PRAGMA journal_mode").pluck().get()).toMatch(/^(wal|delete)$/);
    // This is the connection's setting, not the cluster's.
    expect(local.prepare("PRAGMA foreign_keys").get()).toEqual({ foreign_keys: 0 });
    expect(local.prepare("SELECT count(*) FROM t").pluck().get()).toBe(1);
  });

  it("the local database throws the same error classes and codes as the client", () => {
    make(path, 1).close();
    const failure = (run: () => unknown): unknown => {
      try {
        return run();
      } catch (error) {
        const { name, code } = error as BalsaError;
        return `${name} ${code}`;
      }
    };
    const wrong = "BalsaError INVALID_ARGUMENT";
    expect(failure(() => local.prepare("SELEC").get())).toBe("SqlError SQLITE_ERROR");
    expect(failure(() => local.prepare("SELECT json('{')").get())).toBe("SqlError SQLITE_ERROR");
    const late = local.prepare("SELECT json(value) FROM json_each('[1, \"{\"]')").iterate();
    late.next();
    expect(failure(() => late.next())).toBe("SqlError SQLITE_ERROR");
    expect(failure(() => local.prepare("SELECT 1; SELECT 2").get())).toBe(wrong);
    expect(failure(() => local.prepare(" -- nothing").get())).toBe(wrong);
    expect(failure(() => local.prepare(5 as unknown as string))).toBe(wrong);
    const two = local.prepare("SELECT ?, ?");
    expect(failure(() => two.get(1))).toBe(wrong);
    expect(failure(() => two.all(1, Symbol("x") as unknown as number))).toBe(wrong);
    expect(failure(() => two.iterate(1, 2, 3))).toBe(wrong);
    expect(two.raw().get(1, 2)).toEqual([1, 2]);
  });

  it("the local database reports its log index, which does not change within a transaction", () => {
    const writer = make(path, 7);
    expect(local.index).toBe(7);
    const advance = () => writer.exec("UPDATE balsa_meta SET applied_index = applied_index + 1");
    advance();
    expect(local.index).toBe(8);
    const seen = local.transaction(() => {
      const first = local.index;
      advance();
      return [first, local.index];
    });
    expect(seen).toEqual([8, 8]);
    expect(local.index).toBe(9);
    writer.close();
  });

  it("no transaction begins or ends while an iterator is open", () => {
    const writer = make(path, 1);
    const all = local.prepare<{ n: number }>("SELECT n FROM t UNION ALL SELECT 100");
    const before = all.iterate();
    before.next();
    expect(codeOf(() => local.transaction(() => 1))).toBe("INVALID_ARGUMENT");
    before.return?.();
    expect(local.transaction(() => 1)).toBe(1);
    const inside: IterableIterator<unknown>[] = [];
    const begun = () =>
      local.transaction(() => {
        const rows = all.iterate();
        rows.next();
        inside.push(rows);
      });
    expect(codeOf(begun)).toBe("INVALID_ARGUMENT");
    writer.exec("UPDATE t SET n = 2");
    // The open iterator keeps its snapshot; new reads see the update.
    expect(all.all()).toEqual([{ n: 2 }, { n: 100 }]);
    expect(local.transaction(() => all.get())).toEqual({ n: 2 });
    expect([...(inside[0] ?? [])]).toEqual([{ n: 100 }]);
    writer.close();
  });

  it("a local transaction reads one snapshot, even if the file is replaced", () => {
    const writer = make(path, 1);
    const n = local.prepare("SELECT n FROM t").pluck();
    const seen = local.transaction(() => {
      const first = n.get();
      writer.exec("UPDATE t SET n = 2");
      writer.close();
      replaceFile();
      return [first, n.get(), local.transaction(() => n.get())];
    });
    expect(seen).toEqual([1, 1, 1]);
    file.refresh();
    expect(n.get()).toBe(9);
    expect(() =>
      local.transaction(() => {
        throw new Error("mine");
      }),
    ).toThrow("mine");
    expect(codeOf(() => local.transaction(async () => 1))).toBe("INVALID_ARGUMENT");
    expect(local.transaction(() => n.get())).toBe(9);
  });

  it("the local database switches to a replaced file, while an open iterator finishes on the old file", () => {
    make(path, 1).close();
    const all = local.prepare<{ n: number }>("SELECT n FROM t UNION ALL SELECT 100");
    const open = all.iterate();
    expect(open.next().value).toEqual({ n: 1 });
    expect(all.all()).toEqual([{ n: 1 }, { n: 100 }]);
    replaceFile();
    expect(all.all()).toEqual([{ n: 9 }, { n: 100 }]);
    expect(open.next().value).toEqual({ n: 100 });
    expect(open.next().done).toBe(true);
  });

  it("the local database explains why it is unavailable before the first start and after the node is closed", () => {
    expect(codeOf(() => local.prepare("SELECT 1").get())).toBe("UNAVAILABLE");
    inCatalog((catalog) => catalog.pragma("user_version = 1"));
    expect(codeOf(() => local.prepare("SELECT 1").get())).toBe("UNAVAILABLE");
    inCatalog((catalog) => catalog.exec("CREATE TABLE balsa_meta (applied_index)"));
    expect(codeOf(() => local.prepare("SELECT 1").get())).toBe("UNAVAILABLE");
    inCatalog((catalog) => catalog.exec("DROP TABLE balsa_meta"));
    make(path, 1).close();
    const statement = local.prepare("SELECT 1");
    file.close();
    expect(codeOf(() => statement.get())).toBe("CLOSED");
    expect(codeOf(() => local.prepare("SELECT 1").get())).toBe("CLOSED");
    expect(codeOf(() => local.transaction(() => 1))).toBe("CLOSED");
  });

  it("the local database loads the node's extensions", () => {
    const extensions = readExtensions([{ path: compileExtension(dir, "pure") }]);
    const writer = make(path, 4);
    loadExtensions(writer, extensions);
    writer.exec(
      "CREATE TABLE back (word COLLATE backwards); INSERT INTO back VALUES ('az'), ('za')",
    );
    writer.close();
    const extended = new LocalSnapshots(path, extensions);
    const reader = new LocalDatabase(extended);
    expect(reader.prepare("SELECT word FROM back ORDER BY word").pluck().all()).toEqual([
      "za",
      "az",
    ]);
    expect(codeOf(() => local.prepare("SELECT word FROM back ORDER BY word").all())).toBe(
      "SQLITE_ERROR_MISSING_COLLSEQ",
    );
    extended.close();
  });
});
