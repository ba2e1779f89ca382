/**
 * Tests that a log entry is small enough for every follower, and has only what affects its write.
 */

import { expect, test } from "vitest";
import { CATALOG } from "../../../../src/model/databases.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { activation, encodeCatalogChange } from "../../../../src/wire/catalog-codec.ts";
import { BATCH, STATEMENT, VALUE } from "../../../../src/wire/generated/tags.ts";
import { MessageWriter } from "../../../../src/wire/message-writer.ts";
import { encodeBatch, withConnection } from "../../../../src/wire/statement-codec.ts";
import {
  expectSameOnFollowers,
  failureOf,
  leaderWithSchema,
  NEW_CONNECTION,
  resultsOf,
} from "../../support/engine-harness.ts";
import { contentsOf, leaderWith, on } from "../../support/named-harness.ts";

const PADDING = "x".repeat(50_000);
const INSERT = "INSERT INTO t VALUES (?)";

function entryBytes(outcome: ExecuteOutcome): number {
  if (outcome.kind !== "proposal") throw new Error(JSON.stringify(outcome));
  return outcome.payload.length;
}

test("a write whose entry would be too large fails, and its session continues", () => {
  const leader = leaderWith("a");
  leader.script(`CREATE TABLE c (a CONSTRAINT ${PADDING} CHECK (a > 0))`, on("a"));
  const session = leader.openSession(undefined, 0, on("a"));
  const write = (sequence: number, failures: number) => {
    const failing = Array(failures).fill({ sql: "INSERT INTO c VALUES (0)" });
    const batch = encodeBatch(
      [{ sql: INSERT, args: [sequence] }, ...failing],
      undefined,
      "continue",
    );
    return leader.execute(batch, on("a", { session, sequence }));
  };
  expect(entryBytes(write(1, 1))).toBeLessThan(5_000);
  expect(write(2, 2_100)).toMatchObject({
    kind: "broken",
    scope: "database",
    failure: { code: "LIMIT_EXCEEDED", outcome: "not-applied", facts: { limit: "entryBytes" } },
  });
  expect(leader.run("SELECT n FROM t", [], on("a")).rows).toEqual([{ n: 1 }]);
  expect(resultsOf(write(2, 0))).toMatchObject([{ changes: 1 }]);
  leader.commit();
  expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
});

/** Encodes an insert whose only value has two fields, of which the last counts. */
function withRepeatedValue(): Buffer {
  const writer = new MessageWriter().start().uint32(BATCH.statements).fork();
  writer.uint32(STATEMENT.sql).string(INSERT).uint32(STATEMENT.args).fork();
  writer.uint32(VALUE.text).string(PADDING).uint32(VALUE.text).string("é");
  return writer.ldelim().ldelim().finish();
}

const PLAIN = encodeBatch([{ sql: INSERT, args: ["é"] }]);
const PADDED = {
  "an unknown field": Buffer.concat([
    PLAIN,
    new MessageWriter().start().uint32(802).string(PADDING).finish(),
  ]),
  "a repeated field": withRepeatedValue(),
  "an unused name": withConnection(
    encodeBatch([
      { sql: "INSERT INTO t VALUES (char(:a + changes()))", args: { a: 230, b: PADDING } },
    ]),
    "batch",
    { ...NEW_CONNECTION, changes: 3 },
  ),
  "a skipped position": encodeBatch([
    { sql: "INSERT INTO t VALUES (?2 || ?)", args: [PADDING, "é", ""] },
  ]),
  "the value of an ignored pragma": Buffer.concat([
    PLAIN,
    encodeBatch([{ sql: "PRAGMA optimize", args: [PADDING] }]),
  ]),
};

test.each(Object.entries(PADDED))("%s is not logged, alone or in a transaction", (_what, batch) => {
  const leader = leaderWithSchema("CREATE TABLE t (a)");
  // This makes the statement eligible for the fast path.
  leader.execute(PLAIN);
  expect(entryBytes(leader.execute(batch))).toBeLessThan(300);
  leader.transact("begin");
  leader.transact({ kind: "run", batch });
  expect(entryBytes(leader.transact("commit"))).toBeLessThan(300);
  expect(leader.all("SELECT a FROM t")).toEqual(Array(3).fill({ a: "é" }));
  expectSameOnFollowers(leader);
});

test("a statement that fails in a batch that continues is not logged", () => {
  const leader = leaderWithSchema("CREATE TABLE t (a CHECK (length(a) < 30))");
  const values = [PADDING, 2n ** 62n, 0.5, null, Buffer.of(1)];
  const statements = values.map((value) => ({ sql: INSERT, args: [value] }));
  expect(entryBytes(leader.execute(encodeBatch(statements, undefined, "continue")))).toBeLessThan(
    400,
  );
  expectSameOnFollowers(leader);
});

test("an activation without a move is not logged, and a long secret is refused", () => {
  const leader = leaderWith("a");
  const activate = (secret: string) =>
    leader.execute(encodeCatalogChange(activation("a", secret)), on("a"));
  expect(activate("a".repeat(64)).kind).toBe("answer");
  expect(failureOf(activate("a".repeat(65))).code).toBe("INVALID_ARGUMENT");
});

test("an oversized catalog change or setting is refused", () => {
  const leader = leaderWith();
  const create = encodeCatalogChange({ verb: "create", name: "a", limits: PADDING });
  for (const outcome of [
    leader.execute(create, on(CATALOG)),
    leader.set("engine_version", PADDING),
  ])
    expect(failureOf(outcome).code).toBe("INVALID_ARGUMENT");
});

test("a transaction cannot log a pragma in a read-only database", () => {
  const leader = leaderWith("a");
  leader.execute(encodeCatalogChange({ verb: "limit", name: "a", limits: '{"readOnly":true}' }));
  leader.transact("begin", on("a"));
  expect(failureOf(leader.step("PRAGMA defer_foreign_keys = ON")).code).toBe("REFUSED");
  expect(leader.transact("commit").kind).toBe("answer");
});
