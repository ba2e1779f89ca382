/**
 * Detects when the leader's committed entries conflict with this node's
 * (docs/decisions/consensus.md#older-copies). Raft rules this out unless a voter has lost entries,
 * in which case the core would reject the leader's appends forever.
 */

import type { Log } from "../../ports/log.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";

type Terms = Pick<Log, "firstIndex" | "lastIndex" | "term">;

/**
 * Compares only entries that both nodes have committed, so the message's term and age do not
 * matter.
 *
 * @param committed the index up to which this node's entries are committed and stored
 * @returns an index at which the two logs differ, or 0 if the message reveals no conflict
 */
export function conflictIndex(message: Message, log: Terms, committed: LogIndex): LogIndex {
  if (message.kind === "InstallSnapshot") {
    const { lastIncludedIndex: index, lastIncludedTerm: term } = message;
    return index <= committed && differs(log, index, term) ? index : 0;
  }
  if (message.kind !== "AppendEntries") return 0;
  const { prevLogIndex, prevLogTerm, entries, leaderCommit } = message;
  // If the last common entry matches, all earlier entries match too.
  const index = Math.min(committed, leaderCommit, prevLogIndex + entries.length);
  if (index < prevLogIndex) return 0;
  const term = entries[index - prevLogIndex - 1]?.term ?? prevLogTerm;
  return differs(log, index, term) ? index : 0;
}

export function conflictReason(leader: number, index: LogIndex): string {
  return (
    `its committed entry ${index} conflicts with the log of the leader, node ${leader}: the other nodes have lost writes, ` +
    "probably because one of them was started from an older copy of its directory. Stop this node, move its directory aside, " +
    "and restart it with an empty one. Keep the old directory, which may hold the only copy of these writes"
  );
}

function differs(log: Terms, index: LogIndex, term: number): boolean {
  if (index > log.lastIndex()) return false;
  const dropped = log.firstIndex() - 1;
  // Terms never decrease from one log entry to the next.
  return index < dropped ? term > log.term(dropped) : term !== log.term(index);
}
