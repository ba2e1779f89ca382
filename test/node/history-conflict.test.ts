import { expect, test } from "vitest";
import { conflictIndex } from "../../src/node/consensus/history-conflict.ts";
import type { Message } from "../../src/raft/message.ts";

/** Entries 5 to 9, all in term 2, follow a snapshot at entry 4. Entries up to 8 are committed. */
const log = { firstIndex: () => 5, lastIndex: () => 9, term: () => 2 };
const COMMITTED = 8;

/**
 * `terms` lists the term of the previous entry, followed by the terms of the entries being sent.
 */
function append(prevLogIndex: number, terms: number[], leaderCommit: number): Message {
  const [prevLogTerm, ...rest] = terms;
  const entries = rest.map((term, at) => ({ index: prevLogIndex + 1 + at, term }));
  return { kind: "AppendEntries", prevLogIndex, prevLogTerm, entries, leaderCommit } as never;
}

function snapshot(lastIncludedIndex: number, lastIncludedTerm: number): Message {
  return { kind: "InstallSnapshot", lastIncludedIndex, lastIncludedTerm } as Message;
}

test.each([
  ["a different term before the entries it sends", append(8, [3], 20), 8],
  ["a different term among the entries it sends", append(6, [2, 3, 3, 3], 7), 7],
  ["a later term at a compacted index", append(2, [2, 3], 3), 3],
  ["a snapshot with a different term", snapshot(7, 3), 7],
])("a conflict is detected if the leader has committed %s", (_, message, index) => {
  expect(conflictIndex(message, log, COMMITTED)).toBe(index);
});

test.each([
  ["the same entries", append(6, [2, 2, 2], 8)],
  ["an entry that replaces an uncommitted one", append(8, [2, 3], 9)],
  ["a probe after the committed entries", append(9, [3], 9)],
  ["an entry that a deposed leader never committed", append(5, [2, 1], 5)],
  ["an earlier term at a compacted index", append(2, [1, 1], 3)],
  ["a snapshot after the committed entries", snapshot(9, 3)],
])("a message with %s is not a conflict", (_, message) => {
  expect(conflictIndex(message, log, COMMITTED)).toBe(0);
});
