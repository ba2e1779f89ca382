/**
 * Reads archived log entries in order and compares overlapping objects.
 *
 * Every object in the requested range is read, even if it adds no entries. If two objects disagree,
 * two clusters have written to the archive, and there is no way to tell which entries are right.
 */

import { BalsaError } from "../model/errors.ts";
import type { Entry, EntryId, LogIndex, Term } from "../raft/entry.ts";
import { checksum } from "../std/crc.ts";
import { type Archive, ArchiveDamaged, type StoredLog } from "./archive.ts";
import { LOG_OBJECT_ENTRIES_MAX, type LogObject, type LogRange } from "./log-object.ts";

/**
 * Maps the digest of a log object, or the folder of a base copy, to the reason it is unusable.
 * The map is filled in during reads, and the planner avoids the objects listed in it.
 */
export type KnownDamage = Map<string, string>;

/** Consecutive entries from one log object. */
export interface ArchivedEntries {
  readonly entries: readonly Entry[];
  /** Commit time of the last entry in milliseconds since the epoch, or 0 if unknown. */
  readonly timeMs: number;
}

/** The entry just before the first one to read, normally the last entry of a base copy. */
export interface ReadStart extends EntryId {
  /** CRC-32 of the entry's payload, if known. */
  readonly entryChecksum?: number | null;
}

/** Where a read ends. The caller may lower `until` while reading. */
export interface ReadLimit {
  until: LogIndex;
}

/** Maximum number of concurrent downloads, enough to hide the latency of a bucket. */
const PARALLEL_MAX = 64;
/** Maximum compressed bytes in flight, which bounds memory use. */
const PARALLEL_BYTES = 16 * 1024 * 1024;

/**
 * Reads a log object. If the object is damaged, adds it to `damage` and returns null.
 * @throws a store error
 */
export async function readUsableLog(
  archive: Archive,
  damage: KnownDamage,
  range: LogRange,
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
 * Yields the entries after `after`, at least up to `limit.until`. Stops early at the first entry
 * that is not in any usable object.
 *
 * @throws BalsaError REFUSED if objects contradict each other; otherwise a store error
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
    // A conflict beyond the limit does not affect this read.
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

/**
 * Builds the error for a conflict at `index`.
 * @param first the first entry of the object that revealed the conflict
 */
async function conflictAt(archive: Archive, index: LogIndex, first: LogIndex): Promise<BalsaError> {
  const keys: string[] = [];
  for await (const range of listObjects(archive, index - 1, { until: Math.max(index, first) })) {
    keys.push(archive.logKey(range));
  }
  return new BalsaError(
    "REFUSED",
    `the archive has two different versions of log entry ${index}: two clusters with the id ${archive.cluster} ` +
      `have written to it, for example because a disk image was started twice. --accept-fork cannot choose between them. ` +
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
    // Objects that end even later cannot contain an entry at or before the limit.
    if (range.last - LOG_OBJECT_ENTRIES_MAX >= limit.until) return;
    if (range.first <= limit.until) yield range;
  }
}

/** Downloads log objects with read-ahead, skipping damaged ones. */
export async function* fetchObjects(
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
    // Avoid an unhandled rejection: the promise is awaited later, if at all.
    object.catch(() => undefined);
    fetching.push({ range, object });
    bytes += range.bytes;
    while (fetching.length >= PARALLEL_MAX || (bytes >= PARALLEL_BYTES && fetching.length > 1)) {
      yield* takeFirst();
    }
  }
  while (fetching.length > 0) yield* takeFirst();
}

/**
 * Remembers the most recent entries, going back far enough to cover any overlap with a later
 * object.
 */
class SeenEntries {
  readonly #after: EntryId;
  /** The first entry whose checksum is known. */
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

  /** Returns the first entry that differs from what was seen earlier, or null if all match. */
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

  /** Returns an entry's term, or null if the entry is outside the remembered range. */
  #termOf(index: LogIndex): Term | null {
    const first = Math.max(this.#first, this.last - LOG_OBJECT_ENTRIES_MAX + 1);
    if (index < first || index > this.last) return null;
    return this.#terms[index % LOG_OBJECT_ENTRIES_MAX] ?? null;
  }
}
