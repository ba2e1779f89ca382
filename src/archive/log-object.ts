/**
 * The format of an archived piece of the log: consecutive entries in a gzip file.
 *
 * Its content is a line of JSON, which ends with a line feed, and then the entries. Each entry is
 *
 *   0  4  length of the payload, little-endian
 *   4  1  kind: 1 command, 2 noop, 3 configuration
 *   5  6  term, little-endian
 *  11  n  payload; of a command: balsa.v1.Command in proto/
 *
 * The name is `<last index>-<first index>-<digest>.gz`. The last index comes first, so that a listing which begins after an
 * index finds all objects with later entries. The digest is a SHA-256 of entries and header: objects with different content
 * never have the same name, and a damaged one is detected.
 */

import { createHash, type Hash } from "node:crypto";
import { promisify } from "node:util";
import { gunzip, gunzipSync, gzip } from "node:zlib";
import type { Entry, EntryKind, LogIndex, Term } from "../raft/entry.ts";
import { readCommitTime } from "../wire/log-codec.ts";

/** Most entries of an object. A reader keeps as many in memory, to compare overlapping objects. */
export const LOG_OBJECT_ENTRIES_MAX = 65_536;
/** Payload bytes after which an object is complete. One entry may be larger. */
export const LOG_OBJECT_BYTES = 8 * 1024 * 1024;

const VERSION = 1;
const ENTRY_HEADER_BYTES = 11;
const DIGEST_DIGITS = 32;
const LINE_FEED = 10;
const KIND_CODES: Record<EntryKind, number> = { command: 1, noop: 2, configuration: 3 };
const KINDS: readonly (EntryKind | undefined)[] = [undefined, "command", "noop", "configuration"];

const compress = promisify<Uint8Array, { level: number }, Buffer>(gzip);
const decompress = promisify<Uint8Array, { chunkSize: number }, Buffer>(gunzip);
/** Output of one step of the decompression: the default of 16 KiB causes many. */
const STEP_BYTES = 1024 * 1024;
/** Smaller objects are decompressed without another thread, which would take longer. */
const SMALL_BYTES = 32 * 1024;

/** Facts in the name of an object. */
export interface LogRange {
  readonly first: LogIndex;
  readonly last: LogIndex;
  readonly digest: string;
}

export interface LogObjectHeader {
  readonly balsa: "log";
  readonly version: number;
  readonly cluster: string;
  readonly first: LogIndex;
  readonly last: LogIndex;
  /** Term of the entry before the first one. */
  readonly previousTerm: Term;
  /** Log time of the last entry that has one, ms since 1970; 0: none has. */
  readonly timeMs: number;
}

export interface LogObject {
  readonly header: LogObjectHeader;
  /** Made when they are needed: many objects that are read ahead would burden the garbage collector. */
  entries(): Entry[];
}

/** Digits of an index in a name: with them, the order of names is that of indexes. */
export function indexText(index: LogIndex): string {
  return String(index).padStart(16, "0");
}

export function logObjectName({ first, last, digest }: LogRange): string {
  return `${indexText(last)}-${indexText(first)}-${digest}.gz`;
}

/** Null if it is not the name of an object of the log. */
export function parseLogObjectName(name: string): LogRange | null {
  const [, last, first, digest] = /^(\d{16})-(\d{16})-([0-9a-f]{32})\.gz$/.exec(name) ?? [];
  if (last === undefined || first === undefined || digest === undefined) return null;
  return { first: Number(first), last: Number(last), digest };
}

/** Collects entries for an object. Entries are copied, so their payloads may change afterwards. */
export class LogObjectWriter {
  readonly #cluster: string;
  readonly #previousTerm: Term;
  readonly #hash: Hash = createHash("sha256");
  readonly #chunks: Buffer[] = [];
  #first: LogIndex = 0;
  #last: LogIndex = 0;
  #timeMs = 0;
  #payloadBytes = 0;

  constructor(cluster: string, previousTerm: Term) {
    this.#cluster = cluster;
    this.#previousTerm = previousTerm;
  }

  get last(): LogIndex {
    return this.#last;
  }

  /** Entries that may be added; 0: it is complete. */
  get room(): number {
    if (this.#last === 0) return LOG_OBJECT_ENTRIES_MAX;
    if (this.#payloadBytes >= LOG_OBJECT_BYTES) return 0;
    return LOG_OBJECT_ENTRIES_MAX - (this.#last - this.#first + 1);
  }

  /** `entries`: at least one, which follow those before. */
  add(entries: readonly Entry[]): void {
    let bytes = 0;
    for (const { payload } of entries) bytes += ENTRY_HEADER_BYTES + payload.length;
    const chunk = Buffer.allocUnsafe(bytes);
    let at = 0;
    for (const { term, kind, payload } of entries) {
      chunk.writeUInt32LE(payload.length, at);
      chunk[at + 4] = KIND_CODES[kind];
      chunk.writeUIntLE(term, at + 5, 6);
      chunk.set(payload, at + ENTRY_HEADER_BYTES);
      at += ENTRY_HEADER_BYTES + payload.length;
    }
    this.#hash.update(chunk);
    this.#chunks.push(chunk);
    this.#payloadBytes += bytes;
    if (this.#first === 0) this.#first = entries[0]?.index ?? 0;
    this.#last = entries.at(-1)?.index ?? 0;
    this.#timeMs = lastTimeOf(entries) || this.#timeMs;
  }

  /** Nothing can be added afterwards. @returns what the name says */
  seal(): LogRange {
    const header: LogObjectHeader = {
      balsa: "log",
      version: VERSION,
      cluster: this.#cluster,
      first: this.#first,
      last: this.#last,
      previousTerm: this.#previousTerm,
      timeMs: this.#timeMs,
    };
    const line = Buffer.from(`${JSON.stringify(header)}\n`);
    const digest = this.#hash.update(line).digest("hex").slice(0, DIGEST_DIGITS);
    this.#chunks.unshift(line);
    return { first: this.#first, last: this.#last, digest };
  }

  /** The object's content, after `seal`. */
  compress(): Promise<Buffer> {
    return compress(Buffer.concat(this.#chunks), { level: 1 });
  }
}

function lastTimeOf(entries: readonly Entry[]): number {
  for (let at = entries.length - 1; at >= 0; at -= 1) {
    const entry = entries[at];
    const timeMs = entry?.kind === "command" ? readCommitTime(entry.payload) : 0;
    if (timeMs > 0) return timeMs;
  }
  return 0;
}

/** @throws Error if the object is damaged, of an unknown version, or not what its name says */
export async function decodeLogObject(
  cluster: string,
  range: LogRange,
  content: Uint8Array,
): Promise<LogObject> {
  const isSmall = content.length < SMALL_BYTES;
  const bytes = isSmall
    ? gunzipSync(content)
    : await decompress(content, { chunkSize: STEP_BYTES });
  const end = bytes.indexOf(LINE_FEED) + 1;
  const line = bytes.subarray(0, end);
  const digest = createHash("sha256").update(bytes.subarray(end)).update(line).digest("hex");
  if (end === 0 || digest.slice(0, DIGEST_DIGITS) !== range.digest) {
    throw new Error("its content is damaged");
  }
  const header = JSON.parse(line.toString()) as LogObjectHeader;
  if (header.version !== VERSION) {
    throw new Error(`it has version ${header.version}, and this program knows ${VERSION}`);
  }
  const { first, last } = header;
  if (header.cluster !== cluster || first !== range.first || last !== range.last) {
    throw new Error(`it holds entries ${first} to ${last} of cluster ${header.cluster}`);
  }
  return { header, entries: () => readEntries(bytes, end, header) };
}

function readEntries(bytes: Buffer, from: number, { first, last }: LogObjectHeader): Entry[] {
  const entries: Entry[] = [];
  let at = from;
  for (let index = first; index <= last; index += 1) {
    const kind = KINDS[bytes[at + 4] ?? 0];
    if (kind === undefined) throw new Error(`its entry ${index} is of an unknown kind`);
    const payloadAt = at + ENTRY_HEADER_BYTES;
    const end = payloadAt + bytes.readUInt32LE(at);
    const term = bytes.readUIntLE(at + 5, 6);
    entries.push({ index, term, kind, payload: bytes.subarray(payloadAt, end) });
    at = end;
  }
  if (at !== bytes.length) throw new Error(`it does not end with entry ${last}`);
  return entries;
}
