import fc from "fast-check";
import { expect, test } from "vitest";
import { BatchResultWriter, encodePlainResult, splitRowids } from "../../src/wire/result-codec.ts";
import {
  contextOf,
  decodeReplay,
  encodeReplay,
  withContext,
} from "../../src/wire/transaction-codec.ts";
import { writeSeed } from "../support/runner/random.ts";

const RESULT = encodePlainResult(1, 5);

test("a replay, and the context of a step, survive a round trip", () => {
  const seeds = fc.nat().map(writeSeed);
  fc.assert(
    fc.property(seeds, fc.maxSafeNat(), fc.array(fc.maxSafeNat()), (seed, timeMs, stepTimesMs) => {
      const replay = { seed, stepTimesMs, stepRowids: [0, timeMs] };
      expect(decodeReplay(encodeReplay(replay))).toEqual(replay);
      expect(contextOf(withContext(RESULT, { seed, timeMs }))).toEqual({ seed, timeMs });
    }),
  );
  expect(contextOf(RESULT)).toBeNull();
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
