/** Tests the framing on the pipe between a node and its child processes. */

import fc from "fast-check";
import { expect, test } from "vitest";
import {
  FRAME_HEADER_BYTES,
  FRAME_PAYLOAD_BYTES_MAX,
  FrameBatch,
  FrameError,
  parseFrames,
  writeFrameHeader,
} from "../../../../src/engine/shared/ipc/frames.ts";
import {
  decodeEntries,
  decodeJob,
  decodeOutcome,
  encodeEntries,
  encodeJob,
  encodeOutcome,
} from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import type { Entry } from "../../../../src/raft/entry.ts";
import { writeSeed } from "../../../support/runner/random.ts";

interface Frame {
  readonly type: number;
  readonly id: number;
  readonly payload: Uint8Array;
}

const frames = fc.array(
  fc.record({
    type: fc.integer({ min: 0, max: 255 }),
    id: fc.integer({ min: 0, max: 0xffff_ffff }),
    payload: fc.uint8Array({ maxLength: 60 }),
  }),
  { maxLength: 30 },
);

function parse(chunks: readonly Buffer[]): Frame[] {
  const found: Frame[] = [];
  const parser = parseFrames((type, id, payload) => {
    found.push({ type, id, payload: Uint8Array.from(payload) });
  });
  for (const chunk of chunks) parser.push(chunk);
  return found;
}

function cut(bytes: Buffer, lengths: readonly number[]): Buffer[] {
  const chunks: Buffer[] = [];
  let offset = 0;
  for (let n = 0; offset < bytes.length; n += 1) {
    const end = offset + (lengths[n % lengths.length] ?? 1);
    chunks.push(bytes.subarray(offset, end));
    offset = end;
  }
  return chunks;
}

test("frames are parsed from chunks of any size", () => {
  const lengths = fc.array(fc.integer({ min: 1, max: 40 }), { minLength: 1 });
  fc.assert(
    fc.property(frames, lengths, (given, cuts) => {
      const batch = new FrameBatch();
      for (const { type, id, payload } of given) {
        batch.add(type, id, payload.subarray(0, 7), payload.subarray(7));
      }
      const bytes = batch.bytes;
      const all = Buffer.concat(batch.take());
      expect(all.length).toBe(bytes);
      expect(parse(cut(all, cuts))).toEqual(given);
      expect(batch.take()).toEqual([]);
    }),
  );
});

test("large and small frames keep their order", () => {
  const batch = new FrameBatch();
  const large = new Uint8Array(70_000).fill(7);
  const given: Frame[] = [];
  for (let id = 0; id < 40; id += 1) {
    const payload = id % 9 === 4 ? large : new Uint8Array(id * 200).fill(id);
    given.push({ type: 3, id, payload });
    batch.add(3, id, payload);
  }
  const buffers = batch.take();
  expect(buffers.length).toBeLessThan(20);
  const found = parse(cut(Buffer.concat(buffers), [65_536]));
  expect(found.map(({ id }) => id)).toEqual(given.map(({ id }) => id));
  // Compare whole buffers, because comparing element by element takes seconds.
  for (const [n, frame] of found.entries()) {
    expect(Buffer.compare(frame.payload, given[n]?.payload ?? large)).toBe(0);
  }
});

test("the payload of a frame is not copied if it lies within a single chunk", () => {
  const batch = new FrameBatch();
  batch.add(1, 1, Uint8Array.of(1, 2, 3));
  const chunk = Buffer.concat(batch.take());
  let found: Uint8Array | null = null;
  parseFrames((_type, _id, payload) => {
    found = payload;
  }).push(chunk);
  expect((found as unknown as Uint8Array).buffer).toBe(chunk.buffer);
});

test("an oversized frame is rejected as soon as its header arrives", () => {
  const header = Buffer.alloc(FRAME_HEADER_BYTES);
  const parser = () => parseFrames(() => expect.unreachable());
  for (const payloadBytes of [FRAME_PAYLOAD_BYTES_MAX + 1, 0xffff_ffff]) {
    writeFrameHeader(header, 0, { type: 1, id: 1, payloadBytes });
    expect(() => parser().push(header)).toThrow(FrameError);
    const slow = parser();
    slow.push(header.subarray(0, 5));
    expect(() => slow.push(header.subarray(5))).toThrow(FrameError);
  }
});

test("encoding and decoding log entries and outcomes preserves every field", () => {
  const entries: Entry[] = [
    { index: 2 ** 40 + 1, term: 2 ** 33 + 1, kind: "noop", payload: new Uint8Array(0) },
    { index: 2 ** 40 + 2, term: 2 ** 33 + 1, kind: "command", payload: Uint8Array.of(1, 2, 3) },
    { index: 2 ** 40 + 3, term: 2 ** 33 + 2, kind: "configuration", payload: Uint8Array.of(4) },
  ];
  expect(decodeEntries(encodeEntries(entries))).toEqual(entries);
  const failure = {
    code: "SQLITE_CONSTRAINT_UNIQUE",
    message: "ü",
    outcome: "not-applied",
    statementIndex: 3,
    facts: { a: "b" },
  } as const;
  const bytes = Uint8Array.of(9, 8);
  const outcomes: ExecuteOutcome[] = [
    { kind: "proposal", payload: Uint8Array.of(1, 2, 3), result: bytes },
    { kind: "answer", result: bytes, index: 2 ** 50 },
    { kind: "failure", failure },
    { kind: "broken", failure },
  ];
  for (const outcome of outcomes) {
    const encoded = new Uint8Array(Buffer.concat(encodeOutcome(outcome)));
    expect(decodeOutcome(encoded)).toEqual(outcome);
  }
});

test("the writer learns from a job that its transaction starts early", () => {
  const numbers = { id: 1, session: 0, sequence: 0, acknowledgedThrough: 0, timeMs: 5 };
  const action = { kind: "begin", batch: Buffer.of(1) } as const;
  const job = { ...numbers, user: "", seed: writeSeed(7), action, isEarly: true };
  expect(decodeJob(1, Buffer.concat(encodeJob(job)))).toEqual(job);
});

test("a job keeps its context when the pipe reuses the buffer of its frame", () => {
  const numbers = { id: 1, session: 2, sequence: 3, acknowledgedThrough: 2, timeMs: 5 };
  const job = { ...numbers, user: "ana", seed: writeSeed(7), action: { kind: "commit" } } as const;
  const frame = Buffer.concat(encodeJob(job));
  const decoded = decodeJob(1, frame);
  frame.fill(0xff);
  expect(decoded).toEqual(job);
});
