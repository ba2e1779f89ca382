/**
 * Reads the log of a stopped node for `balsa log`, and reports its files, its entries, and whether
 * the node would start.
 *
 * Nothing is modified. Each segment is read separately, so that damage in one does not hide the
 * others.
 */

import { join } from "node:path";
import type { Identity } from "../ports/log.ts";
import type { Entry } from "../raft/entry.ts";
import { checksum } from "../std/crc.ts";
import { upgradeAdvice } from "../std/upgrade-advice.ts";
import { ChainCheck } from "./chain.ts";
import { type Disk, readFileNow } from "./disk.ts";
import { LogCorruptionError, LogUntrustedError } from "./errors.ts";
import {
  BATCH_HEADER_BYTES,
  batchHeaderFault,
  decodeBatchHeader,
  decodeSegmentHeader,
  RecordType,
  type RecordView,
  readRecord,
  SEGMENT_HEADER_BYTES,
  segmentHeaderFault,
} from "./format.ts";
import { FsDisk } from "./fs-disk.ts";
import { faultOfIdentityFile, IDENTITY_NAMES, loadIdentity } from "./identity-store.ts";
import { readMarkerNow } from "./marker.ts";
import { recover } from "./recovery.ts";
import { segmentName, segmentNumber } from "./segment.ts";
import { applyMask, isZero, maskOf } from "./torn.ts";

/**
 * A `torn` segment ends in an incomplete write that was never acknowledged. A `prepared` segment
 * has not been used yet.
 */
export type SegmentState = "sealed" | "active" | "prepared" | "torn" | "damaged";

export interface Damage {
  readonly file: string;
  readonly offset: number;
  readonly reason: string;
}

export interface SegmentReport {
  readonly number: number;
  readonly name: string;
  readonly state: SegmentState;
  /** Size of the file. */
  readonly bytes: number;
  readonly usedBytes: number;
  readonly batches: number;
  /**
   * The index range of the segment's entries, including any that were later replaced. Both fields
   * are 0 for an empty segment.
   */
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly firstTerm: number;
  readonly lastTerm: number;
}

export interface LogReport {
  readonly identity: Identity | null;
  readonly segments: readonly SegmentReport[];
  /** The first damage found in each file. */
  readonly damages: readonly Damage[];
  readonly start: StartReport;
}

/** What would happen if the node were started. */
export type StartReport =
  | {
      readonly kind: "opens";
      readonly firstIndex: number;
      readonly lastIndex: number;
      readonly currentTerm: number;
      readonly votedFor: number;
      readonly commitIndex: number;
      /** The size of the incomplete writes that startup would remove, in bytes. */
      readonly cutBytes: number;
      /**
       * True if startup would remove the marker of a failed write, because the machine has
       * restarted since.
       */
      readonly removesMarker: boolean;
    }
  | { readonly kind: "refuses"; readonly reason: string };

interface Scan {
  readonly report: SegmentReport;
  readonly damage: Damage | null;
}

/**
 * Inspects a log. Damage is included in the report rather than thrown.
 * @throws any file system error
 */
export function inspectLog(
  directory: string,
  disk: Disk = new FsDisk({ readOnly: true }),
): LogReport {
  const names = disk.listNow(directory).sort();
  const damages: Damage[] = [];
  for (const name of IDENTITY_NAMES.filter((each) => names.includes(each))) {
    const reason = faultOfIdentityFile(disk, join(directory, name));
    if (reason !== null) damages.push({ file: join(directory, name), offset: 0, reason });
  }
  const identity = identityOf(directory, disk);
  const { start, cuts } = startOf(directory, disk);
  let check = new ChainCheck();
  const scans = segmentsOf(names).map((number) => {
    const found = scan(disk, directory, number, identity, check);
    // Damage breaks the chain, so the next segment starts a new one.
    if (found.damage !== null) check = new ChainCheck();
    return found;
  });
  const begun = scans.filter(({ report }) => report.state !== "prepared");
  const active = begun.at(-1)?.report.number;
  const segments = scans.map(({ report, damage }): SegmentReport => {
    if (cuts.has(report.number)) return { ...report, state: "torn" };
    if (damage !== null) {
      damages.push(damage);
      return { ...report, state: "damaged" };
    }
    return report.number === active ? { ...report, state: "active" } : report;
  });
  return { identity, segments, damages, start };
}

function segmentsOf(names: readonly string[]): number[] {
  return names.flatMap((name) => segmentNumber(name) ?? []).sort((one, other) => one - other);
}

function identityOf(directory: string, disk: Disk): Identity | null {
  try {
    return loadIdentity(disk, directory)?.identity ?? null;
  } catch (error) {
    if (error instanceof LogUntrustedError) return null;
    throw error;
  }
}

/** Simulates a startup. `cuts` holds the numbers of the segments that have an incomplete write. */
function startOf(
  directory: string,
  disk: Disk,
): { readonly start: StartReport; readonly cuts: ReadonlySet<number> } {
  try {
    const marker = readMarkerNow(disk, directory);
    if (marker !== null && !marker.isPast) throw marker.error;
    const identity = loadIdentity(disk, directory)?.identity ?? null;
    const { index, hardState, cuts, segments, spares } = recover(disk, directory, identity);
    for (const { file } of [...segments, ...spares]) file.closeNow();
    if (identity !== null && segments.length + spares.length === 0) {
      const path = join(directory, segmentName(1));
      throw new LogCorruptionError(path, 0, "all segments are missing");
    }
    const start: StartReport = {
      kind: "opens",
      firstIndex: index.base.index + 1,
      lastIndex: index.last,
      ...hardState,
      cutBytes: cuts.reduce((sum, { from, to }) => sum + to - from, 0),
      removesMarker: marker !== null,
    };
    return { start, cuts: new Set(cuts.map(({ segment }) => segment.number)) };
  } catch (error) {
    if (!(error instanceof Error) || !("code" in error)) throw error;
    return { start: { kind: "refuses", reason: error.message }, cuts: new Set() };
  }
}

/** Reads one segment. Its `state` is `sealed` or `prepared`; the caller refines it. */
function scan(
  disk: Disk,
  directory: string,
  number: number,
  identity: Identity | null,
  check: ChainCheck,
): Scan {
  const name = segmentName(number);
  const path = join(directory, name);
  const content = readFileNow(disk, path);
  const counts = { batches: 0, usedBytes: 0 };
  const range = { firstIndex: 0, lastIndex: 0, firstTerm: 0, lastTerm: 0 };
  for (const found of records(content)) {
    counts.batches = found.batches;
    counts.usedBytes = found.end;
    const { type, index, term } = found.record;
    if (type !== RecordType.Entry) continue;
    if (range.firstIndex === 0) Object.assign(range, { firstIndex: index, firstTerm: term });
    Object.assign(range, { lastIndex: index, lastTerm: term });
  }
  const isPrepared = isZero(content, 0, content.length);
  const state = isPrepared ? "prepared" : "sealed";
  const report = { number, name, state, bytes: content.length, ...counts, ...range } as const;
  if (isPrepared) return { report, damage: null };
  try {
    const { nodeId = 0, incarnation = "" } = identity ?? ownerOf(content);
    check.begin({ number, bytes: content.length, nodeId, incarnation, path });
    check.take(content);
    return { report, damage: null };
  } catch (error) {
    if (!(error instanceof LogCorruptionError)) throw error;
    return { report, damage: { file: path, offset: error.offset, reason: error.reason } };
  }
}

/** Returns the owner named in the segment's own header, for use when the identity is missing. */
function ownerOf(content: Buffer): { readonly nodeId?: number; readonly incarnation?: string } {
  const isIntact =
    content.length >= SEGMENT_HEADER_BYTES && segmentHeaderFault(content, 0) === null;
  return isIntact ? decodeSegmentHeader(content, 0) : {};
}

interface FoundRecord {
  readonly record: RecordView;
  readonly at: number;
  readonly segmentId: number;
  /** The number of batches so far. `end` is the end of the last one. */
  readonly batches: number;
  readonly end: number;
}

/** Yields the records of a segment, up to the first damaged batch. */
function* records(content: Buffer): Generator<FoundRecord> {
  if (content.length < SEGMENT_HEADER_BYTES || segmentHeaderFault(content, 0) !== null) return;
  const { segmentId } = decodeSegmentHeader(content, 0);
  let batches = 0;
  let at = SEGMENT_HEADER_BYTES;
  while (at + BATCH_HEADER_BYTES <= content.length && batchHeaderFault(content, at) === null) {
    const header = decodeBatchHeader(content, at);
    const end = at + header.length;
    const body = at + BATCH_HEADER_BYTES;
    const isIntact = end <= content.length && header.bodyCrc === checksum(content, body, end);
    if (!isIntact || header.segmentId !== segmentId) return;
    batches += 1;
    let recordAt = body;
    for (let count = 0; count < header.records; count += 1) {
      const record = readRecord(content, recordAt, end);
      if (record === null) return;
      yield { record, at: recordAt, segmentId, batches, end };
      recordAt = record.end;
    }
    at = end;
  }
}

interface Loaded {
  readonly number: number;
  readonly content: Buffer;
  readonly segmentId: number;
}

/**
 * Yields the current entries from `from` to `to` in order, omitting any that follow damage in their
 * segment.
 */
export function* readEntries(
  directory: string,
  from: number,
  to: number,
  disk: Disk = new FsDisk({ readOnly: true }),
): Generator<Entry> {
  const numbers = segmentsOf(disk.listNow(directory));
  const contentOf = (number: number): Buffer =>
    readFileNow(disk, join(directory, segmentName(number)));
  /** The location of the latest record for each entry. */
  const places = new Map<number, { readonly number: number; readonly at: number }>();
  let last = 0;
  for (const number of numbers) {
    for (const { record, at } of records(contentOf(number))) {
      if (record.type === RecordType.Restart) places.clear();
      if (record.type === RecordType.Base) {
        for (const index of places.keys()) if (index <= record.index) places.delete(index);
      }
      if (record.type !== RecordType.Entry) continue;
      for (let gone = record.index; gone <= last; gone += 1) places.delete(gone);
      last = record.index;
      places.set(record.index, { number, at });
    }
  }
  let loaded: Loaded = { number: 0, content: Buffer.alloc(0), segmentId: 0 };
  for (const [index, { number, at }] of [...places].sort(([one], [other]) => one - other)) {
    if (index < from || index > to) continue;
    if (loaded.number !== number) {
      const content = contentOf(number);
      loaded = { number, content, segmentId: decodeSegmentHeader(content, 0).segmentId };
    }
    const record = readRecord(loaded.content, at, loaded.content.length);
    if (record === null) continue;
    const { payloadAt, payloadBytes, mask, kind, term } = record;
    if (kind === undefined)
      throw new Error(`cannot read entry ${index}: ${upgradeAdvice("unknown kind")}`);
    const payload = Uint8Array.from(loaded.content.subarray(payloadAt, payloadAt + payloadBytes));
    if (mask !== 0) applyMask(payload, maskOf(loaded.segmentId, mask));
    yield { index, term, kind, payload };
  }
}
