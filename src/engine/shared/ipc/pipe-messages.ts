/**
 * The frame types and payload encodings for messages between a node and its child processes.
 *
 * Both ends come from the same build, so the format is not versioned.
 * Requests and results are passed on without decoding. Larger integers are encoded as doubles.
 */

import type { KnownExtension } from "../../../model/extension.ts";
import type { Limits } from "../../../model/limits.ts";
import type { AutoVacuum, Setting } from "../../../model/settings.ts";
import type { RowsAction, WriteAction } from "../../../model/write-action.ts";
import type {
  DigestMismatch,
  ExecuteJob,
  ExecuteOutcome,
  LoanTerms,
} from "../../../ports/engine.ts";
import type { Entry, EntryId } from "../../../raft/entry.ts";
import { asBuffer } from "../../../std/bytes.ts";
import { KIND_CODES, KINDS_BY_CODE } from "../../../std/entry-kind-codes.ts";
import { unreachable } from "../../../std/invariant.ts";
import { WriteContextCodec } from "../../../wire/generated/codecs.ts";
import { MessageReader } from "../../../wire/message-reader.ts";
import { MessageWriter } from "../../../wire/message-writer.ts";
import type { OpenLimit } from "../sqlite/open-files.ts";
import type { ProcedureCode } from "./procedure-code.ts";

/**
 * Frames between the node and the writer. Responses arrive in the same order as the requests.
 *
 * - `execute` is answered by `executed`, `apply` by `applied`, `commit` by `committed`, `recover`
 *   by `recovered`.
 * - `checkpoint` is answered by one of these:
 *   `checkpointed` with the entry up to which the file is complete; `pinned` with the bytes of WAL
 *   that readers hold back; `copying` if the request should be repeated. Their id is 1, or 0 if the
 *   writer started the checkpoint itself.
 * - `configure`, `limitSpace`, `allowChecksums` and `checkFile` have no response. `spaceUsed` can
 *   follow `ready` and `checkFile`.
 * - `reportTables` has no response. While it is on, `tablesWritten` precedes `applied` and
 *   `committed` if the tables are known.
 * - `lend` and `adopt` are answered by `executed`, and `reclaim` by `reclaimed`. `takeOver` has no
 *   response.
 * - `quarantine` and `repair` are answered by `done`. `trace` has no response.
 * - `health`, `trust`, `loans` and `using` can precede any other frame.
 * - A `part` for each of a proposal's `parts` precedes its `executed`, and so does `measured`
 *   (sample-frames.ts) if the job has run a statement.
 * - After `changed`, the writer responds only to `close`.
 * - `proceduresLoaded` is sent once, before the response to the first procedure call. It contains
 *   the error or null.
 * - `copierFailed` is sent once, if the background checkpointer fails.
 */
export const TO_WRITER = {
  execute: 1,
  apply: 2,
  commit: 3,
  checkpoint: 4,
  close: 5,
  configure: 6,
  checkFile: 8,
  limitSpace: 9,
  reportTables: 10,
  recover: 11,
  quarantine: 12,
  repair: 13,
  trace: 14,
  unlock: 15,
  allowChecksums: 16,
  lend: 17,
  adopt: 18,
  reclaim: 19,
  takeOver: 20,
} as const;
export const FROM_WRITER = {
  ready: 1,
  executed: 2,
  applied: 3,
  committed: 4,
  checkpointed: 5,
  fault: 6,
  closed: 7,
  settings: 8,
  pinned: 9,
  changed: 10,
  copying: 11,
  copierFailed: 12,
  spaceUsed: 13,
  proceduresLoaded: 14,
  tablesWritten: 15,
  recovered: 16,
  namedUsage: 17,
  health: 18,
  using: 19,
  done: 20,
  trust: 21,
  part: 24,
  measured: 25,
  loans: 26,
  reclaimed: 27,
  databaseFailed: 28,
} as const;

/**
 * The first byte of the response to a step in a read-only transaction. A BatchResult or a Failure
 * follows.
 */
export const STEP_ANSWER = { result: 0, failure: 1 } as const;

/**
 * Frames between the node and a reader.
 *
 * - `query` and `queryOnce` (with a credit of one chunk) end with exactly one of `last`, `failed`
 *   and `dropped`.
 * - A query without a statement opens a snapshot; each `step` in it is answered by a `chunk`.
 * - After a slow query the reader sends `sync` and waits for `go`, so that it receives
 *   cancellations first.
 */
export const TO_READER = {
  query: 1,
  fetch: 2,
  cancel: 3,
  go: 4,
  close: 5,
  step: 6,
  queryOnce: 7,
  /**
   * The queries that follow have this `databaseToken` (or none) and database, separated by a space.
   * The id is 1 for a tenant.
   */
  use: 8,
  closeDropped: 9,
  /** A `CatalogRead` as JSON. */
  queryCatalog: 10,
} as const;
export const FROM_READER = {
  ready: 1,
  chunk: 2,
  last: 3,
  failed: 4,
  dropped: 5,
  sync: 6,
  fault: 7,
  closed: 8,
  /** The chunks that follow come from a snapshot taken at this log entry. */
  snapshot: 9,
  /** Precedes a `chunk`, `last` or `failed`. See sample-frames.ts. */
  measured: 10,
  /** The `last` frame of the oldest query, with its sample in place of its id. */
  lastMeasured: 11,
} as const;

/** Frames between a file worker and its client. Each job ends with `done` or `failed`. */
export const TO_FILE_WORKER = { job: 1 } as const;
export const FROM_FILE_WORKER = { ready: 1, done: 2, failed: 3, progress: 4, damage: 5 } as const;

export type ChildRole = "writer" | "side-writer" | "reader" | "file-worker";

/** The first message to a child, encoded as JSON. */
export interface ChildArguments {
  readonly role: ChildRole;
  /** The data directory. */
  readonly dir: string;
  readonly limits: Limits;
  /**
   * This node's engine version. A writer stops executing requests if the cluster uses a different
   * version.
   */
  readonly engineVersion?: string | undefined;
  /** See StateMachineOptions. */
  readonly engine?: string | undefined;
  /** The auto_vacuum mode for a new database file. */
  readonly autoVacuum?: AutoVacuum;
  /** See StateMachineOptions. */
  readonly minFreeBytes?: number;
  /** See StateMachineOptions. */
  readonly isAfterCrash?: boolean;
  /** See FileWorkerOptions. */
  readonly isScratch?: boolean | undefined;
  readonly openLimits?: Record<"writer" | "reader", OpenLimit>;
  readonly readersMax?: number | undefined;
  /** Whether to send `measured` frames. */
  readonly measuresStatements?: boolean | undefined;
  /** How long to wait for the previous writer to exit. */
  readonly lockWaitMs: number;
  /** The WAL size that forces a checkpoint. */
  readonly walBytesMax: number;
  readonly extensions: readonly KnownExtension[];
  /** Only a side writer receives this. */
  readonly loan?: LoanTerms;
  /** The procedure code, which only writers and side writers receive. */
  readonly procedures?: ProcedureCode | undefined;
}

const EMPTY = new Uint8Array(0);

// Scratch space for little-endian numbers. Creating a DataView per message would cost 10 % of the
// node's CPU time.
const float = new Float64Array(1);
const floatBytes = new Uint8Array(float.buffer);

function putF64(target: Uint8Array, at: number, value: number): void {
  float[0] = value;
  for (let i = 0; i < 8; i += 1) target[at + i] = floatBytes[i] as number;
}

function getF64(source: Uint8Array, at: number): number {
  for (let i = 0; i < 8; i += 1) floatBytes[i] = source[at + i] as number;
  return float[0] as number;
}

function putU32(target: Uint8Array, at: number, value: number): void {
  target[at] = value;
  target[at + 1] = value >>> 8;
  target[at + 2] = value >>> 16;
  target[at + 3] = value >>> 24;
}

function getU32(source: Uint8Array, at: number): number {
  const low = (source[at] as number) | ((source[at + 1] as number) << 8);
  return (low | ((source[at + 2] as number) << 16) | ((source[at + 3] as number) << 24)) >>> 0;
}

export function encodeJson(value: unknown): Uint8Array {
  return Buffer.from(JSON.stringify(value));
}

export function decodeJson<T = unknown>(bytes: Uint8Array): T {
  return JSON.parse(asBuffer(bytes).toString());
}

export function decodeText(bytes: Uint8Array): string {
  return asBuffer(bytes).toString();
}

// --- execute -------------------------------------------------------------------------------------

type ActionKind = Exclude<WriteAction["kind"], "rows">;

const ACTIONS: readonly ActionKind[] = [
  "batch",
  "openSession",
  "setting",
  "resolveTransaction",
  "begin",
  "run",
  "savepoint",
  "release",
  "rollbackTo",
  "commit",
  "rollback",
];

/** Added to the number of a step if its transaction locks rows. */
const ROWS = 32;
/** Added to the action's number if the job's transaction starts early. */
const EARLY = 64;

const jobWriter = new MessageWriter();

/**
 * Encodes an `execute` frame. The head holds the action's number and the length-prefixed
 * balsa.v1.WriteContext, and is valid only until the next call. The body is the action's batch,
 * which is not copied, or its setting.
 */
export function encodeJob(job: ExecuteJob): readonly [head: Uint8Array, body: Uint8Array] {
  const { action } = job;
  const kind =
    action.kind === "rows" ? ROWS + ACTIONS.indexOf(action.step) : ACTIONS.indexOf(action.kind);
  const number = kind + (job.isEarly === true ? EARLY : 0);
  WriteContextCodec.write(job, jobWriter.start().uint32(number).fork());
  const head = jobWriter.ldelim().detach();
  if ("batch" in action) return [head, action.batch];
  return [head, action.kind === "setting" ? encodeJson(action.setting) : EMPTY];
}

export function decodeJob(id: number, payload: Uint8Array): ExecuteJob {
  const reader = new MessageReader(payload);
  const number = reader.uint32();
  const kind = ACTIONS[number % ROWS] ?? "batch";
  const context = WriteContextCodec.read(reader, reader.uint32());
  // Extend the object in place, because a spread or Object.assign is slow in V8.
  const job: { seed: Uint8Array; id?: number; action?: WriteAction; isEarly?: boolean } = context;
  // Copy the seed, because a transaction still needs it after the pipe's buffer has been reused.
  if (kind !== "batch") job.seed = Buffer.from(job.seed);
  job.id = id;
  const batch = payload.subarray(reader.pos);
  job.action =
    number & ROWS
      ? { kind: "rows", step: kind as RowsAction["step"], batch }
      : decodeAction(kind, batch);
  if (number >= EARLY) job.isEarly = true;
  return job as ExecuteJob;
}

function decodeAction(kind: ActionKind, body: Uint8Array): WriteAction {
  if (kind === "batch" || kind === "begin" || kind === "run") return { kind, batch: body };
  return kind === "setting" ? { kind, setting: decodeJson(body) as Setting } : { kind };
}

const OUTCOME = {
  proposal: 0,
  answer: 1,
  failure: 2,
  needsOwnTransaction: 4,
  provisional: 5,
  needsCommit: 6,
  interrupted: 7,
  turnOver: 8,
  statisticsCheck: 13,
  followUp: 14,
} as const;

const proposalHead = new Uint8Array(5);
const answerHead = new Uint8Array(9);

function withPrefix(kind: number, bytes: Uint8Array, outcome: ExecuteOutcome): Uint8Array[] {
  const head = Uint8Array.of(kind, 0, 0, 0, 0);
  putU32(head, 1, bytes.length);
  return [head, bytes, ...encodeOutcome(outcome)];
}

/**
 * Encodes an `executed` frame, whose first part is valid only until the next call. A proposal is
 * its kind, a u32 payload length, the payload and the result. Follow-ups may precede
 * it, each as a kind, a u32 length and its bytes.
 */
export function encodeOutcome(outcome: ExecuteOutcome): readonly Uint8Array[] {
  switch (outcome.kind) {
    case "proposal":
      if (outcome.followUp !== undefined) {
        const { followUp, ...proposal } = outcome;
        return withPrefix(OUTCOME.followUp, followUp, proposal);
      }
      if (outcome.statisticsCheck !== undefined) {
        const { statisticsCheck, ...proposal } = outcome;
        return withPrefix(OUTCOME.statisticsCheck, statisticsCheck, proposal);
      }
      proposalHead[0] = OUTCOME.proposal;
      putU32(proposalHead, 1, outcome.payload.length);
      return [proposalHead, outcome.payload, outcome.result];
    case "answer":
      answerHead[0] = OUTCOME.answer;
      putF64(answerHead, 1, outcome.index);
      return [answerHead, outcome.result];
    case "provisional":
      return [Uint8Array.of(OUTCOME.provisional), outcome.result];
    case "failure":
    case "broken":
    case "aborted":
    case "blocked":
    case "stepFailed":
    case "needsDatabase":
    case "lent":
      return [Uint8Array.of(OUTCOME.failure), encodeJson(outcome)];
    case "interrupted":
      return [Uint8Array.of(OUTCOME.interrupted), outcome.history ?? EMPTY];
    case "turnOver":
    case "needsOwnTransaction":
    case "needsCommit":
      return [Uint8Array.of(OUTCOME[outcome.kind])];
    default:
      return unreachable(outcome);
  }
}

export function decodeOutcome(bytes: Uint8Array): ExecuteOutcome {
  const kind = bytes[0];
  if (kind === OUTCOME.proposal) {
    const end = 5 + getU32(bytes, 1);
    return { kind: "proposal", payload: bytes.subarray(5, end), result: bytes.subarray(end) };
  }
  if (kind === OUTCOME.followUp || kind === OUTCOME.statisticsCheck) {
    const end = 5 + getU32(bytes, 1);
    const prefix = Buffer.from(bytes.subarray(5, end));
    const batch = kind === OUTCOME.followUp ? { followUp: prefix } : { statisticsCheck: prefix };
    return Object.assign(decodeOutcome(bytes.subarray(end)), batch);
  }
  if (kind === OUTCOME.answer) {
    return { kind: "answer", index: getF64(bytes, 1), result: bytes.subarray(9) };
  }
  if (kind === OUTCOME.provisional) return { kind: "provisional", result: bytes.subarray(1) };
  if (kind === OUTCOME.needsOwnTransaction) return { kind: "needsOwnTransaction" };
  if (kind === OUTCOME.needsCommit) return { kind: "needsCommit" };
  if (kind === OUTCOME.turnOver) return { kind: "turnOver" };
  if (kind === OUTCOME.interrupted)
    return { kind: "interrupted", ...(bytes.length > 1 && { history: bytes.subarray(1) }) };
  return decodeJson(bytes.subarray(1));
}

// --- apply and commit ----------------------------------------------------------------------------

const ENTRY_HEAD_BYTES = 21;

/**
 * Encodes the payload of an `apply` frame. Each entry is an f64 index, f64 term, u8 kind, u32
 * length and the payload.
 */
export function encodeEntries(entries: readonly Entry[]): Uint8Array {
  let size = 0;
  for (const { payload } of entries) size += ENTRY_HEAD_BYTES + payload.length;
  const bytes = new Uint8Array(size);
  let at = 0;
  for (const { index, term, kind, payload } of entries) {
    putF64(bytes, at, index);
    putF64(bytes, at + 8, term);
    bytes[at + 16] = KIND_CODES[kind];
    putU32(bytes, at + 17, payload.length);
    bytes.set(payload, at + ENTRY_HEAD_BYTES);
    at += ENTRY_HEAD_BYTES + payload.length;
  }
  return bytes;
}

export function decodeEntries(bytes: Uint8Array): readonly Entry[] {
  const entries: Entry[] = [];
  let offset = 0;
  while (offset < bytes.length) {
    const start = offset + ENTRY_HEAD_BYTES;
    const end = start + getU32(bytes, offset + 17);
    entries.push({
      index: getF64(bytes, offset),
      term: getF64(bytes, offset + 8),
      kind: KINDS_BY_CODE[bytes[offset + 16] ?? 0] ?? "command",
      payload: bytes.subarray(start, end),
    });
    offset = end;
  }
  return entries;
}

export function encodeEntryId(id: EntryId): Uint8Array {
  const bytes = new Uint8Array(16);
  putF64(bytes, 0, id.index);
  putF64(bytes, 8, id.term);
  return bytes;
}

export function decodeEntryId(bytes: Uint8Array): EntryId {
  return { index: getF64(bytes, 0), term: getF64(bytes, 8) };
}

/** Encodes an `applied` frame, which holds the last entry and the mismatch, if there is one. */
export function encodeApplied(
  last: EntryId,
  mismatch: DigestMismatch | null,
): readonly Uint8Array[] {
  return [encodeEntryId(last), mismatch === null ? EMPTY : encodeJson(mismatch)];
}

export function decodeApplied(bytes: Uint8Array): {
  readonly last: EntryId;
  readonly mismatch: DigestMismatch | null;
} {
  const rest = bytes.subarray(16);
  const mismatch = rest.length === 0 ? null : (decodeJson(rest) as DigestMismatch);
  return { last: decodeEntryId(bytes), mismatch };
}

// --- numbers -------------------------------------------------------------------------------------

/**
 * Encodes a chunk credit, which is the first field of a `query` frame and the entire payload of a
 * `fetch` frame.
 */
export function encodeCount(count: number): Uint8Array {
  const bytes = new Uint8Array(4);
  putU32(bytes, 0, count);
  return bytes;
}

export function decodeCount(bytes: Uint8Array): number {
  return getU32(bytes, 0);
}
