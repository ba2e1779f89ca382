/** Tests the encoding of optimistic transactions against the .proto schema. */

import fc from "fast-check";
import { expect, test } from "vitest";
import { BatchResultWriter, splitRowids } from "../../src/wire/result-codec.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import {
  decodeOptimistic,
  decodeOptimisticResult,
  decodeReplay,
  encodeOptimistic,
  encodeOptimisticResult,
  encodeReplay,
} from "../../src/wire/transaction-codec.ts";
import { writeSeed } from "../support/random.ts";
import { messageType } from "./schema.ts";

const ROWID = fc.oneof(fc.maxSafeInteger(), fc.constantFrom(2n ** 62n, -(2n ** 63n)));
const BYTES = fc.uint8Array({ maxLength: 20 }).map((bytes) => Buffer.from(bytes));
const CONTEXT = { timeMs: fc.maxSafeNat(), seed: fc.nat().map(writeSeed) };
const BATCH = fc.string().map((sql) => encodeBatch([{ sql }]));
const OPTIMISTIC = fc.record({
  ...CONTEXT,
  steps: fc.array(
    fc.oneof(
      fc.record({
        kind: fc.constant("run" as const),
        batch: BATCH,
        checksum: BYTES,
        rowids: fc.array(ROWID),
      }),
      fc.record({
        kind: fc.constantFrom("savepoint", "release", "rollbackTo"),
        batch: fc.constant(Buffer.alloc(0)),
        checksum: BYTES,
        rowids: fc.constant([]),
      }),
    ),
  ),
  end: fc.constantFrom("open", "commit", "rollback"),
});

test("a replay, an optimistic transaction and its result survive a round trip", () => {
  const answer = fc.record({ result: BYTES, checksum: BYTES, failure: fc.constant(null) });
  const result = fc.record({
    ...CONTEXT,
    answers: fc.array(answer),
    rowids: fc.array(fc.array(ROWID)),
  });
  fc.assert(
    fc.property(
      OPTIMISTIC,
      fc.array(fc.maxSafeNat()),
      result,
      (optimistic, stepTimesMs, answered) => {
        const replay = { seed: optimistic.seed, stepTimesMs };
        expect(decodeOptimistic(encodeOptimistic(optimistic))).toEqual(optimistic);
        expect(decodeReplay(encodeReplay(replay))).toEqual(replay);
        expect(decodeOptimisticResult(encodeOptimisticResult(answered))).toEqual(answered);
      },
    ),
  );
  expect(decodeOptimistic(encodeBatch([{ sql: "SELECT 1" }]))).toBeNull();
});

test("protobufjs decodes an optimistic transaction as the .proto schema describes it", () => {
  const type = messageType("Batch");
  const steps = [
    {
      kind: "run" as const,
      batch: encodeBatch([{ sql: "SELECT 1" }]),
      checksum: Buffer.of(7),
      rowids: [5, 6],
    },
    { kind: "savepoint" as const, batch: Buffer.alloc(0), checksum: Buffer.alloc(0), rowids: [] },
  ];
  const bytes = encodeOptimistic({ timeMs: 9, seed: writeSeed(1), steps, end: "commit" });
  expect(type.toObject(type.decode(bytes), { longs: Number, enums: String })).toEqual({
    optimistic: {
      ...{ timeMs: 9, seed: writeSeed(1), end: "END_COMMIT" },
      steps: [
        { batch: { statements: [{ sql: "SELECT 1" }] }, checksum: Buffer.of(7), rowids: [5, 6] },
        { kind: "INNER_STEP_KIND_SAVEPOINT" },
      ],
    },
  });
});

test("a result's content ignores rowids but depends on which statement made the changes", () => {
  const resultOf = (...statements: [changes: number, rowid: number][]) => {
    const writer = new BatchResultWriter();
    writer.start();
    for (const [changes, rowid] of statements) {
      writer.beginResult();
      writer.endResult(changes, rowid);
    }
    return splitRowids(writer.finish());
  };
  const [first, other] = [resultOf([1, 5], [0, 5]), resultOf([1, 9], [0, 9])];
  expect([first.rowids, other.rowids]).toEqual([
    [5, 5],
    [9, 9],
  ]);
  expect(first.content).toEqual(other.content);
  expect(resultOf([0, 5], [1, 5]).content).not.toEqual(first.content);
});
