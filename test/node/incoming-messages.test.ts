import { expect, test, vi } from "vitest";
import { incomingMessages } from "../../src/node/consensus/incoming-messages.ts";
import { decodePeerFrame, encodeRaftFrames } from "../../src/wire/peer-codec.ts";

const FACTS = { clockMs: 1, lowSpace: false, incarnation: "a" };
const CURRENT_TERM = 5;

/**
 * Delivers an entry of an unknown kind from the leader of `term`. Returns the reason why the node
 * stopped, if it did.
 */
function receive(term: number): string | undefined {
  const entries = [{ index: 1, term, kind: "noop", payload: Buffer.from("new") }] as const;
  const position = { prevLogIndex: 0, prevLogTerm: 0, leaderCommit: 0 };
  const append = { kind: "AppendEntries", from: 1, to: 2, term, entries, ...position } as const;
  const frame = encodeRaftFrames([append], FACTS, 1_000)[0]?.frame as Buffer;
  // The kind's value precedes the payload's tag and length.
  frame[frame.indexOf("new") - 3] = 99;
  const decoded = decodePeerFrame(frame.subarray(4));
  const messages = decoded.kind === "raft" ? decoded.raft.messages : [];
  expect(messages).toMatchObject([{ entries: [] }]);

  const withdraw = vi.fn();
  const log = { firstIndex: () => 1, lastIndex: () => 0, term: () => 0 };
  const received = incomingMessages({ environment: { monotonicMs: () => 0 }, log } as never, {
    raft: { isStarted: true, status: () => ({ currentTerm: CURRENT_TERM }) as never },
    peers: { isMember: () => true, reportedImages: vi.fn() },
    rollbacks: { received: vi.fn() },
    disk: { peerReported: vi.fn() },
    clock: { peerReported: vi.fn() },
    lag: { received: vi.fn() },
    driver: { applied: 0, applicableIndex: 0 },
    hasLeftRaft: () => false,
    withdraw,
  });
  received(1, messages, FACTS);
  return withdraw.mock.calls[0]?.[0];
}

test("a follower asks for an upgrade when its leader sends an unknown kind of entry", () => {
  expect(receive(CURRENT_TERM)).toMatch(/newer version of Balsa .*upgrade Balsa/);
  expect(receive(CURRENT_TERM + 1)).toMatch(/upgrade Balsa/);
});

test("a follower keeps running when a deposed leader sends an unknown kind of entry", () => {
  expect(receive(CURRENT_TERM - 1)).toBeUndefined();
});
