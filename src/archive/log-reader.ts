/**
 * Reads archived log entries in order, and compares objects that overlap.
 *
 * All objects with entries up to the end of the read are opened, also those that add nothing: if they differ, two clusters have
 * written to the archive, and there is no telling which entries are right.
 */

import { BalsaError } from "../model/errors.ts";
import type { Entry, EntryId, LogIndex, Term } from "../raft/entry.ts";
import { checksum } from "../std/crc.ts";
import { type Archive, ArchiveDamaged, type StoredLog } from "./archive.ts";
import { LOG_OBJECT_ENTRIES_MAX, type LogObject } from "./log-object.ts";

/** Why objects cannot be used, by the digest of a log object or the folder of a copy. Reads add to it, and plans avoid them. */
export type KnownDamage = Map<string, string>;

/** Entries that follow each other, from one object. */
export interface ArchivedEntries {
  readonly entries: readonly Entry[];
  /** Commit time of the last one, ms since 1970; 0: unknown. */
  readonly timeMs: number;
}

/** The entry before the first one that is read: that of a copy of the database. */
export interface ReadStart extends EntryId {
  /** CRC-32 of its payload; null or undefined: unknown. */
  readonly entryChecksum?: number | null;
}

/** The reader may lower `until` while it reads. */
export interface ReadLimit {
  until: LogIndex;
}

/** Objects that are fetched at the same time, so that the latency of a bucket hardly matters. */
const PARALLEL_MAX = 64;
/** The same in compressed bytes, which bounds the memory. */
const PARALLEL_BYTES = 16 * 1024 * 1024;

/** Returns null for a damaged object, and notes it. @throws an error of the store */
export async function readUsableLog(
  archive: Archive,
  damage: KnownDamage,
  range: StoredLog,
): Promise<LogObject | null> {
  if (damage.has(range.digest)) return null;
  try {
    return await archive.readLog(range);
  } catch (error) {
    if (!(error instanceof ArchiveDamaged)) throw error;
    damage.set(range.digest, error.message);
    return null;
  }
}

/**
 * Yields the entries after `after`, up to `limit.until` at least. It ends earlier, before the first entry that no usable object
 * contains.
 *
 * @throws BalsaError REFUSED if objects contradict each other; an error of the store
 */
export async function* readLog(
  archive: Archive,
  damage: KnownDamage,
  after: ReadStart,
  limit: ReadLimit = { until: Number.MAX_SAFE_INTEGER },
): AsyncGenerator<ArchivedEntries> {
  const seen = new SeenEntries(after);
  async function* accept(object: LogObject): AsyncGenerator<ArchivedEntries> {
    const { first, previousTerm, timeMs } = object.header;
    const entries = object.entries();
    const differing = seen.differenceFrom(entries, previousTerm);
    // Objects may agree up to the limit, and differ after it.
    if (differing !== null && differing > limit.until) return;
    if (differing !== null) throw await conflictAt(archive, differing, object.header.first);
    const fresh = entries.slice(seen.last + 1 - first);
    seen.add(fresh);
    if (fresh.length > 0) yield { entries: fresh, timeMs };
  }
  for await (const object of fetchObjects(archive, damage, after.index - 1, limit)) {
    if (object.header.first > seen.last + 1) {
      // A longer object sorts later, and may contain the entries in between.
      const longer = await findObjectWith(archive, damage, seen.last + 1);
      if (longer === null) return;
      yield* accept(longer);
      if (object.header.first > seen.last + 1) return;
    }
    yield* accept(object);
  }
}

/** @param first the first entry of the object that has revealed the conflict */
async function conflictAt(archive: Archive, index: LogIndex, first: LogIndex): Promise<BalsaError> {
  const keys: string[] = [];
  for await (const range of listObjects(archive, index - 1, { until: Math.max(index, first) })) {
    keys.push(archive.logKey(range));
  }
  return new BalsaError(
    "REFUSED",
    `the archive has two different log entries ${index}: two clusters with the id ${archive.cluster} have written to it, ` +
      `such as one that was started twice from the same disk. --accept-fork cannot choose between them. ` +
      `Restore up to --index ${index - 1}, or copy the archive and remove the wrong cluster's objects from the copy. ` +
      `The entry is in ${keys.join(", ")}, and in any folder of ${archive.cluster}/base/ with that index`,
  );
}

async function findObjectWith(
  archive: Archive,
  damage: KnownDamage,
  index: LogIndex,
): Promise<LogObject | null> {
  for await (const range of listObjects(archive, index - 1, { until: index })) {
    const object = await readUsableLog(archive, damage, range);
    if (object !== null) return object;
  }
  return null;
}

async function* listObjects(
  archive: Archive,
  after: LogIndex,
  limit: ReadLimit,
): AsyncGenerator<StoredLog> {
  for await (const range of archive.logs(after)) {
    // No object that ends later contains an entry up to the limit.
    if (range.last - LOG_OBJECT_ENTRIES_MAX >= limit.until) return;
    if (range.first <= limit.until) yield range;
  }
}

/** Fetches some objects ahead, and skips damaged ones. */
async function* fetchObjects(
  archive: Archive,
  damage: KnownDamage,
  after: LogIndex,
  limit: ReadLimit,
): AsyncGenerator<LogObject> {
  const fetching: { readonly range: StoredLog; readonly object: Promise<LogObject | null> }[] = [];
  let bytes = 0;
  async function* takeFirst(): AsyncGenerator<LogObject> {
    const next = fetching.shift();
    bytes -= next?.range.bytes ?? 0;
    if (next === undefined || next.range.first > limit.until) return;
    const object = await next.object;
    if (object !== null) yield object;
  }
  for await (const range of listObjects(archive, after, limit)) {
    const object = readUsableLog(archive, damage, range);
    // It is awaited later, or not at all.
    object.catch(() => undefined);
    fetching.push({ range, object });
    bytes += range.bytes;
    while (fetching.length >= PARALLEL_MAX || (bytes >= PARALLEL_BYTES && fetching.length > 1)) {
      yield* takeFirst();
    }
  }
  while (fetching.length > 0) yield* takeFirst();
}

/** Remembers the last entries, as many as a later object can contain again. */
class SeenEntries {
  readonly #after: EntryId;
  /** The first entry that is remembered. */
  readonly #first: LogIndex;
  readonly #terms = new Float64Array(LOG_OBJECT_ENTRIES_MAX);
  readonly #checksums = new Uint32Array(LOG_OBJECT_ENTRIES_MAX);
  last: LogIndex;

  constructor(after: ReadStart) {
    const { index, term, entryChecksum = null } = after;
    this.#after = after;
    this.last = index;
    this.#first = entryChecksum === null ? index + 1 : index;
    this.#terms[index % LOG_OBJECT_ENTRIES_MAX] = term;
    this.#checksums[index % LOG_OBJECT_ENTRIES_MAX] = entryChecksum ?? 0;
  }

  add(entries: readonly Entry[]): void {
    for (const { index, term, payload } of entries) {
      this.#terms[index % LOG_OBJECT_ENTRIES_MAX] = term;
      this.#checksums[index % LOG_OBJECT_ENTRIES_MAX] = checksum(payload, 0, payload.length);
      this.last = index;
    }
  }

  /** @returns the first entry that was seen with another content; null: none */
  differenceFrom(entries: readonly Entry[], previousTerm: Term): LogIndex | null {
    const before = (entries[0]?.index ?? 0) - 1;
    const term = before === this.#after.index ? this.#after.term : this.#termOf(before);
    if (term !== null && term !== previousTerm) return before;
    for (const { index, term, payload } of entries) {
      if (index > this.last) return null;
      const known = this.#termOf(index);
      if (known === null) continue;
      const sum = this.#checksums[index % LOG_OBJECT_ENTRIES_MAX];
      if (known !== term || sum !== checksum(payload, 0, payload.length)) return index;
    }
    return null;
  }

  /** Null if the entry is not remembered. */
  #termOf(index: LogIndex): Term | null {
    const first = Math.max(this.#first, this.last - LOG_OBJECT_ENTRIES_MAX + 1);
    if (index < first || index > this.last) return null;
    return this.#terms[index % LOG_OBJECT_ENTRIES_MAX] ?? null;
  }
}
