/**
 * Detects that a leader has committed other entries than this node (docs/decisions/membership.md).
 * Raft excludes that unless a voter has forgotten entries, and its core would reject that leader's appends forever.
 */

import type { Log } from "../../ports/log.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";

type Terms = Pick<Log, "firstIndex" | "lastIndex" | "term">;

/**
 * Compares only entries that both nodes have committed, so the message may be of any term and any age.
 *
 * @param committed this node's entries up to here are committed and stored
 * @returns an index at which the two logs differ; 0: the message shows none
 */
export function conflictIndex(message: Message, log: Terms, committed: LogIndex): LogIndex {
  if (message.kind === "InstallSnapshot") {
    const { lastIncludedIndex: index, lastIncludedTerm: term } = message;
    return index <= committed && differs(log, index, term) ? index : 0;
  }
  if (message.kind !== "AppendEntries") return 0;
  const { prevLogIndex, prevLogTerm, entries, leaderCommit } = message;
  // If the last common entry matches, so do all before it.
  const index = Math.min(committed, leaderCommit, prevLogIndex + entries.length);
  if (index < prevLogIndex) return 0;
  const term = entries[index - prevLogIndex - 1]?.term ?? prevLogTerm;
  return differs(log, index, term) ? index : 0;
}

export function conflictReason(leader: number, index: LogIndex): string {
  return (
    `its committed entry ${index} conflicts with that of the leader, node ${leader}: the other nodes have lost writes, ` +
    "probably because one started on an older copy of its directory. Stop this node, move its directory away, " +
    "and start it with an empty one. Keep the old directory: it may be the only one with these writes"
  );
}

function differs(log: Terms, index: LogIndex, term: number): boolean {
  if (index > log.lastIndex()) return false;
  const dropped = log.firstIndex() - 1;
  // Terms never decrease along a log.
  return index < dropped ? term > log.term(dropped) : term !== log.term(index);
}
