/** Reads a node's log for archiving, in small chunks so that the event loop stays responsive. */

import type { Log } from "../../ports/log.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { checksum } from "../../std/crc.ts";
import { readCommitTime } from "../../wire/log-codec.ts";
import {
  type LogObjectHeader,
  LogObjectWriter,
  type LogRange,
  logObjectName,
} from "../log-object.ts";

const CHUNK_BYTES = 256 * 1024;
const CHUNK_ENTRIES = 4_096;
const UNTIMED_ENTRIES_MAX = 16;

export type ReadableLog = Pick<Log, "firstIndex" | "term" | "entries">;

/** The header fields that do not come from the log. */
type Origin = Pick<LogObjectHeader, "cluster" | "salt">;

/**
 * Collects the entries from `first` to `last` into a log object, awaiting `turn` between chunks.
 *
 * @param ignoreLimit collect the whole range even if it exceeds the size limit of an object
 * @throws Error if the entries have been compacted away
 */
export async function collectEntries(
  log: ReadableLog,
  { cluster, salt }: Origin,
  { first, last }: Pick<LogRange, "first" | "last">,
  turn: () => Promise<void>,
  ignoreLimit = false,
): Promise<LogObjectWriter> {
  const writer = new LogObjectWriter(cluster, log.term(first - 1), salt);
  for (let next: LogIndex = first; next <= last; next = writer.last + 1) {
    if (next < log.firstIndex()) throw new Error(`entry ${next} is no longer in the log`);
    const count = Math.min(
      CHUNK_ENTRIES,
      last + 1 - next,
      ignoreLimit ? CHUNK_ENTRIES : writer.room,
    );
    writer.add(log.entries(next, next + count, CHUNK_BYTES));
    if (!ignoreLimit && writer.room === 0) break;
    await turn();
  }
  return writer;
}

/**
 * Checks whether the log has the same entries as an object, by recomputing the object's name. The
 * log must cover its range.
 */
export async function hasSameEntries(
  log: ReadableLog,
  origin: Origin,
  range: LogRange,
  turn: () => Promise<void>,
): Promise<boolean> {
  const writer = await collectEntries(log, origin, range, turn, true);
  return logObjectName(writer.seal()) === logObjectName(range);
}

/** Returns the first commit time among the few entries from `first` to at most `last`, or null. */
export function firstCommitMs(log: ReadableLog, first: LogIndex, last: LogIndex): number | null {
  const from = Math.max(first, log.firstIndex());
  // Elections and membership changes add entries without a time.
  for (let index = from; index <= Math.min(last, from + UNTIMED_ENTRIES_MAX); index += 1) {
    const [entry] = log.entries(index, index + 1, 1);
    const timeMs = entry?.kind === "command" ? readCommitTime(entry.payload) : 0;
    if (timeMs > 0) return timeMs;
  }
  return null;
}

/** Returns the CRC-32 of an entry's payload, or null if the entry is not in the log. */
export function entryChecksum(log: ReadableLog, index: LogIndex): number | null {
  const [entry] = index < log.firstIndex() ? [] : log.entries(index, index + 1, 1);
  return entry === undefined ? null : checksum(entry.payload, 0, entry.payload.length);
}
