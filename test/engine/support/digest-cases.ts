/**
 * Databases with the content digests that 0.3.0 computes for them. Never update a digest: nodes
 * compare them during an upgrade, and archives store them.
 *
 * This uses no test runner, so that a process with sanitizers can run the cases too.
 */

import { createHash } from "node:crypto";
import Database from "better-sqlite3";

type Digest = (database: Database.Database) => string;

const SQLITE_MINOR = Number(
  new Database(":memory:")
    .prepare<[], string>("SELECT sqlite_version()")
    .pluck()
    .get()
    ?.split(".")[1],
);
const ENCODINGS = ["UTF-8", "UTF-16le", "UTF-16be"];
const LARGE = 16 * 1024 * 1024;
const REPLACEMENT = "char(65533)";
const letters = (count: number) => `replace(hex(zeroblob(${count / 8})), '00', 'abcdefgh')`;
const series = (count: number) =>
  `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${count})`;
const columns = (count: number) => Array.from({ length: count }, (_, at) => `c${at}`).join();

/** Tables with the columns `a` and `b`, and every kind of key. */
const TABLES = [
  "(a, b)",
  "(id INTEGER PRIMARY KEY, a REAL, b TEXT, v AS (id + 1), s AS (typeof(a)) STORED)",
  `(rowid, a NUMERIC, b BLOB, "it's ""odd""" DEFAULT 2.0)`,
  "(rowid, _rowid_, oid, a, b)",
  "(rowid, _rowid_, oid INTEGER PRIMARY KEY, a, b)",
  "(rowid, _rowid_, oid, a INTEGER PRIMARY KEY DESC, b)",
  "(a PRIMARY KEY, b UNIQUE) WITHOUT ROWID",
  "(a TEXT COLLATE NOCASE, b, PRIMARY KEY (a DESC, b DESC)) WITHOUT ROWID",
  "(a REAL, b COLLATE RTRIM, PRIMARY KEY (b, a DESC)) WITHOUT ROWID",
];

const VALUES = [
  ...["NULL", "0", "-1", "1", "1.0", "-0.0", "0.1", "9e999", "5e-324", "9007199254740993"],
  ...["-9223372036854775808", "''", "x''", "x'00ff'", "'1'", "'A '", "'a'", "'é語😀'"],
  ...["char(97, 0, 98)", "char(65279, 97)", "char(65535)", "'a large value: '", "'a large value:'"],
  ...[letters(70_000), "zeroblob(70000)"],
];
/** Bytes at the boundaries of valid UTF-8 and UTF-16. */
const BYTES = "00 41 7f 80 8f 90 9f a0 bd bf c1 c2 d8 dc df e0 ed ef f0 f4 f5 fd ff".split(" ");

/** Returns SQL that creates and fills tables, which depends only on the seed. */
export function randomScript(seed: number): string {
  let calls = 0;
  const below = (end: number) =>
    createHash("sha256").update(`${seed} ${calls++}`).digest().readUInt32LE() % end;
  const pick = (list: readonly string[]) => list[below(list.length)];
  const bytes = () => Array.from({ length: 2 * below(6) }, () => pick(BYTES)).join("");
  const text = () => (below(4) === 0 ? REPLACEMENT : `CAST(x'${bytes()}' AS TEXT)`);
  const value = () => (below(12) === 0 ? text() : pick(VALUES));
  const rows = (row: () => string) => Array.from({ length: 1 + below(20) }, row).join();
  const tables = TABLES.map(
    (table, at) => `CREATE TABLE "t ""${at}" ${table};
      INSERT OR IGNORE INTO "t ""${at}" (a, b) VALUES ${rows(() => `(${value()}, ${value()})`)};`,
  );
  return `${tables.join("")}
    CREATE VIRTUAL TABLE f USING fts5(a, tokenize = ascii, detail = ${pick(["full", "column", "none"])});
    INSERT INTO f VALUES ${rows(() => `(${text()})`)};
    CREATE VIRTUAL TABLE r USING rtree(id, low, high, +a, +b);
    INSERT OR IGNORE INTO r VALUES ${rows(() => `(${below(99)}, -0.1, 7, ${text()}, ${value()})`)};
    PRAGMA user_version = ${below(9) - 4}`;
}

const inEveryTable = (rows: string) =>
  TABLES.map(
    (table, at) => `CREATE TABLE t${at} ${table}; INSERT INTO t${at} (a, b) VALUES ${rows};`,
  ).join("");

/** Each digest covers all scripts in all encodings. */
export const DIGEST_CASES: { readonly [title: string]: [digest: string, ...scripts: string[]] } = {
  "random values under every kind of key": [
    // Since SQLite 3.54, these scripts store other text in UTF-16. A given file has one digest.
    SQLITE_MINOR < 54 ? "71129c139fcf7c2c" : "b8bf53db3043897a",
    ...Array.from({ length: 20 }, (_, seed) => randomScript(seed)),
  ],
  "many batches of rows before and after U+FFFD": [
    "519092c442b11072",
    `${inEveryTable(`(3000.5, ${REPLACEMENT})`)} ${TABLES.map(
      (_, at) => `${series(6_000)} INSERT INTO t${at} (a, b) SELECT i, 'é' || i FROM n;`,
    ).join("")}`,
  ],
  "values around the size from which they are large": [
    "80e0277bd220b909",
    `CREATE TABLE t (a); INSERT INTO t VALUES (1), (zeroblob(${LARGE})), (zeroblob(${LARGE + 1})), (2)`,
    `CREATE TABLE t (a); INSERT INTO t VALUES (1), (${letters(LARGE / 2 + 8)}), (2)`,
  ],
  "large values before and after U+FFFD": [
    "a6ac76276891e97d",
    `CREATE TABLE t (k TEXT PRIMARY KEY, a, b) WITHOUT ROWID; INSERT INTO t VALUES ('a', 1, 1),
      ('b', zeroblob(${LARGE * 1.5}), ${letters(LARGE + 8)}), ('c', ${REPLACEMENT}, zeroblob(${LARGE + 1}))`,
  ],
  "large values that no key finds": [
    "53bd6073c57a1257",
    `CREATE TABLE t (rowid, _rowid_, oid); INSERT INTO t VALUES (1, 1, 1), (2, 2, zeroblob(${LARGE + 1}))`,
    `CREATE TABLE t (k PRIMARY KEY, a) WITHOUT ROWID; INSERT INTO t VALUES ('z', 1),
      ('a large value: blob ${LARGE + 1}', 2), (zeroblob(${LARGE + 1}), 3), (x'01', ${REPLACEMENT})`,
  ],
  "the default values of added columns": [
    "bcea26c67db7192a",
    `CREATE TABLE t (a); INSERT INTO t VALUES (1); ALTER TABLE t ADD b REAL DEFAULT 1;
     ALTER TABLE t ADD c DEFAULT '${"x".repeat(LARGE / 2 + 1)}'`,
  ],
  "the widest tables": [
    "4f7bc7070f12e144",
    ...[`(${columns(2_000)})`, `(${columns(2_000)}, PRIMARY KEY (c1)) WITHOUT ROWID`].map(
      (table) => `CREATE TABLE t ${table}; INSERT INTO t (c1, c999, c1999) VALUES
        (1, 'é', 'a large value: '), (2, x'00', ${REPLACEMENT}), (3, 0.5, 'z')`,
    ),
  ],
  "other modules, and a schema with unusual text": [
    "6dedbca6954a9979",
    `CREATE VIRTUAL TABLE f USING fts4(a); INSERT INTO f VALUES ('one two');
     CREATE VIRTUAL TABLE g USING geopoly(a); INSERT INTO g VALUES ('[[0,0],[1,0],[1,1],[0,0]]', 'é');
     CREATE VIRTUAL TABLE r USING rtree_i32(rowid, _rowid_, oid); INSERT INTO r VALUES (2, 1, 2), (1, 3, 4);
     CREATE TABLE "\uFFFD\n😀" ("" DEFAULT '\uFFFD'); INSERT INTO "\uFFFD\n😀" DEFAULT VALUES`,
  ],
  "virtual tables that fail at the start or after some rows": [
    "902eb780123dac99",
    `CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('a');
     UPDATE f_config SET v = 99 WHERE k = 'version'`,
    `CREATE VIRTUAL TABLE f USING fts5(a); ${series(5_000)} INSERT INTO f SELECT 'w' || i FROM n;
     DELETE FROM f_data WHERE id = (SELECT max(id) - 1 FROM f_data)`,
    "CREATE VIRTUAL TABLE r USING rtree(id, a, b); INSERT INTO r VALUES (1, 2, 3); DELETE FROM r_node",
  ],
};

/** Runs each script in a new database of each encoding, and combines the digests. */
export function digestOfScripts(scripts: readonly string[], digest: Digest): string {
  const hash = createHash("sha256");
  for (const script of scripts) {
    for (const encoding of ENCODINGS) {
      const database = new Database(":memory:").unsafeMode(true);
      hash.update(digest(database.exec(`PRAGMA encoding = '${encoding}'; ${script}`)));
      database.close();
    }
  }
  return hash.digest("hex").slice(0, 16);
}
