/** Tests how responses are batched into frames. */

import fc from "fast-check";
import { expect, test } from "vitest";
import { AnswerFrames } from "../../src/wire/answer-frames.ts";
import { decodeServerFrame, type ServerResponse } from "../../src/wire/sql-codec.ts";
import { encodeServerFrame } from "../support/data/sql-frames.ts";

const UINT = fc.oneof(fc.nat(), fc.maxSafeNat());
const bytes = (length: number) => new Uint8Array(length).fill(7);
/** Sizes around which the length prefix needs another byte. */
const SIZES = fc.oneof(fc.nat(300), fc.integer({ min: 16_300, max: 16_400 }), fc.nat(70_000));

const body: fc.Arbitrary<ServerResponse["body"]> = fc.oneof(
  fc.record({
    kind: fc.constant("query" as const),
    chunk: SIZES.map(bytes),
    done: fc.boolean(),
    node: UINT,
    index: UINT,
    lagMs: UINT,
  }),
  fc.record({ kind: fc.constant("execute" as const), result: SIZES.map(bytes), index: UINT }),
);
const response = fc.record({ id: fc.nat(0xffff_ffff), body });

test("a batched frame has the same bytes as the output of encodeServerFrame()", () => {
  fc.assert(
    fc.property(fc.array(fc.array(response, { maxLength: 8 }), { maxLength: 5 }), (turns) => {
      const frames = new AnswerFrames();
      for (const turn of turns) {
        let size = 0;
        for (const { id, body } of turn) size += frames.add(id, body);
        expect(frames.isEmpty).toBe(turn.length === 0);
        const taken = Buffer.concat(frames.take());
        expect(taken.equals(encodeServerFrame(turn))).toBe(true);
        expect(size).toBe(taken.length);
        expect(frames.isEmpty).toBe(true);
      }
    }),
  );
});

test("small responses share frames of at most 900,000 bytes, and a large response gets its own", () => {
  const frames = new AnswerFrames();
  const sizes = [10, 100_000, ...Array<number>(15).fill(60_000), 10];
  sizes.forEach((size, id) => {
    frames.add(id, { kind: "query", chunk: bytes(size), done: true, node: 1, index: 1, lagMs: 0 });
  });
  const counts = frames.take().map((frame) => decodeServerFrame(frame).length);
  expect(counts).toEqual([1, 1, 14, 2]);
});

test("a frame is not modified after it has been taken", () => {
  const frames = new AnswerFrames();
  const add = (id: number) =>
    frames.add(id, { kind: "query", chunk: bytes(20), done: true, node: 1, index: 1, lagMs: 0 });
  add(1);
  const [first] = frames.take();
  const before = Buffer.from(first ?? []);
  add(2);
  frames.take();
  expect(first?.equals(before)).toBe(true);
});
