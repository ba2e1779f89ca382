/**
 * The format of a log object: consecutive entries in a gzip file.
 *
 * The content is a newline-terminated JSON header followed by the entries, each with this layout:
 *
 *   0  4  length of the payload, little-endian
 *   4  1  kind: 1 command, 2 noop, 3 configuration
 *   5  6  term, little-endian
 *  11  n  payload; for a command, balsa.v1.Command in proto/
 *
 * The name is `<last index>-<first index>-<digest>.gz`. The last index comes first, so that a
 * listing that starts after an index finds every object with later entries. The digest is a SHA-256
 * of the entries and the header, so objects with different content never share a name, and
 * corruption is detected.
 */

import { createHash, type Hash } from "node:crypto";
import type { Entry, LogIndex, Term } from "../raft/entry.ts";
import { KIND_CODES, KINDS_BY_CODE } from "../std/entry-kind-codes.ts";
import { upgradeAdvice, versionAdvice } from "../std/upgrade-advice.ts";
import { readCommitTime } from "../wire/log-codec.ts";
import { compress, decompress } from "./compression.ts";

/**
 * Maximum entries per object. A reader remembers this many entries to compare overlapping objects.
 */
export const LOG_OBJECT_ENTRIES_MAX = 65_536;
/** An object is full once it holds this many payload bytes. A single entry may exceed the limit. */
export const LOG_OBJECT_BYTES = 8 * 1024 * 1024;

const VERSION = 3;
const ENTRY_HEADER_BYTES = 11;
const DIGEST_DIGITS = 32;
const LINE_FEED = 10;

/**
 * Thrown when an object is intact but has a format version that this build cannot read. The message
 * says what to do.
 */
export class OtherFormat extends Error {
  constructor(found: number, own: number) {
    super(versionAdvice(found, own, "balsa restore URL FILE --latest"));
  }
}

/** The fields encoded in a log object's name. */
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
  /**
   * The latest log time in the object, in milliseconds since the epoch, or 0 if no entry has a
   * timestamp.
   */
  readonly timeMs: number;
  /** In an encrypted archive, the `StoreEncryption.salt` of the node that wrote the object. */
  readonly salt?: string | undefined;
}

export interface LogObject {
  readonly header: LogObjectHeader;
  /**
   * Decodes the entries on demand, so that prefetched objects put little pressure on the garbage
   * collector.
   */
  entries(): Entry[];
}

/** Zero-pads an index, so that names sort in index order. */
export function indexText(index: LogIndex): string {
  return String(index).padStart(16, "0");
}

export function logObjectName({ first, last, digest }: LogRange): string {
  return `${indexText(last)}-${indexText(first)}-${digest}.gz`;
}

/** Parses the name of a log object. Returns null for any other name. */
export function parseLogObjectName(name: string): LogRange | null {
  const [, last, first, digest] = /^(\d{16})-(\d{16})-([0-9a-f]{32})\.gz$/.exec(name) ?? [];
  if (last === undefined || first === undefined || digest === undefined) return null;
  return { first: Number(first), last: Number(last), digest };
}

/** Builds a log object. Entries are copied, so the caller may reuse their payloads. */
export class LogObjectWriter {
  readonly #cluster: string;
  readonly #previousTerm: Term;
  readonly #salt: string | undefined;
  readonly #hash: Hash = createHash("sha256");
  readonly #chunks: Buffer[] = [];
  #first: LogIndex = 0;
  #last: LogIndex = 0;
  #timeMs = 0;
  #payloadBytes = 0;

  constructor(cluster: string, previousTerm: Term, salt?: string) {
    this.#cluster = cluster;
    this.#previousTerm = previousTerm;
    this.#salt = salt;
  }

  get last(): LogIndex {
    return this.#last;
  }

  /** The number of entries that can still be added, or 0 if the object is full. */
  get room(): number {
    if (this.#last === 0) return LOG_OBJECT_ENTRIES_MAX;
    if (this.#payloadBytes >= LOG_OBJECT_BYTES) return 0;
    return LOG_OBJECT_ENTRIES_MAX - (this.#last - this.#first + 1);
  }

  /** Appends one or more entries, which must directly follow those already added. */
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

  /** Finishes the object. No entries can be added afterward. @returns the fields of its name */
  seal(): LogRange {
    const header: LogObjectHeader = {
      balsa: "log",
      version: VERSION,
      cluster: this.#cluster,
      first: this.#first,
      last: this.#last,
      previousTerm: this.#previousTerm,
      timeMs: this.#timeMs,
      salt: this.#salt,
    };
    const line = Buffer.from(`${JSON.stringify(header)}\n`);
    const digest = this.#hash.update(line).digest("hex").slice(0, DIGEST_DIGITS);
    this.#chunks.unshift(line);
    return { first: this.#first, last: this.#last, digest };
  }

  /** Returns the compressed content. Call `seal` first. */
  compress(): Promise<Buffer> {
    return compress(Buffer.concat(this.#chunks));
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

/**
 * Parses a log object.
 * @throws OtherFormat, or Error if it is damaged or does not match its name
 */
export async function decodeLogObject(
  cluster: string,
  range: LogRange,
  content: Uint8Array,
): Promise<LogObject> {
  const bytes = await decompress(content);
  const end = bytes.indexOf(LINE_FEED) + 1;
  const line = bytes.subarray(0, end);
  const digest = createHash("sha256").update(bytes.subarray(end)).update(line).digest("hex");
  if (end === 0 || digest.slice(0, DIGEST_DIGITS) !== range.digest) {
    throw new Error("its content is damaged");
  }
  const header = JSON.parse(line.toString()) as LogObjectHeader;
  if (header.version !== VERSION) throw new OtherFormat(header.version, VERSION);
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
    const kind = KINDS_BY_CODE[bytes[at + 4] ?? 0];
    if (kind === undefined) throw new Error(upgradeAdvice(`entry ${index} has an unknown kind`));
    const payloadAt = at + ENTRY_HEADER_BYTES;
    const end = payloadAt + bytes.readUInt32LE(at);
    const term = bytes.readUIntLE(at + 5, 6);
    entries.push({ index, term, kind, payload: bytes.subarray(payloadAt, end) });
    at = end;
  }
  if (at !== bytes.length) throw new Error(`it does not end with entry ${last}`);
  return entries;
}
