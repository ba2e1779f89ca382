/** Tests the encoding of Raft messages against the .proto schema and with corrupted input. */

import { join } from "node:path";
import fc from "fast-check";
import protobuf from "protobufjs";
import { describe, expect, test } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import type { Entry } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import { RaftMessagesCodec } from "../../src/wire/generated/codecs.ts";
import { MessageReader } from "../../src/wire/message-reader.ts";
import { MessageWriter } from "../../src/wire/message-writer.ts";
import { decodePeerFrame, encodeRaftFrames } from "../../src/wire/peer-codec.ts";
import { type RaftBatch, toRaftBatch, writeRaftBatch } from "../../src/wire/raft-codec.ts";
import { cases } from "../support/runner/cases.ts";

const uint = fc.oneof(
  fc.nat(300),
  fc.maxSafeNat(),
  fc.constantFrom(0, 127, 128, 2 ** 28, 2 ** 53 - 1),
);
const bool = fc.boolean();
const entry: fc.Arbitrary<Entry> = fc.record({
  index: uint,
  term: uint,
  kind: fc.constantFrom("command", "noop", "configuration"),
  payload: fc.uint8Array({ maxLength: 300 }).map((bytes) => Buffer.from(bytes)),
});
const envelope = { from: uint, to: uint, term: uint };

/** A generator for each kind of message. The type ensures that none is missing. */
const MESSAGES: { readonly [K in Message["kind"]]: fc.Arbitrary<Extract<Message, { kind: K }>> } = {
  AppendEntries: fc.record({
    ...envelope,
    kind: fc.constant("AppendEntries"),
    prevLogIndex: uint,
    prevLogTerm: uint,
    entries: fc.array(entry, { maxLength: 5 }),
    leaderCommit: uint,
  }),
  AppendEntriesResult: fc.record({
    ...envelope,
    kind: fc.constant("AppendEntriesResult"),
    index: uint,
    rejected: bool,
    hintIndex: uint,
    hintTerm: uint,
  }),
  Heartbeat: fc.record({
    ...envelope,
    kind: fc.constant("Heartbeat"),
    leaderCommit: uint,
    readPosition: uint,
  }),
  HeartbeatResult: fc.record({
    ...envelope,
    kind: fc.constant("HeartbeatResult"),
    readPosition: uint,
  }),
  RequestVote: fc.record({
    ...envelope,
    kind: fc.constant("RequestVote"),
    preVote: bool,
    lastLogIndex: uint,
    lastLogTerm: uint,
    transfer: bool,
  }),
  RequestVoteResult: fc.record({
    ...envelope,
    kind: fc.constant("RequestVoteResult"),
    preVote: bool,
    rejected: bool,
    commitIndex: uint,
    commitTerm: uint,
  }),
  ReadIndex: fc.record({ ...envelope, kind: fc.constant("ReadIndex"), context: uint }),
  ReadIndexResult: fc.record({
    ...envelope,
    kind: fc.constant("ReadIndexResult"),
    context: uint,
    index: uint,
  }),
  TimeoutNow: fc.record({ ...envelope, kind: fc.constant("TimeoutNow") }),
  InstallSnapshot: fc.record({
    ...envelope,
    kind: fc.constant("InstallSnapshot"),
    lastIncludedIndex: uint,
    lastIncludedTerm: uint,
  }),
};
const anyMessage: fc.Arbitrary<Message> = fc.oneof(...Object.values(MESSAGES));

const root = new protobuf.Root();
root.resolvePath = (_origin, target) => join(import.meta.dirname, "../../proto", target);
root.loadSync("balsa/v1/raft.proto");
const schema = root.lookupType("balsa.v1.RaftMessages");

function encodeRaftBatch(messages: readonly Message[], clockMs: number, lowSpace = false): Buffer {
  const writer = new MessageWriter();
  writeRaftBatch(writer, messages, 0, { clockMs, lowSpace }, Number.POSITIVE_INFINITY);
  return writer.finish();
}

function decodeRaftBatch(bytes: Uint8Array): RaftBatch {
  return toRaftBatch(RaftMessagesCodec.decode(bytes));
}

describe("Raft messages on the wire", () => {
  for (const kind of Object.keys(MESSAGES) as Message["kind"][]) {
    test(`${kind} survives a round trip`, () => {
      fc.assert(
        fc.property(MESSAGES[kind], uint, fc.boolean(), (message, clockMs, lowSpace) => {
          const decoded = decodeRaftBatch(encodeRaftBatch([message], clockMs, lowSpace));
          expect(decoded).toEqual({ group: 0, messages: [message], clockMs, lowSpace });
        }),
        { numRuns: cases(50) },
      );
    });
  }

  test("Raft messages are encoded and decoded according to the .proto schema", () => {
    fc.assert(
      fc.property(fc.array(anyMessage, { minLength: 1, maxLength: 4 }), (messages) => {
        const bytes = encodeRaftBatch(messages, 1_700_000_000_000);
        const parsed = schema.decode(bytes);
        expect(schema.verify(parsed)).toBeNull();
        const again = schema.encode(parsed).finish();
        expect(decodeRaftBatch(again).messages).toEqual(messages);
        expect(schema.toObject(parsed, { longs: Number })["clockMs"]).toBe(1_700_000_000_000);
      }),
      { numRuns: cases(100) },
    );
  });

  test("decoded payloads are views of the received bytes", () => {
    const payload = Buffer.alloc(1000, 7);
    const message: Message = {
      kind: "AppendEntries",
      from: 1,
      to: 2,
      term: 3,
      prevLogIndex: 0,
      prevLogTerm: 0,
      entries: [{ index: 1, term: 3, kind: "command", payload }],
      leaderCommit: 0,
    };
    const bytes = encodeRaftBatch([message], 0);
    const [decoded] = decodeRaftBatch(bytes).messages;
    if (decoded?.kind !== "AppendEntries") throw new Error("expected AppendEntries");
    expect(decoded.entries[0]?.payload.buffer).toBe(bytes.buffer);
  });

  test("a long list of messages is split into batches below the limit, in order", () => {
    const messages = Array.from({ length: 50 }, (_, context): Message => {
      return { kind: "ReadIndex", from: 1, to: 2, term: 0, context: context + 1 };
    });
    const frames = encodeRaftFrames(messages, { clockMs: 5, lowSpace: true }, 100);
    expect(frames.length).toBeGreaterThan(4);
    const decoded = frames.flatMap(({ frame, count }) => {
      // The extra six bytes are the frame headers.
      expect(frame.length).toBeLessThanOrEqual(100 + 6);
      const decodedFrame = decodePeerFrame(frame.subarray(4));
      if (decodedFrame.kind !== "raft") throw new Error("a frame of Raft expected");
      expect(decodedFrame.raft.messages).toHaveLength(count);
      return decodedFrame.raft.messages;
    });
    expect(decoded).toEqual(messages);
  });

  test("corrupted Raft messages either decode or fail with PROTOCOL", () => {
    const mutated = fc.tuple(fc.array(anyMessage, { maxLength: 3 }), fc.nat(), fc.nat(255), bool);
    fc.assert(
      fc.property(mutated, ([messages, at, byte, cut]) => {
        const bytes = encodeRaftBatch(messages, 1);
        const position = bytes.length === 0 ? 0 : at % bytes.length;
        if (bytes.length > 0) bytes[position] = byte;
        try {
          decodeRaftBatch(cut ? bytes.subarray(0, position) : bytes);
        } catch (error) {
          expect(error).toBeInstanceOf(BalsaError);
          expect((error as BalsaError).code).toBe("PROTOCOL");
        }
      }),
      { numRuns: cases(500) },
    );
  });

  test("numbers are encoded as protobufjs encodes them", () => {
    const writer = new MessageWriter();
    fc.assert(
      fc.property(fc.maxSafeNat(), (value) => {
        writer.start().uint32(8).uint64(value);
        const expected = protobuf.Writer.create().uint32(8).uint64(value).finish();
        const bytes = writer.finish();
        expect(bytes).toEqual(Buffer.from(expected));
        const reader = new MessageReader(bytes);
        expect([reader.tag(), reader.uint64()]).toEqual([8, value]);
      }),
    );
  });
});
