/** Reads a node's log for the archive, in small parts, so that the node is not delayed. */

import type { Log } from "../../ports/log.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { checksum } from "../../std/crc.ts";
import { LogObjectWriter, type LogRange, logObjectName } from "../log-object.ts";

const PART_BYTES = 256 * 1024;
const PART_ENTRIES = 4_096;

export type ReadableLog = Pick<Log, "firstIndex" | "term" | "entries">;

/**
 * Collects entries from ≤ index ≤ to. `turn` runs between parts.
 *
 * @param isWhole also more than an object has room for
 * @throws Error if the log has dropped them
 */
export async function collectEntries(
  log: ReadableLog,
  cluster: string,
  { first, last }: Pick<LogRange, "first" | "last">,
  turn: () => Promise<void>,
  isWhole = false,
): Promise<LogObjectWriter> {
  const writer = new LogObjectWriter(cluster, log.term(first - 1));
  for (let next: LogIndex = first; next <= last; next = writer.last + 1) {
    if (next < log.firstIndex()) throw new Error(`entry ${next} is no longer in the log`);
    const count = Math.min(PART_ENTRIES, last + 1 - next, isWhole ? PART_ENTRIES : writer.room);
    writer.add(log.entries(next, next + count, PART_BYTES));
    if (!isWhole && writer.room === 0) break;
    await turn();
  }
  return writer;
}

/** Whether the log, which must hold all entries of the object, has the same ones: then it makes an object of the same name. */
export async function hasSameEntries(
  log: ReadableLog,
  cluster: string,
  range: LogRange,
  turn: () => Promise<void>,
): Promise<boolean> {
  const writer = await collectEntries(log, cluster, range, turn, true);
  return logObjectName(writer.seal()) === logObjectName(range);
}

/** CRC-32 of the entry's payload; null if the log does not hold the entry. */
export function entryChecksum(log: ReadableLog, index: LogIndex): number | null {
  const [entry] = index < log.firstIndex() ? [] : log.entries(index, index + 1, 1);
  return entry === undefined ? null : checksum(entry.payload, 0, entry.payload.length);
}
