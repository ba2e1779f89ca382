/** Tests peer frames against the .proto schema and with corrupted input. */

import fc from "fast-check";
import { describe, expect, test } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import { FRAME_HEADER_BYTES } from "../../src/wire/framing.ts";
import type { Hello } from "../../src/wire/generated/messages.ts";
import type { PeerMessage } from "../../src/wire/peer-codec.ts";
import {
  decodePeerFrame,
  encodePeerFrame,
  encodeRaftFrames,
  PEER_MAGIC,
} from "../../src/wire/peer-codec.ts";
import { cases } from "../support/runner/cases.ts";
import { messageType } from "./schema.ts";

const schema = messageType("PeerFrame");
const members = fc.array(fc.maxSafeNat(), { maxLength: 5 });
const phase = fc.constantFrom<Hello["phase"]>("blank", "forming", "formed");
const hello: fc.Arbitrary<Hello> = fc.record({
  version: fc.nat(),
  id: fc.maxSafeNat(),
  clusterId: fc.string(),
  phase,
  members,
  incarnation: fc.string(),
  seed: fc.string(),
  address: fc.string({ unit: "grapheme" }),
  to: fc.maxSafeNat(),
  host: fc.string(),
  engine: fc.string(),
  votesFrom: fc.maxSafeNat(),
  memoryBytes: fc.maxSafeNat(),
  extensions: fc.array(fc.string({ minLength: 1 }), { maxLength: 3 }),
  engineVersion: fc.string(),
  run: fc.string(),
});

function body(frame: Buffer): Buffer {
  expect(frame.readUInt32BE(0)).toBe(frame.length - FRAME_HEADER_BYTES);
  return frame.subarray(FRAME_HEADER_BYTES);
}

/** Decodes a frame twice: directly, and after a round trip through protobufjs. */
function bothWays(frame: Buffer): readonly [PeerMessage, PeerMessage] {
  const bytes = body(frame);
  const again = schema.encode(schema.decode(bytes)).finish();
  return [decodePeerFrame(bytes), decodePeerFrame(again)];
}

describe("frames between nodes", () => {
  test("a hello survives a round trip", () => {
    fc.assert(
      fc.property(hello, (sent) => {
        for (const got of bothWays(encodePeerFrame("hello", sent)))
          expect(got).toEqual({ kind: "hello", hello: sent });
      }),
    );
  });

  test("cluster formation frames survive a round trip", () => {
    fc.assert(
      fc.property(fc.string(), members, phase, (clusterId, ids, at) => {
        const admission = ids.length > 1 ? { incarnation: "i", votesFrom: ids.length } : undefined;
        const form = { clusterId, phase: "forming", members: ids, admission } as const;
        for (const got of bothWays(encodePeerFrame("form", form)))
          expect(got).toEqual({ kind: "form", form });
        const result = { clusterId, phase: at, removedAt: ids.length, votesFrom: 3 };
        const back = bothWays(encodePeerFrame("formResult", result));
        for (const got of back) expect(got).toEqual({ kind: "formResult", formResult: result });
      }),
    );
  });

  test("goodbye, ping and Raft frames survive a round trip", () => {
    const goodbye = { kind: "goodbye", goodbye: {} };
    expect(bothWays(encodePeerFrame("goodbye", {}))).toEqual([goodbye, goodbye]);
    expect(bothWays(encodePeerFrame("ping", { answer: false }))[0]).toEqual({
      kind: "ping",
      ping: { answer: false },
    });
    expect(bothWays(encodePeerFrame("ping", { answer: true }))[1]).toEqual({
      kind: "ping",
      ping: { answer: true },
    });
    const taken = { kind: "taken", taken: { address: "a:1", incarnation: "cd" } } as const;
    expect(bothWays(encodePeerFrame("taken", taken.taken))).toEqual([taken, taken]);
    const message = { kind: "TimeoutNow", from: 1, to: 2, term: 3 } as const;
    const [encoded] = encodeRaftFrames([message], { clockMs: 9, lowSpace: true }, 1000);
    if (encoded === undefined) throw new Error("a frame expected");
    const raft = {
      kind: "raft",
      raft: { group: 0, messages: [message], clockMs: 9, lowSpace: true },
    };
    expect(bothWays(encoded.frame)).toEqual([raft, raft]);
  });

  test("the magic number and the encoding of basic frames never change", () => {
    expect(PEER_MAGIC.toString("hex")).toBe("0062616c73610d0a");
    expect(encodePeerFrame("ping", { answer: true }).toString("hex")).toBe("0000000432020801");
    expect(encodePeerFrame("goodbye", {}).toString("hex")).toBe("000000021a00");
  });

  test("a frame from a newer protocol version is skipped", () => {
    // This is the unknown field 15 with a length of 1.
    expect(decodePeerFrame(Buffer.from([0x7a, 1, 0]))).toEqual({});
    expect(decodePeerFrame(Buffer.alloc(0))).toEqual({});
  });

  test("a corrupted frame either fails with PROTOCOL or decodes as another frame", () => {
    fc.assert(
      fc.property(hello, fc.nat(), fc.nat(255), (sent, at, byte) => {
        const bytes = body(encodePeerFrame("hello", sent));
        if (bytes.length > 0) bytes[at % bytes.length] = byte;
        try {
          decodePeerFrame(bytes);
        } catch (error) {
          expect(error).toBeInstanceOf(BalsaError);
          expect((error as BalsaError).code).toBe("PROTOCOL");
        }
      }),
      { numRuns: cases(500) },
    );
  });
});
