import { expect, test } from "vitest";
import { BalsaError, SqlError } from "../../../../src/model/errors.ts";
import {
  addressAttributes,
  describeError,
  summaryOf,
} from "../../../../src/toolkit/adapters/opentelemetry/attributes.ts";

test.each([
  ["SELECT a, b FROM t WHERE a IS DISTINCT FROM b ORDER BY a, b", "SELECT t"],
  ['select * from main.a x, "b c" join d on x.n in (?, n), e', 'select main.a "b c" d e'],
  ["SELECT replace(a, ?, ?) FROM (SELECT a, b FROM t)", "SELECT SELECT t"],
  ["INSERT OR REPLACE INTO t (a, b) SELECT a, b FROM u", "INSERT t SELECT u"],
  ["INSERT INTO t VALUES (?) ON CONFLICT DO UPDATE SET a = ?, b = ?", "INSERT t UPDATE"],
  ["UPDATE OR IGNORE t SET a = ?; DELETE FROM u", "UPDATE t DELETE u"],
  ["WITH c AS (SELECT ?) SELECT * FROM c", "SELECT SELECT c"],
  ["CREATE TABLE IF NOT EXISTS t (a REFERENCES u ON UPDATE CASCADE)", "CREATE TABLE t"],
  ["PRAGMA user_version", "PRAGMA"],
  [")) , FROM", ""],
])("the summary of %s is %s", (sql, summary) => expect(summaryOf(sql)).toBe(summary));

test("a long summary is truncated at a word boundary", () => {
  expect(summaryOf("SELECT * FROM city;".repeat(99))).toMatch(/^.{240,249}(?<=city|SELECT)$/);
});

test("brackets are stripped from an IPv6 server address", () => {
  expect(addressAttributes("[::1]:4001")).toEqual({ "server.address": "::1", "server.port": 4001 });
});

test.each([
  new SqlError("SQLITE_ERROR", `near "'secret'": syntax error`),
  new SqlError(
    "SQLITE_ERROR",
    'no such column: "secret" - should this be a string literal in single-quotes?',
  ),
  new SqlError("SQLITE_ERROR", "no such column: secret"),
  new SqlError("SQLITE_CONSTRAINT_TRIGGER", "UNIQUE constraint failed: secret"),
  new SqlError("SQLITE_CONSTRAINT_UNIQUE", "values ('secret') - UNIQUE constraint failed: t.a"),
  Object.assign(new Error("a"), { stack: "Error: a\n    at run\nCaused by: secret" }),
  new BalsaError("NO_SUCH_BLOB", 'there is no blob "secret"'),
  new Error("a\n    at secret"),
  Object.assign(new Error("secret"), { message: "changed" }),
  "secret",
])("the description of %s contains no application data", (error) => {
  expect(JSON.stringify(describeError(error, false))).not.toContain("secret");
});
