/**
 * The change count in a digest matches SQLite's total_changes(), even where Balsa computes the
 * count itself.
 */

import { crc32 } from "node:zlib";
import Sqlite, { type Database } from "better-sqlite3";
import { expect, test } from "vitest";
import { openWriterConnection } from "../../../../src/engine/writer/database/writer-connection.ts";
import { DeterministicFunctions } from "../../../../src/engine/writer/determinism/deterministic-functions.ts";
import { RequestExecutor } from "../../../../src/engine/writer/execution/request-executor.ts";
import { SpaceGuard } from "../../../../src/engine/writer/request/space-guard.ts";
import { DEFAULT_LIMITS, NO_SPACE_LIMIT } from "../../../../src/model/limits.ts";
import { DEFAULT_SETTINGS } from "../../../../src/model/settings.ts";
import { decodeBatch, encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { writeSeed } from "../../../support/runner/random.ts";

const TABLES = "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE, v)";
const NO_ROWIDS = "CREATE TABLE w (k PRIMARY KEY, v) WITHOUT ROWID";
const SET_NULL = "CREATE TABLE c (p REFERENCES a(id) ON DELETE SET NULL)";
const TRIGGER =
  "CREATE TRIGGER t AFTER INSERT ON a BEGIN UPDATE a SET v = 1 WHERE id <> NEW.id; END";
const FTS = "CREATE VIRTUAL TABLE f USING fts5(text)";
const FILLED = "INSERT INTO a(k, v) VALUES (1, 1), (2, 2), (3, 3)";

function digestOf(result: Uint8Array, changes: bigint, statements: number): number {
  const tail = Buffer.alloc(16);
  tail.writeBigInt64LE(changes, 0);
  tail.writeUInt32LE(statements, 8);
  return crc32(tail, crc32(result));
}

function totalOf(database: Database): bigint {
  return database.prepare<unknown[], bigint>("SELECT total_changes()").pluck(true).get() ?? 0n;
}

test.each([
  ["rows are inserted", [TABLES], [FILLED]],
  ["a row is replaced", [TABLES, FILLED], ["REPLACE INTO a(k, v) VALUES (1, 9)"]],
  [
    "one row replaces two conflicting rows",
    [TABLES, FILLED],
    ["INSERT OR REPLACE INTO a VALUES (2, 3, 0)"],
  ],
  ["a conflict is ignored", [TABLES, FILLED], ["INSERT OR IGNORE INTO a(k) VALUES (1)"]],
  [
    "an upsert updates a row",
    [TABLES, FILLED],
    ["INSERT INTO a(k) VALUES (1) ON CONFLICT DO UPDATE SET v = 5"],
  ],
  [
    "one update matches rows and the next does not",
    [TABLES, FILLED],
    ["UPDATE a SET v = v + 1", "UPDATE a SET v = 1 WHERE k = 99"],
  ],
  ["all rows are deleted", [TABLES, FILLED], ["DELETE FROM a", "DELETE FROM a"]],
  [
    "rows have no rowid",
    [NO_ROWIDS],
    ["INSERT INTO w VALUES (1, 1)", "UPDATE w SET k = 2", "DELETE FROM w"],
  ],
  [
    "a foreign key sets NULL",
    [TABLES, SET_NULL, FILLED, "INSERT INTO c VALUES (1), (1), (2)"],
    ["DELETE FROM a"],
  ],
  ["a trigger changes additional rows", [TABLES, TRIGGER], [FILLED]],
  ["text is added to an FTS5 table", [FTS], ["INSERT INTO f VALUES ('one two')"]],
  [
    "rows are returned",
    [TABLES],
    ["INSERT INTO a(k) VALUES (1) RETURNING id", FILLED.replace("1, 1", "7, 7")],
  ],
  ["the statement only reads", [TABLES, FILLED], ["SELECT * FROM a"]],
])("the digest records the same number of changes as SQLite when %s", (_name, schema, requests) => {
  const database = openWriterConnection(":memory:");
  database.pragma("foreign_keys = ON");
  for (const sql of schema) database.exec(sql);
  const reference = new Sqlite().defaultSafeIntegers().exec(`${schema.join(";")}; BEGIN`);
  const functions = new DeterministicFunctions(database);
  const executor = new RequestExecutor(database, {
    withCommitted: (use) => use(database),
    space: new SpaceGuard(database, {
      path: ":memory:",
      mainPath: ":memory:",
      minFreeBytes: 0,
      limit: () => NO_SPACE_LIMIT,
    }),
    functions,
    flush: () => {},
    preparedStatements: 10,
    undeclared: null,
    mayFollow: () => true,
    settings: { current: DEFAULT_SETTINGS, areKeysSuspended: false, epoch: 0 },
  });
  database.exec("BEGIN");
  for (const sql of requests) {
    functions.beginRequest(1, writeSeed(2));
    const bytes = encodeBatch([{ sql }]);
    const bounds = { limits: DEFAULT_LIMITS, resultBytesMax: 1_000_000 };
    const outcome = executor.run(decodeBatch(bytes), bytes.length, bounds);
    if (outcome.kind !== "done") throw new Error(JSON.stringify(outcome));
    const before = totalOf(reference);
    const changes = totalOf(reference.exec(sql)) - before;
    expect(outcome.digest).toBe(digestOf(outcome.result, changes, 1));
  }
  database.close();
  reference.close();
});
