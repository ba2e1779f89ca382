/** The loop that drives the Raft core: order of writes and messages. The test completes the log's writes. */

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
  logOf,
  requestVote,
  voted,
} from "../raft/raft-harness.ts";
import { Clock, FakeLog } from "./fakes.ts";

/** A log whose writes complete when the test calls for it. */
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

function aLoop() {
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
  const receive = (message: Message): void => {
    loop.step({ kind: "message", message });
    clock.advance(1);
  };
  return { clock, log, stored, loop, sent, applicable, broken, receive };
}

/** Elected by 2 in term 6; its no-op is stored, and acknowledged by 2, so that it is committed. */
function aLeadingLoop() {
  const made = aLoop();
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

describe("the loop that drives the core", () => {
  test("A1: the acknowledgement of an entry is sent only after the log has stored it", () => {
    const { clock, log, sent, receive } = aLoop();
    receive(requestVote({ term: 6, lastLogIndex: 0, lastLogTerm: 0 }));
    expect(log.appends).toMatchObject([{ hardState: { currentTerm: 6, votedFor: 2 } }]);
    expect(sent).toEqual([]);
    log.appends[0]?.done();
    clock.advance(1);
    expect(sent).toEqual([voted({ term: 6, from: 1, to: 2 })]);
  });

  test("D8: entries of one turn are stored by one write and acknowledged by one message", () => {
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

  test("a completion after the loop was stopped sends nothing", () => {
    const { clock, log, loop, sent, receive } = aLoop();
    receive(requestVote({ term: 6 }));
    loop.stop();
    log.appends[0]?.done();
    clock.advance(1);
    expect(sent).toEqual([]);
  });

  test("the commit index is sent alone after a short delay if no entry carries it", () => {
    const { clock, sent } = aLeadingLoop();
    expect(sent).toEqual([]);
    clock.advance(5);
    // Node 3 has not answered yet, and gets the commit index with its entry.
    expect(sent).toMatchObject([{ kind: "AppendEntries", to: 2, entries: [], leaderCommit: 1 }]);
  });

  test("the commit index is sent with the next entry if one comes in time", () => {
    const { clock, loop, sent } = aLeadingLoop();
    loop.propose(bytes("a"));
    clock.advance(5);
    const toFollower = sent.filter(({ to }) => to === 2);
    expect(toFollower).toMatchObject([
      { kind: "AppendEntries", entries: [{ index: 2 }], leaderCommit: 1 },
    ]);
  });

  test("a broken invariant stops the loop, and no effect is performed afterwards", () => {
    const { log, broken, receive } = aLoop();
    receive({ kind: "Heartbeat", from: 2, to: 1, term: 5, leaderCommit: 9, readPosition: 0 });
    expect(broken).toMatchObject([{ message: "told to commit 9, but the log ends at 0" }]);
    receive(requestVote({ term: 9 }));
    expect(log.appends).toEqual([]);
  });
});
