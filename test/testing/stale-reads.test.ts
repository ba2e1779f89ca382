/** Tests the stale read checker on hand-written histories. */

import { expect, test } from "vitest";
import { connect } from "../../src/client/index.ts";
import {
  type RecordedOperation,
  record,
  recordingOf,
} from "../../src/testing/recorded-database.ts";
import { assertNoStaleReads, findViolations } from "../../src/testing/stale-reads.ts";

type Kind = RecordedOperation["kind"];

const operation = (
  kind: Kind,
  index: number,
  invokedAt: number,
  returnedAt: number,
): RecordedOperation => {
  return { kind, index, invokedAt, returnedAt, text: `${kind} ${index}`, node: 1 };
};

const found = (operations: readonly RecordedOperation[]) =>
  findViolations(operations).map(({ late, missed }) => [late.text, missed.text]);

test("a read that misses a write is a violation only if the write finished before the read began", () => {
  const write = operation("write", 5, 10, 20);
  expect(found([write, operation("read", 4, 21, 22)])).toEqual([["read 4", "write 5"]]);
  expect(found([write, operation("read", 4, 19, 30)])).toEqual([]);
  expect(found([write, operation("read", 5, 21, 22)])).toEqual([]);
});

test("a read that sees older state than a previously finished read is a violation", () => {
  const reads = [operation("read", 5, 10, 20), operation("read", 4, 21, 22)];
  expect(found(reads)).toEqual([["read 4", "read 5"]]);
  // The missed write is reported because it is more informative than the read that saw it.
  expect(found([operation("write", 5, 1, 2), ...reads])).toEqual([["read 4", "write 5"]]);
});

test("a write that gets an earlier log index than a previously finished write is a violation", () => {
  const writes = [operation("write", 5, 10, 20), operation("write", 4, 21, 22)];
  expect(found(writes)).toEqual([["write 4", "write 5"]]);
});

test("the checker handles 500,000 operations and reports only the first few violations", async () => {
  const db = record(connect({ endpoints: ["127.0.0.1:1"] }));
  const recording = recordingOf(db);
  const add = (kind: Kind, index: number) => {
    const invokedAt = performance.now() + 1_000;
    recording?.add({ kind, index, invokedAt, text: `${kind} ${index}`, node: 1 });
  };
  add("write", 7);
  for (let at = 1; at < 500_000; at += 1) add("read", at < 100 ? 6 : 7);
  const check = () => assertNoStaleReads(db);
  expect(check).toThrow(/^stale reads: 99 of 500000 operations[\s\S]*\n\n… and 94 more\n\n/);
  add("read", 7);
  expect(check).toThrow("there were more than 500000 operations");
  await db.close();
});

test("checking a database that is not being recorded is an error", async () => {
  const db = connect({ endpoints: ["127.0.0.1:1"] });
  expect(() => assertNoStaleReads(db)).toThrow("databases returned by record()");
  await db.close();
});

test("a check with no databases is rejected, because it would always pass", () => {
  const none = [] as unknown as Parameters<typeof assertNoStaleReads>;
  expect(() => assertNoStaleReads(...none)).toThrow("requires at least one database to check");
});
