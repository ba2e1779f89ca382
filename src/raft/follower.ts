/** How a follower responds to its leader and forwards reads to it (§5.2, §5.3). */

import type { Core } from "./core.ts";
import type { EntryId, LogIndex, NodeId } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import type { AppendEntries, AppendEntriesResult, Heartbeat, ReadIndexResult } from "./message.ts";
import { becomeFollower } from "./roles.ts";

export function onAppendEntries(core: Core, message: AppendEntries): void {
  const { log } = core;
  const { from, prevLogIndex, prevLogTerm, entries } = message;
  if (prevLogIndex < core.commitIndex) {
    // This message is stale. All committed entries already match, so leave the log unchanged (trap
    // D6).
    acknowledge(core, from, core.commitIndex);
    return;
  }
  if (!log.matches(prevLogIndex, prevLogTerm)) {
    // The hint is the last entry at which the logs may still agree, which lets the leader skip
    // whole terms (trap D5).
    const start = Math.min(prevLogIndex, log.lastIndex);
    answerAppend(core, from, prevLogIndex, log.findConflictByTerm(start, prevLogTerm));
    return;
  }
  const lastNew = prevLogIndex + entries.length;
  log.merge(entries, core.commitIndex);
  // §5.3: entries after the last new one may still be replaced.
  core.commitTo(Math.min(message.leaderCommit, lastNew));
  acknowledge(core, from, lastNew);
}

/** Confirms that this log matches the leader's up to `index`. */
export function acknowledge(core: Core, to: NodeId, index: LogIndex): void {
  answerAppend(core, to, index, null);
}

function answerAppend(core: Core, to: NodeId, index: LogIndex, hint: EntryId | null): void {
  const result: AppendEntriesResult = {
    kind: "AppendEntriesResult",
    from: core.id,
    to,
    term: core.currentTerm,
    index,
    rejected: hint !== null,
    hintIndex: hint?.index ?? 0,
    hintTerm: hint?.term ?? 0,
  };
  core.sendWhenStored(core.options.awaitsCommit ? { ...result, awaitsCommit: true } : result);
}

export function onHeartbeat(core: Core, message: Heartbeat): void {
  // A deposed leader may still be relying on the log of this node's predecessor (trap A12).
  const isForPredecessor = !core.mayVote && message.leaderCommit > core.log.lastIndex;
  if (!isForPredecessor) core.commitTo(message.leaderCommit);
  // This node cannot store entries right now. Responding could prop up a leader that is unable to
  // commit (trap D1).
  if (core.isHung) return;
  core.send.push({
    kind: "HeartbeatResult",
    from: core.id,
    to: message.from,
    term: core.currentTerm,
    readPosition: message.readPosition,
  });
}

/**
 * Treats part of a message from the leader as a heartbeat that commits no entry and confirms no
 * read.
 */
export function onReceiving(core: Core, from: NodeId): void {
  if (core.leadership !== null || core.termLeader !== from) return;
  // A lost packet may have stalled the message for longer than the election timeout.
  if (core.leader !== from) becomeFollower(core, core.currentTerm, from);
  core.electionElapsed = 0;
  if (core.isHung) return;
  core.send.push({
    kind: "HeartbeatResult",
    from: core.id,
    to: from,
    term: core.currentTerm,
    readPosition: 0,
    isReceiving: true,
  });
}

/**
 * Requests a read index from the leader. Refuses if no leader is known or too many reads are
 * pending.
 */
export function forwardRead(core: Core, context: number): "accepted" | "refused" {
  const { leader, forwarded, options } = core;
  if (leader === NO_NODE || forwarded.isFull) return "refused";
  // The read needs a timeout, because the request or its response may be lost. It takes two
  // round trips, each of which can last almost an election timeout.
  const wireContext = forwarded.add(context, core.ticks + 2 * options.electionTicks);
  core.send.push({
    kind: "ReadIndex",
    from: core.id,
    to: leader,
    term: 0,
    context: wireContext,
  });
  return "accepted";
}

export function onReadIndexResult(core: Core, message: ReadIndexResult): void {
  const context = core.forwarded.take(message.context);
  if (context === null) return;
  core.readStates.push({ context, index: message.index });
}
