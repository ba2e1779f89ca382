/**
 * Decides whether a transaction that has lost its database's lock may be replayed. Its program may
 * have relied on the lock for more than its own steps, such as a read on another connection, so no
 * other write to the database may have been logged since.
 */

import { type Failure, failure } from "../../model/errors.ts";
import type { Engine } from "../../ports/engine.ts";
import type { LogReader } from "../../raft/effect.ts";
import type { Entry, EntryId, LogIndex } from "../../raft/entry.ts";

/** The entries are read on the main thread, so a longer gap counts as a write. */
const GAP_MAX = { entries: 50_000, bytes: 16 * 1024 * 1024 };

export const LOCK_LOST: Failure = failure(
  "TRANSACTION_ABORTED",
  "the transaction was rolled back, because it was interrupted and another write may have changed " +
    "its database in the meantime; it can be retried",
  "not-applied",
  { reason: "conflict" },
);

export interface LockGap {
  readonly database: string;
  /** The last entry of the leader that gave the transaction its lock, which may have been lost. */
  readonly lockedAt: EntryId;
  /** The last entry before the transaction got the lock again. */
  readonly through: LogIndex;
}

/** Whether the log shows that the database has not been written to during the gap. */
export function isUnwritten(
  log: LogReader,
  engine: Pick<Engine, "writtenDatabaseOf">,
  { database, lockedAt, through }: LockGap,
): boolean {
  const floor = Math.max(log.firstIndex() - 1, through - GAP_MAX.entries);
  if (through > log.lastIndex()) return false;
  // A write whose entry was lost, and which a later leader has executed again, is in the gap too:
  // a read may have missed it in between.
  let before = Math.min(lockedAt.index, through);
  while (before >= floor && log.term(before) > lockedAt.term) before -= 1;
  if (before < floor) return false;
  const gap = before < through ? log.entries(before + 1, through + 1, GAP_MAX.bytes) : [];
  const isWrite = ({ kind, payload }: Entry): boolean =>
    kind === "command" && engine.writtenDatabaseOf(payload) === database;
  return gap.length === through - before && !gap.some(isWrite);
}
