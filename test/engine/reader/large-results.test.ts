/** Tests the paths that a reader takes once it has seen that a query returns many rows. */

import Database from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { ReadExecutor } from "../../../src/engine/reader/read-executor.ts";
import { prepareQuery } from "../../../src/engine/reader/read-snapshot.ts";
import { RowCallback } from "../../../src/engine/reader/row-callback.ts";
import { StatementCache } from "../../../src/engine/shared/statement/prepared-statement.ts";
import { DEFAULT_LIMITS } from "../../../src/model/limits.ts";
import type { BindValue } from "../../../src/model/value.ts";
import { decodeRowChunk } from "../../../src/wire/result-codec.ts";
import { encodeStatement, type WantedRows } from "../../../src/wire/statement-codec.ts";
import { openReader, readAll, TestLeader } from "../support/engine-harness.ts";

const ODD_VALUES = `NULL, 9223372036854775807, -9223372036854775808, -1, 4294967296, 2.0, -0.0, 9e999, -9e999, '', 'é😀',
  'a' || char(0) || 'b', CAST(x'ff80eda080' AS TEXT), x'', x'00ff', zeroblob(300)`;

function filledLeader(): TestLeader {
  const leader = new TestLeader();
  leader.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, k INT, r REAL, s TEXT COLLATE NOCASE);
    INSERT INTO t WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 100)
      SELECT i, i * 37 % 11, i / 2.0, char(65 + i * 7 % 26 + i % 2 * 32) FROM n;
    CREATE INDEX by_k ON t (k);
    CREATE TABLE u (r INT, g REAL AS (r * 2)); INSERT INTO u VALUES (777);
    CREATE TABLE p (r REAL, s, z); INSERT INTO p SELECT 2, id, k FROM t;
    CREATE INDEX partial ON p (s, z) WHERE r = 2;
    CREATE VIEW mixed AS SELECT r FROM t UNION ALL SELECT id FROM t`);
  leader.commit();
  return leader;
}

function chunksOf(
  reader: ReadExecutor,
  sql: string,
  args: BindValue[] = [],
  wanted: WantedRows = "all",
): Buffer[] {
  reader.hold();
  let chunk = reader.start(encodeStatement({ sql, args }, DEFAULT_LIMITS, wanted));
  const chunks = [chunk.bytes];
  while (!chunk.done) {
    chunk = reader.next();
    chunks.push(chunk.bytes);
  }
  return chunks;
}

const WITH_CALLBACK = [
  `SELECT ${ODD_VALUES} FROM t`,
  "SELECT id, k, s FROM t WHERE id % 7 > 0 AND NOT EXISTS (SELECT 1 FROM u WHERE u.r = t.id) -- comment",
  "SELECT id, r * 2 FROM t ORDER BY id DESC;",
  "SELECT k FROM t UNION ALL SELECT '1' UNION ALL SELECT 2.0",
  "SELECT s FROM t UNION ALL SELECT id FROM t",
  "SELECT value FROM t, json_each('[1, 2.0]')",
  "SELECT id, s FROM t ORDER BY s, r DESC",
  "SELECT id FROM t WHERE k > 0 ORDER BY s DESC LIMIT 70 OFFSET 3",
  "SELECT a.id, b.id, b.s AS __proto__ FROM t a LEFT JOIN t b ON b.k = a.id",
  "SELECT DISTINCT k, s FROM t",
  "WITH x AS (SELECT id, sum(r), json_array(k) FROM t GROUP BY id) SELECT * FROM x ORDER BY 2 DESC",
];
const WITHOUT_CALLBACK = [
  "SELECT * FROM t",
  "SELECT CAST(k AS REAL) FROM t",
  "SELECT r FROM t UNION ALL SELECT 1",
  "SELECT * FROM mixed",
  "SELECT g FROM t, u ORDER BY s",
  "SELECT id FROM t WHERE (SELECT r FROM u LIMIT 1) > id + 690 OR id % 2",
  `SELECT ${"1, ".repeat(1000)} id FROM t`,
];

/** Whether these columns have REAL affinity is up to SQLite. */
const MIXED_AFFINITY = [
  "SELECT (SELECT 1 UNION ALL SELECT r FROM t) FROM t",
  "SELECT r FROM t FULL JOIN u USING (r)",
  "SELECT column1 FROM t, (VALUES (CAST(1 AS REAL)), (2))",
  "SELECT 1 UNION ALL SELECT r FROM t",
  "SELECT k FROM t UNION SELECT r FROM t ORDER BY 1 DESC",
];

test("a repeated query returns the same bytes as its first execution", () => {
  const reader = openReader(filledLeader().path, 200);
  for (const sql of [...WITH_CALLBACK, ...WITHOUT_CALLBACK, ...MIXED_AFFINITY]) {
    const run = () => Buffer.concat(chunksOf(reader, sql)).toString("hex");
    const first = run();
    expect(run(), sql).toBe(first);
  }
});

test("a REAL column keeps its type when a parameter selects a partial index", () => {
  const reader = openReader(filledLeader().path);
  const run = () =>
    Buffer.concat(chunksOf(reader, "SELECT r, z FROM p WHERE r = ? ORDER BY z", [2]));
  const first = run();
  expect(run()).toStrictEqual(first);
});

test("a row that fails affects neither the first row nor the earlier chunks of a stream", () => {
  const reader = openReader(filledLeader().path, 200);
  const sql = "SELECT abs(-9223372036854775807 - (id = ?)) FROM t ORDER BY id LIMIT 40";
  chunksOf(reader, sql, [0]);
  const chunks = chunksOf(reader, sql, [2], "first");
  expect(chunks.map((chunk) => decodeRowChunk(chunk, "auto").rows.length)).toStrictEqual([1]);
  expect(reader.start(encodeStatement({ sql, args: [20] })).done).toBe(false);
  expect(() => reader.next()).toThrow("integer overflow");
});

test("ordinary queries use the row callback, and queries that it could change do not", () => {
  const database = new Database(filledLeader().path, { readonly: true });
  onTestFinished(() => void database.close());
  const cache = new StatementCache(database, "read");
  const callback = new RowCallback(database, () => false);
  const uses = (sql: string) =>
    callback.statementFor(prepareQuery(cache, sql, DEFAULT_LIMITS)) !== null;
  expect([...WITH_CALLBACK, ...WITHOUT_CALLBACK].filter(uses)).toStrictEqual(WITH_CALLBACK);
});

test("a result that fit in a few chunks is sent as one chunk the next time", () => {
  const reader = openReader(filledLeader().path, 1000);
  expect(chunksOf(reader, "SELECT * FROM t").length).toBeGreaterThan(1);
  expect(chunksOf(reader, "SELECT * FROM t")).toHaveLength(1);
});

test("chunks stay bounded when a query that returned small values returns large ones", () => {
  const limits = { ...DEFAULT_LIMITS, resultBytes: 10_000 };
  const reader = new ReadExecutor({ path: filledLeader().path, chunkBytes: 1000, limits });
  onTestFinished(() => reader.close());
  const sql = "SELECT zeroblob(?) FROM t LIMIT 80";
  chunksOf(reader, sql, [1]);
  const chunks = chunksOf(reader, sql, [1500]);
  const rows = chunks.map((chunk) => decodeRowChunk(chunk, "auto").rows.length);
  expect(rows).toStrictEqual([3, ...Array(77).fill(1), 0]);
  expect(() => chunksOf(reader, sql, [20_000])).toThrow(/a single row exceeds/);
});

test("a repeated query can fail or be stopped partway through", () => {
  const leader = filledLeader();
  const reader = openReader(leader.path, 100);
  const sql = "SELECT abs(-9223372036854775807 - (id = ?)) FROM t";
  const whole = Buffer.concat(chunksOf(reader, sql, [0]));
  expect(() => chunksOf(reader, sql, [90])).toThrow("integer overflow");
  expect(reader.start(encodeStatement({ sql, args: [0] })).done).toBe(false);
  reader.stop();
  expect(Buffer.concat(chunksOf(reader, sql, [0]))).toStrictEqual(whole);
  reader.release();
  expect(leader.core.checkpoint()).toMatchObject({ complete: true });
});

test("a client cannot call the row callback", () => {
  const reader = openReader(filledLeader().path);
  for (const sql of [
    "SELECT balsa_row(1)",
    'VALUES ("BALSA_ROW" /**/ (1))',
    "EXPLAIN SELECT [balsa_row]()",
  ])
    expect(() => readAll(reader, sql), sql).toThrow("reserved");
});
