/** Tests which SQLite files can be imported. */

import { createHash } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { afterEach, beforeEach, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import {
  checkSeed,
  copySeed,
  finishSeed,
} from "../../../../src/engine/shared/copies/import-database.ts";
import { openWriterConnection } from "../../../../src/engine/writer/database/writer-connection.ts";
import { RICH_ROWS, RICH_SCHEMA } from "../../../support/data/rich-database.ts";
import { TestLeader } from "../../support/engine-harness.ts";

let home = "";
let file = "";
let copy = "";

beforeEach(() => {
  home = mkdtempSync(join(tmpdir(), "balsa-seed-"));
  file = join(home, "file.db");
  copy = join(home, "copy.db");
});

afterEach(() => rmSync(home, { recursive: true, force: true }));

function make(...statements: readonly string[]): void {
  const database = new Database(file);
  database.pragma("synchronous = OFF");
  for (const sql of statements) database.exec(sql);
  database.close();
}

function take(): Promise<string> {
  return copySeed(file, [copy], () => {}, new AbortController().signal);
}

async function checkSource(): Promise<void> {
  await take();
  checkSeed(file, copy);
}

test.each(["UTF-8", "UTF-16be"])(
  "an imported %s file is copied exactly and becomes the node's database",
  async (encoding) => {
    make(
      `PRAGMA encoding = '${encoding}'`,
      "PRAGMA page_size = 8192",
      RICH_SCHEMA,
      RICH_ROWS,
      "CREATE TABLE dated (at, day AS (date(at))); CREATE INDEX by_second ON dated (unixepoch(at))",
      "INSERT INTO dated VALUES ('2024-02-29 10:00:00')",
      "ANALYZE",
    );
    const digest = await take();
    expect(readFileSync(copy).equals(readFileSync(file))).toBe(true);
    expect(createHash("sha256").update(readFileSync(file)).digest("hex")).toBe(digest);
    checkSeed(file, copy);
    finishSeed(copy, { index: 1, term: 1 });
    const writer = openWriterConnection(copy);
    const at = writer.prepare("SELECT applied_index, applied_term FROM balsa_meta").raw().get();
    writer.close();
    expect(at).toEqual([1n, 1n]);
    expect(readFileContent(copy)).toEqual(readFileContent(file));
  },
);

test("a file with a WAL or a journal is not imported", async () => {
  make("CREATE TABLE t (a)");
  for (const suffix of ["-wal", "-journal"]) {
    writeFileSync(file + suffix, "something");
    await expect(take()).rejects.toThrow(new RegExp(`file.db${suffix} exists`));
    rmSync(file + suffix);
    rmSync(copy, { force: true });
  }
  writeFileSync(`${file}-wal`, "");
  await take();
});

test("a link to a file with a WAL is not imported", async () => {
  make("CREATE TABLE t (a)");
  writeFileSync(`${file}-wal`, "something");
  symlinkSync(file, join(home, "link.db"));
  file = join(home, "link.db");
  await expect(take()).rejects.toThrow("file.db-wal exists");
});

test("importing a node's own database fails with a message that suggests balsa export --dir", async () => {
  writeFileSync(join(home, "node.lock"), "");
  file = join(home, "main.db");
  make("CREATE TABLE t (a)");
  // Simulate the WAL that a crash leaves behind.
  writeFileSync(`${file}-wal`, "something");
  const message = `the database of a node, which no other program may open: make a copy with balsa export --dir ${home} `;
  await expect(take()).rejects.toThrow(message);
});

test("a file that changes during the copy is not imported", async () => {
  make("CREATE TABLE t (a)");
  const meddle = () => {
    const database = new Database(file);
    database.exec("INSERT INTO t VALUES (zeroblob(100000))");
    database.close();
  };
  const copying = copySeed(file, [copy], meddle, new AbortController().signal);
  await expect(copying).rejects.toThrow(/changed during the copy/);
});

test.each([
  ["CREATE TABLE balsa_mine (a)", /balsa_mine: names that begin with balsa_/],
  ["CREATE TABLE t (a); CREATE VIEW v AS SELECT * FROM dbstat", /v: dbstat is not allowed/],
  [
    "CREATE VIRTUAL TABLE f USING fts5 (x); CREATE VIRTUAL TABLE g USING fts5 (block, content='f_data')",
    /g would read the table in which FTS5 keeps/,
  ],
  [
    "CREATE TABLE t (a); CREATE TRIGGER r AFTER UPDATE OF a ON t BEGIN SELECT missing(1); END",
    /t cannot be used: no such function: missing/,
  ],
  ["CREATE TABLE t (a); CREATE INDEX i ON t (json_quote(a))", /index i depends on json_quote/],
  [
    "CREATE VIRTUAL TABLE f USING fts5(x, detail=none); INSERT INTO f(f, rank) VALUES ('secure-delete', 1)",
    /index of f .* set secure-delete to 0/,
  ],
  [
    "CREATE TABLE t (a); INSERT INTO t(rowid) VALUES (9223372036854775807)",
    /t has a row with the largest rowid/,
  ],
])(
  "a file that contains %s is rejected with an error that names the object",
  async (sql, message) => {
    make(sql);
    await expect(checkSource()).rejects.toThrow(message);
  },
);

test.each([
  ["v", "CREATE VIEW v AS SELECT a FROM t WHERE b = 'text'"],
  ["i", "CREATE INDEX i ON t (a) WHERE b <> 'text'"],
  ["i", "CREATE INDEX i ON t (a || 'text')"],
  ["c", "CREATE TABLE c (a CHECK (a <> 'text'))"],
  ["c", "CREATE TABLE c (a, b AS (a || 'text'))"],
  ["t", "CREATE TRIGGER r AFTER DELETE ON t WHEN old.a = 'text' BEGIN SELECT 1; END"],
  [
    "v",
    "CREATE VIEW v AS SELECT a FROM t; CREATE TRIGGER r INSTEAD OF UPDATE ON v BEGIN DELETE FROM t WHERE a = 'text'; END",
  ],
])(
  "a file with a double-quoted string that SQLite cannot requote is not imported, and the error names %s (%s)",
  async (name, sql) => {
    make("CREATE TABLE t (a, b); CREATE VIEW gone AS SELECT a FROM gone_table", sql);
    expect(await checkSource()).toBeUndefined();
    rmSync(copy);
    const database = new Database(file);
    database.unsafeMode(true);
    database.pragma("writable_schema = ON");
    database.exec(`UPDATE sqlite_schema SET sql = replace(sql, '''text''', '"text"')`);
    database.close();
    await expect(checkSource()).rejects.toThrow(`${name} cannot be used: no such column: "text"`);
  },
);

test("a statement that is hidden in a file's schema is refused without being run", async () => {
  make("CREATE TABLE t (a)");
  const planted = join(home, "planted.db");
  const database = new Database(file).unsafeMode(true);
  database.pragma("writable_schema = ON");
  const hidden = `; ATTACH '${planted}' AS p; CREATE TABLE p.x (a)`;
  database.prepare("UPDATE sqlite_schema SET sql = sql || ?").run(hidden);
  database.close();
  const outcome = await checkSource().catch(String);
  expect(existsSync(planted)).toBe(false);
  // Since version 3.54, SQLite itself rejects such a schema.
  expect(outcome).toMatch(/t: ATTACH is not allowed|malformed database schema \(t\)/);
});

test("a corrupt file is not imported", async () => {
  make("CREATE TABLE t (a)", "CREATE INDEX i ON t (a)", "INSERT INTO t VALUES ('findable')");
  const bytes = readFileSync(file);
  bytes.write("lindable", bytes.indexOf("findable"));
  writeFileSync(file, bytes);
  await expect(checkSource()).rejects.toThrow(/cannot be imported: it is damaged/);
});

test("an empty file, a text file and a missing file are not imported", async () => {
  await expect(take()).rejects.toThrow(/there is no such file/);
  writeFileSync(file, "");
  await expect(take()).rejects.toThrow(/it is empty/);
  rmSync(copy, { force: true });
  writeFileSync(file, "a,b,c\n".repeat(100));
  await expect(take()).rejects.toThrow(/not an SQLite database/);
});

test.each([
  [
    "a trigger whose table was dropped",
    `CREATE TABLE audit (x); CREATE TABLE item (a);
     CREATE TRIGGER t AFTER DELETE ON item BEGIN INSERT INTO audit VALUES (old.a); END; DROP TABLE audit`,
  ],
  [
    "a foreign key whose parent was dropped",
    "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p(id)); DROP TABLE p",
  ],
])("a backup with %s can be imported", (_what, schema) => {
  const leader = new TestLeader();
  leader.exec(schema);
  leader.commit();
  leader.core.close();
  makePlain(leader.path);
  expect(() => checkSeed(leader.path, leader.path)).not.toThrow();
});
