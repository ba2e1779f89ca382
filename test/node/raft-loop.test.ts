/**
 * Tests the order of writes and messages in the loop that drives the Raft core. The test completes
 * log writes manually.
 */

import { describe, expect, test } from "vitest";
import { RaftLoop } from "../../src/node/consensus/raft-loop.ts";
import type { Transport } from "../../src/ports/transport.ts";
import { type Entry, type HardState, votersOnly } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import { DEFAULT_RAFT_OPTIONS, Raft } from "../../src/raft/raft.ts";
import {
  append,
  appended,
  bytes,
  entriesOf,
  heartbeat,
  logOf,
  requestVote,
  voted,
} from "../raft/raft-harness.ts";
import type { SimEnvironment } from "../sim/environment.ts";
import { Clock, FakeLog } from "./fakes.ts";

/** A log whose writes complete only when the test completes them. */
class SlowLog extends FakeLog {
  readonly appends: { hardState: HardState | null; entries: readonly Entry[]; done: () => void }[] =
    [];

  override append(
    hardState?: HardState | null,
    entries: readonly Entry[] = [],
    done: () => void = () => {},
  ): void {
    this.appends.push({ hardState: hardState ?? null, entries, done });
  }
}

function aLoop(expectsEntry = false, hasJustStarted = false) {
  const clock = new Clock();
  const log = new SlowLog();
  const stored = logOf();
  const sent: Message[] = [];
  const applicable: number[] = [];
  const broken: unknown[] = [];
  const raft = new Raft(
    { ...DEFAULT_RAFT_OPTIONS, id: 1, delayCommitBroadcast: true, preVote: false, random: () => 0 },
    {
      hardState: { currentTerm: 5, votedFor: 0, commitIndex: 0 },
      configuration: votersOnly([1, 2, 3]),
      log: stored,
      appliedIndex: 0,
    },
  );
  const transport = {
    send: (_to: number, messages: readonly Message[]) => sent.push(...messages),
  } as unknown as Transport;
  const loop = new RaftLoop({
    log,
    transport,
    environment: clock.environment,
    idleStatus: () => raft.status(),
    diskFacts: () => ({ lowSpace: false }),
    expectsEntry: () => expectsEntry,
    revealed: () => 0,
  });
  loop.start(raft, {
    applicable: (index) => applicable.push(index),
    readStates: () => {},
    readsDropped: () => {},
    changed: () => {},
    fetchSnapshot: () => {},
    install: () => {},
    broken: (error) => broken.push(error),
  });
  if (!hasJustStarted) clock.advance(30);
  const receive = (message: Message): void => {
    loop.step({ kind: "message", message });
    clock.advance(1);
  };
  return { clock, log, stored, loop, sent, applicable, broken, receive };
}

/**
 * Creates a leader that node 2 elected in term 6. Its no-op is stored, acknowledged by node 2, and
 * therefore committed.
 */
function aLeadingLoop(expectsEntry = false) {
  const made = aLoop(expectsEntry);
  const { clock, log, stored, loop, sent, receive } = made;
  loop.step({ kind: "campaign" });
  clock.advance(1);
  log.appends[0]?.done();
  receive(voted({ term: 6 }));
  stored.write(log.appends[1]?.entries ?? []);
  log.appends[1]?.done();
  clock.advance(1);
  sent.length = 0;
  receive(appended({ term: 6, from: 2, index: 1 }));
  return made;
}

describe("B4: a follower that confirms a round of reads", () => {
  const ROUND = heartbeat({ term: 5, from: 3, readPosition: 1 });
  const TRANSFER = requestVote({ term: 6, transfer: true });
  const votesIn = (sent: Message[]) => sent.filter(({ kind }) => kind === "RequestVoteResult");

  test.each(["a broken connection", "a transfer", "its restart"])(
    "sends no vote for 30 ms, even after %s",
    (event) => {
      const { clock, log, loop, sent, receive } = aLoop(false, event === "its restart");
      if (event === "its restart") clock.advance(1);
      else receive(ROUND);
      if (event === "a broken connection") loop.step({ kind: "forgetLeader" });
      receive(requestVote({ term: 6, transfer: event === "a transfer" }));
      log.appends[0]?.done();
      clock.advance(27.9);
      expect(votesIn(sent)).toEqual([]);
      clock.advance(1.1);
      expect(votesIn(sent)).toEqual([voted({ term: 6, from: 1, to: 2 })]);
    },
  );

  test("does not repeat a stored vote earlier if the candidate asks again", () => {
    const { log, sent, receive } = aLoop();
    receive(ROUND);
    receive(TRANSFER);
    log.appends[0]?.done();
    receive(TRANSFER);
    expect(votesIn(sent)).toEqual([]);
  });

  test("does not count its own vote for 30 ms", () => {
    const { clock, log, loop, receive } = aLoop();
    receive(ROUND);
    receive({ kind: "TimeoutNow", from: 3, to: 1, term: 5 });
    log.appends[0]?.done();
    receive(voted({ term: 6 }));
    clock.advance(26.9);
    expect(loop.status().role).toBe("candidate");
    clock.advance(1.1);
    expect(loop.status().role).toBe("leader");
  });

  test("waits for its clock if a timer fires early", () => {
    const { clock, log, sent, receive } = aLoop();
    receive(ROUND);
    receive(TRANSFER);
    log.appends[0]?.done();
    (clock.environment as SimEnvironment).drift(0.5);
    clock.advance(55);
    expect(votesIn(sent)).toEqual([]);
    clock.advance(5);
    expect(votesIn(sent)).toHaveLength(1);
  });

  test("applies the winner's entries after it has lost, even if more rounds follow", () => {
    const { log, broken, applicable, receive } = aLoop();
    receive(ROUND);
    receive({ kind: "TimeoutNow", from: 3, to: 1, term: 5 });
    log.appends[0]?.done();
    receive(append({ term: 6, entries: entriesOf(6), leaderCommit: 1 }));
    log.appends[1]?.done();
    for (let at = 1; at <= 30; at += 1) receive(heartbeat({ term: 6, readPosition: at }));
    expect({ applicable, broken }).toEqual({ applicable: [1], broken: [] });
  });

  test("sends no delayed vote once it has stopped", () => {
    const { clock, log, loop, sent, receive } = aLoop();
    receive(ROUND);
    receive(TRANSFER);
    log.appends[0]?.done();
    loop.stop();
    clock.advance(50);
    expect(votesIn(sent)).toEqual([]);
  });
});

describe("the Raft loop", () => {
  test("a heartbeat that confirms no read does not delay a vote", () => {
    const { log, sent, receive } = aLoop();
    receive(heartbeat({ term: 5, from: 3 }));
    receive(requestVote({ term: 6, transfer: true }));
    log.appends[0]?.done();
    expect(sent).toContainEqual(voted({ term: 6, from: 1, to: 2 }));
  });

  test("A1: a vote is sent only after it has been persisted to the log", () => {
    const { clock, log, sent, receive } = aLoop();
    receive(requestVote({ term: 6, lastLogIndex: 0, lastLogTerm: 0 }));
    expect(log.appends).toMatchObject([{ hardState: { currentTerm: 6, votedFor: 2 } }]);
    expect(sent).toEqual([]);
    log.appends[0]?.done();
    clock.advance(1);
    expect(sent).toEqual([voted({ term: 6, from: 1, to: 2 })]);
  });

  test("D8: entries received in one event loop turn are stored in one write and acknowledged in one message", () => {
    const { clock, log, loop, sent, applicable } = aLoop();
    for (const each of entriesOf(5, 5, 5)) {
      const prevLogTerm = each.index === 1 ? 0 : 5;
      const prevLogIndex = each.index - 1;
      const message = append({
        term: 5,
        prevLogIndex,
        prevLogTerm,
        entries: [each],
        leaderCommit: 3,
      });
      loop.step({ kind: "message", message });
    }
    clock.advance(1);
    expect(log.appends.map(({ entries }) => entries.length)).toEqual([3]);
    expect(applicable).toEqual([]);
    log.appends[0]?.done();
    clock.advance(1);
    expect(sent).toEqual([appended({ term: 5, from: 1, to: 2, index: 3 })]);
    expect(applicable).toEqual([3]);
  });

  test("an entry that followers might not accept is refused", () => {
    const { loop } = aLoop();
    const reasons = [0, 1].map((more) => loop.propose(Buffer.alloc(8 * 1024 * 1024 + more)));
    expect(reasons).toMatchObject([{ reason: "notLeader" }, { reason: "tooLarge" }]);
  });

  test("a log write that completes after the loop has stopped sends no messages", () => {
    const { clock, log, loop, sent, receive } = aLoop();
    receive(requestVote({ term: 6 }));
    loop.stop();
    log.appends[0]?.done();
    clock.advance(1);
    expect(sent).toEqual([]);
  });

  test("the commit index is sent on its own after a short delay if there is no entry to carry it", () => {
    const { clock, sent } = aLeadingLoop();
    expect(sent).toEqual([]);
    clock.advance(5);
    // Node 3 has not responded yet, so it will receive the commit index along with its entry.
    expect(sent).toMatchObject([{ kind: "AppendEntries", to: 2, entries: [], leaderCommit: 1 }]);
  });

  test("the commit index waits longer, but not indefinitely, for the entry of a write in progress", () => {
    const { clock, sent } = aLeadingLoop(true);
    clock.advance(4);
    expect(sent).toEqual([]);
    clock.advance(4);
    expect(sent).toMatchObject([{ kind: "AppendEntries", to: 2, entries: [], leaderCommit: 1 }]);
  });

  test("the commit index is sent with the next entry if one is proposed in time", () => {
    const { clock, loop, sent } = aLeadingLoop();
    loop.propose(bytes("a"));
    clock.advance(5);
    const toFollower = sent.filter(({ to }) => to === 2);
    expect(toFollower).toMatchObject([
      { kind: "AppendEntries", entries: [{ index: 2 }], leaderCommit: 1 },
    ]);
  });

  test("an invariant violation stops the loop and prevents any further side effects", () => {
    const { log, broken, receive } = aLoop();
    receive({ kind: "Heartbeat", from: 2, to: 1, term: 5, leaderCommit: 9, readPosition: 0 });
    expect(broken).toMatchObject([{ message: "told to commit 9, but the log ends at 0" }]);
    receive(requestVote({ term: 9 }));
    expect(log.appends).toEqual([]);
  });
});
