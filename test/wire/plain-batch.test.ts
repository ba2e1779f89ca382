/** Tests the fast reader for plain batches against decodeBatch(). */

import fc from "fast-check";
import { expect, test } from "vitest";
import { mayBeNumbered } from "../../src/model/args.ts";
import type { StatementWithArgs } from "../../src/model/statement.ts";
import { PlainBatchReader } from "../../src/wire/plain-batch.ts";
import { decodeBatch, encodeBatch, encodeScript } from "../../src/wire/statement-codec.ts";
import { cases } from "../support/runner/cases.ts";

const VALUE = fc.oneof(
  fc.constant(null),
  fc.integer(),
  fc.maxSafeInteger(),
  fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n }),
  fc.double(),
  fc.string({ unit: "binary", maxLength: 300 }),
  fc.uint8Array({ maxLength: 300 }),
);
const STATEMENT: fc.Arbitrary<StatementWithArgs> = fc.record({
  // The encoder checks the arguments of numbered parameters.
  sql: fc.string({ maxLength: 200 }).filter((sql) => !mayBeNumbered(sql)),
  args: fc.oneof(
    { weight: 5, arbitrary: fc.array(VALUE, { maxLength: 5 }) },
    { weight: 1, arbitrary: fc.dictionary(fc.string({ maxLength: 3 }), VALUE, { maxKeys: 2 }) },
  ),
});
const BATCH = fc.oneof(
  { weight: 5, arbitrary: STATEMENT.map((statement) => encodeBatch([statement])) },
  { weight: 1, arbitrary: fc.array(STATEMENT, { maxLength: 3 }).map((all) => encodeBatch(all)) },
  { weight: 1, arbitrary: STATEMENT.map(({ sql }) => encodeScript(sql)) },
  {
    weight: 1,
    arbitrary: STATEMENT.map((statement) => encodeBatch([statement], undefined, "continue")),
  },
);

/**
 * Checks the reader's result against decodeBatch(). Returns false if the reader declined the batch.
 */
function compare(reader: PlainBatchReader, bytes: Buffer): boolean {
  if (!reader.read(bytes)) return false;
  const { sql, values } = reader;
  expect(decodeBatch(bytes)).toStrictEqual({
    statements: [{ sql, args: { kind: "positional", values: [...values] } }],
    script: false,
    onError: "stop",
  });
  return true;
}

test("the fast reader for plain batches agrees with decodeBatch", () => {
  const reader = new PlainBatchReader();
  fc.assert(
    fc.property(fc.array(BATCH, { maxLength: 5 }), (batches) => {
      for (const batch of batches) compare(reader, batch);
    }),
    { numRuns: cases(500) },
  );
});

test("the fast reader accepts a single statement with positional values", () => {
  const reader = new PlainBatchReader();
  const args = [
    1,
    0,
    127,
    128,
    2 ** 40,
    -1,
    2 ** 53 - 1,
    -(2n ** 63n),
    "",
    "short",
    "é",
    "x".repeat(400),
    1.5,
    null,
    true,
  ];
  const blob = Uint8Array.of(1, 2, 255);
  expect(compare(reader, encodeBatch([{ sql: "INSERT 1", args: [...args, blob] }]))).toBe(true);
  expect(compare(reader, encodeBatch([{ sql: "INSERT 2", args: [5] }]))).toBe(true);
  expect(compare(reader, encodeBatch([{ sql: "INSERT 3" }]))).toBe(true);
  expect(reader.values).toStrictEqual([]);
});

test("the fast reader either declines a corrupted batch or agrees with decodeBatch", () => {
  const reader = new PlainBatchReader();
  const damage = fc.array(fc.tuple(fc.nat(40), fc.nat(255)), { maxLength: 3 });
  fc.assert(
    fc.property(BATCH, damage, fc.nat(6), (batch, changes, cut) => {
      const bytes = Buffer.from(batch.subarray(0, Math.max(0, batch.length - cut)));
      for (const [at, byte] of changes) if (at < bytes.length) bytes[at] = byte;
      compare(reader, bytes);
    }),
    { numRuns: cases(3_000) },
  );
});
