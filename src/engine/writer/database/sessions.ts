/**
 * Deduplicates writes by storing each session's results until the client acknowledges them.
 *
 * Sessions are part of the replicated state, so every decision about a logged write depends only on
 * the log. The leader also keeps a session's writes in order, if they ask for that with `follows`.
 *
 * A session's results are grouped into blocks in log order. The open block is stored in the
 * session's row. A full block gets its own row, which is written once and deleted when all of its
 * results are acknowledged. A COMMIT therefore writes only new results and at most one open block
 * per session, and the rows do not depend on the timing of commits.
 */

import type { Database, Statement } from "better-sqlite3";
import { databaseOfUser } from "../../../model/database-tokens.ts";
import { NO_BLOB_TABLES } from "../../../model/databases.ts";
import { BalsaError, type Failure, failure, isBalsaCode, toError } from "../../../model/errors.ts";
import { limitExceeded, WRITE_RESULT_BYTES } from "../../../model/limits.ts";
import { overloaded } from "../../../model/overload.ts";
import { ANONYMOUS } from "../../../model/users.ts";
import { invariant } from "../../../std/invariant.ts";
import type { WriteContext } from "../../../wire/generated/messages.ts";
import { STORED_ANSWERS } from "../../../wire/generated/tags.ts";
import { MessageReader } from "../../../wire/message-reader.ts";
import { MessageWriter } from "../../../wire/message-writer.ts";

/**
 * Session limits. They must be the same on all nodes, because they affect the results of log
 * entries.
 */
export interface SessionLimits {
  /** Milliseconds of log time after which an idle session expires. Defaults to 1 hour. */
  readonly ttlMs: number;
  /**
   * Maximum number of sessions. At the limit, the least recently used session of the user with the
   * most sessions is evicted. Defaults to 10,000.
   */
  readonly sessions: number;
  /** Maximum bytes of unacknowledged results per session. Defaults to 16 MiB. */
  readonly rememberedBytes: number;
  /** Maximum number of unacknowledged writes per session. Defaults to 10,000. */
  readonly remembered: number;
  /**
   * Maximum bytes of unacknowledged results across all sessions. Defaults to 256 MiB. Above this
   * limit, the heaviest user's sessions of at least average size are evicted, starting with the
   * least recently used.
   */
  readonly allRememberedBytes: number;
}

export const DEFAULT_SESSION_LIMITS: SessionLimits = {
  ttlMs: 3_600_000,
  sessions: 10_000,
  rememberedBytes: WRITE_RESULT_BYTES,
  remembered: 10_000,
  allRememberedBytes: 256 * 1024 * 1024,
};

/** A group of a session's results that are stored together, in log order. */
interface Block {
  readonly session: Session;
  /** The sequence number of the block's first result, which is its key in the table. */
  readonly first: number;
  /**
   * The highest sequence number in the block. Acknowledging this number acknowledges the entire
   * block.
   */
  last: number;
  bytes: number;
  /**
   * A log index at or after all of the block's results, or 0 if any result has not been logged yet.
   * This field is not persisted.
   */
  index: number;
  /** Results that have not been encoded yet. */
  sequences: number[];
  results: Uint8Array[];
  /** The earlier results in encoded form, or null if none are held in memory. */
  encoded: Uint8Array | null;
  /** Whether the file may contain a row for this block. */
  isStored: boolean;
}

interface Session {
  readonly id: number;
  /**
   * The user who opened the session, or ANONYMOUS if the connection did not require credentials.
   */
  readonly owner: string;
  /** The log time of the session's last write. */
  usedMs: number;
  /** Results up to this sequence number have been acknowledged. */
  floor: number;
  /** The highest sequence number with a stored result. */
  last: number;
  /** The highest sequence number that has ended on this connection without a result to store. */
  lastUnlogged: number;
  /** Maps the sequence number of each unacknowledged result to its block. */
  readonly answers: Map<number, Block>;
  /** The block that receives the next result, or null if a new block is needed. */
  open: Block | null;
  /** Total size of the session's blocks. */
  bytes: number;
  isDirty: boolean;
}

type SessionRow = [id: bigint, usedMs: bigint, floor: bigint, answers: Uint8Array, owner: string];
type BlockKey = [session: bigint, first: bigint];

/** Approximate overhead per result in memory and on disk. */
const ANSWER_BYTES = 64;
/** An open block is closed at this size. */
const BLOCK_BYTES = 16 * 1024;
/** A result of at least this size gets its own block. */
const LARGE_BYTES = 4 * 1024;
/**
 * Larger blocks are split into rows of this size, because SQLite reads a whole WITHOUT ROWID row to
 * compare its key.
 */
const PART_BYTES = 32 * 1024;
/**
 * The part of `allRememberedBytes` that a tenant's tokens may fill, because opening a database
 * reads all of its results.
 */
const TOKEN_PART = 1 / 8;
const NO_ANSWERS = Buffer.alloc(0);
const OUT_OF_ORDER = new BalsaError(
  "OUT_OF_ORDER",
  "an earlier write of this session has not run; send this write again after it",
);

/** See `Sessions.isOvertaken`. */
export const OVERTAKEN = failure(
  "TRANSACTION_ABORTED",
  "this write failed or changed nothing, and its response was lost. It was not repeated, because " +
    "later writes of this client have taken effect since; it can be retried",
);

const FINAL_CODES: ReadonlySet<string> = new Set([
  "INVALID_ARGUMENT",
  "REFUSED",
  "LIMIT_EXCEEDED",
  "NO_SUCH_PROCEDURE",
  "PROCEDURE_FAILED",
  "TRANSACTION_ABORTED",
]);

/** Whether a client reports this failure to its caller, rather than sending the write again. */
export function isFinal({ code, message }: Failure): boolean {
  return isBalsaCode(code) ? FINAL_CODES.has(code) : message !== NO_BLOB_TABLES;
}

export class Sessions {
  readonly #limits: SessionLimits;
  /** All sessions, ordered by last use. */
  readonly #sessions = new Map<number, Session>();
  /** Cache for the next lookup, which is often for the same session. */
  #last: Session | null = null;
  /** Total size of all sessions. */
  #bytes = 0;
  /** Blocks with results that are not in the log yet. */
  #executed: Block[] = [];
  // Changes since the last COMMIT.
  #dirty: Session[] = [];
  #closed: Block[] = [];
  #acknowledged: Block[] = [];
  readonly #removed = new Set<number>();
  readonly #upsert: Statement;
  readonly #delete: Statement;
  readonly #select: Statement<unknown[], SessionRow>;
  readonly #insertBlock: Statement;
  readonly #deleteBlock: Statement;
  readonly #selectBlock: Statement<unknown[], Uint8Array>;
  readonly #selectBlocks: Statement<unknown[], BlockKey>;

  constructor(database: Database, limits: SessionLimits) {
    this.#limits = limits;
    const insert = "INSERT OR REPLACE INTO balsa_session VALUES";
    this.#upsert = database.prepare(`${insert} (?, 0, 0, ?, ?, ?, ?)`);
    this.#insertBlock = database.prepare(`${insert} (?, ?, ?, NULL, NULL, NULL, ?)`);
    this.#delete = database.prepare("DELETE FROM balsa_session WHERE id = ?");
    const block = "FROM balsa_session WHERE id = ? AND first_sequence = ?";
    this.#deleteBlock = database.prepare(`DELETE ${block}`);
    this.#selectBlock = database
      .prepare<unknown[], Uint8Array>(`SELECT answers ${block} ORDER BY part`)
      .pluck(true);
    this.#select = database
      .prepare<unknown[], SessionRow>(
        `SELECT id, used_ms, acknowledged_through, answers, owner FROM balsa_session
         WHERE first_sequence = 0 ORDER BY used_ms, id`,
      )
      .raw(true);
    this.#selectBlocks = database
      .prepare<unknown[], BlockKey>(
        "SELECT id, first_sequence FROM balsa_session WHERE first_sequence > 0 AND part = 0",
      )
      .raw(true);
  }

  /** Reads all sessions from the file. */
  load(appliedIndex: number): void {
    this.#sessions.clear();
    this.#last = null;
    this.#bytes = 0;
    this.#executed = [];
    this.committed();
    for (const [id, usedMs, floor, answers, owner] of this.#select.iterate()) {
      const session = newSession(Number(id), owner, Number(usedMs), Number(floor));
      this.#sessions.set(session.id, session);
      if (answers.length > 0) session.open = this.#restore(session, answers, appliedIndex);
    }
    for (const [id, first] of this.#selectBlocks.all()) {
      const session = this.#sessions.get(Number(id));
      invariant(session !== undefined, "stored answers must belong to a session");
      const block = this.#restore(session, this.#readBlock([id, first]), appliedIndex);
      block.encoded = null;
      block.isStored = true;
    }
  }

  #readBlock(key: BlockKey): Uint8Array {
    return Buffer.concat(this.#selectBlock.all(key));
  }

  #restore(session: Session, encoded: Uint8Array, index: number): Block {
    let block: Block | null = null;
    for (const [sequence, result] of decodeAnswers(encoded)) {
      block ??= newBlock(session, sequence);
      this.#count(block, sequence, result);
    }
    invariant(block !== null, "a block must not be empty");
    return Object.assign(block, { encoded, index });
  }

  /**
   * Checks for a duplicate before a write is executed. Returns the original result, or null if the
   * write must be executed.
   *
   * @throws BalsaError SESSION_EXPIRED, SEQUENCE_EXPIRED, OUT_OF_ORDER, LIMIT_EXCEEDED, OVERLOADED
   *   or INVALID_ARGUMENT.
   */
  admit(write: WriteContext): { result: Uint8Array; index: number } | null {
    const { sequence, acknowledgedThrough } = write;
    const session = this.#findUnexpired(write);
    // Access to another user's session would let a caller consume its sequence numbers, making real
    // writes look like duplicates. If there is no user, the caller is an administrator or a node
    // that does not check credentials.
    if (session === undefined || (write.user !== ANONYMOUS && write.user !== session.owner)) {
      const message = `session ${write.session} does not exist or has expired`;
      throw new BalsaError("SESSION_EXPIRED", message);
    }
    if (sequence < 1 || acknowledgedThrough >= sequence) {
      const message = `sequence ${sequence} must be greater than the last acknowledged sequence, ${acknowledgedThrough}`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    const block = session.answers.get(sequence);
    if (block !== undefined) return { result: this.#resultOf(block, sequence), index: block.index };
    if (sequence <= session.floor) {
      const message = `the result of write ${sequence} has already been acknowledged`;
      // Only the client that acknowledged the write can determine whether it was applied.
      throw new BalsaError("SEQUENCE_EXPIRED", message, { outcome: "unknown" });
    }
    if (!isNext(session, write)) throw OUT_OF_ORDER;
    this.#refuseFull(session, write);
    return null;
  }

  /**
   * Lets the next write of the session run, after this one has failed for good or has only read.
   */
  endUnlogged(write: WriteContext): void {
    const session = this.#find(write.session);
    if (session !== undefined && write.sequence > session.lastUnlogged)
      session.lastUnlogged = write.sequence;
  }

  /**
   * Whether a write must not take effect, because a later one of its session has. That happens if
   * its first attempt had no effect, and the response was lost.
   */
  isOvertaken({ session, sequence, follows }: WriteContext): boolean {
    return follows !== undefined && sequence < (this.#find(session)?.last ?? 0);
  }

  #resultOf(block: Block, sequence: number): Uint8Array {
    const found = block.results[block.sequences.indexOf(sequence)];
    if (found !== undefined) return found;
    const key: BlockKey = [BigInt(block.session.id), BigInt(block.first)];
    const encoded = block.encoded ?? this.#readBlock(key);
    for (const [each, result] of decodeAnswers(encoded)) if (each === sequence) return result;
    return invariant(false, `the answer to write ${sequence} is stored`) as never;
  }

  /**
   * Stores the result of a write that took effect. `index` is 0 if the write is not in the log yet.
   */
  remember(write: WriteContext, result: Uint8Array, index: number): void {
    const { timeMs } = write;
    const session = this.#find(write.session);
    invariant(session !== undefined, "the session of an executed write exists");
    if (session.usedMs !== timeMs) {
      session.usedMs = timeMs;
      this.#sessions.delete(session.id);
      this.#sessions.set(session.id, session);
    }
    if (write.acknowledgedThrough > session.floor)
      this.#acknowledge(session, write.acknowledgedThrough);
    this.#append(session, write.sequence, result, index);
    this.#touch(session);
    if (this.#bytes > TOKEN_PART * this.#limits.allRememberedBytes) this.#limitToken(session);
    while (this.#bytes > this.#limits.allRememberedBytes && this.#bytes > session.bytes) {
      const others = [...this.#sessions.values()].filter((each) => each !== session);
      const { owner, average } = heaviestOwner(others, ({ bytes }) => bytes);
      this.#removeOldest(
        (each) => each !== session && each.owner === owner && each.bytes >= average,
      );
    }
  }

  /** Evicts the least recently used sessions of a tenant's tokens while they exceed their part. */
  #limitToken(current: Session): void {
    if (databaseOfUser(current.owner) === null) return;
    const own = [...this.#sessions.values()].filter(({ owner }) => owner === current.owner);
    let bytes = own.reduce((sum, session) => sum + session.bytes, 0);
    // After a restart, sessions of the same millisecond are in the order of their ids.
    for (const session of own.sort(
      (one, other) => one.usedMs - other.usedMs || one.id - other.id,
    )) {
      if (bytes <= TOKEN_PART * this.#limits.allRememberedBytes) return;
      if (session === current) continue;
      bytes -= session.bytes;
      this.#remove(session);
    }
  }

  #append(session: Session, sequence: number, result: Uint8Array, index: number): void {
    const isLarge = result.length >= LARGE_BYTES;
    const block = (isLarge ? null : session.open) ?? newBlock(session, sequence);
    this.#count(block, sequence, result);
    block.sequences.push(sequence);
    block.results.push(result);
    if (index === 0 && block.index !== 0) this.#executed.push(block);
    block.index = index;
    const isFull = isLarge || block.bytes >= BLOCK_BYTES;
    if (isFull) this.#closed.push(block);
    if (!isLarge) session.open = isFull ? null : block;
  }

  #count(block: Block, sequence: number, result: Uint8Array): void {
    const { session } = block;
    const bytes = result.length + ANSWER_BYTES;
    block.bytes += bytes;
    session.bytes += bytes;
    this.#bytes += bytes;
    if (sequence > block.last) block.last = sequence;
    if (sequence > session.last) session.last = sequence;
    if (sequence > session.floor) session.answers.set(sequence, block);
  }

  /** Opens a session, and removes sessions that have expired or exceed the limit. */
  open(id: number, timeMs: number, owner: string): void {
    const { ttlMs, sessions } = this.#limits;
    for (const session of this.#sessions.values()) {
      if (timeMs - session.usedMs <= ttlMs) break;
      this.#remove(session);
    }
    while (this.#sessions.size >= sessions) {
      const heaviest = heaviestOwner(this.#sessions.values(), () => 1);
      this.#removeOldest((each) => each.owner === heaviest.owner);
    }
    const session = newSession(id, owner, timeMs, 0);
    this.#sessions.set(id, session);
    this.#touch(session);
  }

  /** Records that all executed writes are now in the log, which ends at `lastIndex`. */
  logged(lastIndex: number): void {
    for (const block of this.#executed) block.index = lastIndex;
    this.#executed = [];
  }

  /**
   * Writes the changes since the last COMMIT to the open transaction. It can be called several
   * times per transaction.
   */
  flush(): void {
    for (const id of this.#removed) this.#delete.run(BigInt(id));
    for (const { session, first } of this.#acknowledged) {
      this.#deleteBlock.run(BigInt(session.id), BigInt(first));
    }
    for (const block of this.#closed) {
      const { session, first, last } = block;
      if (last <= session.floor || !this.#has(session)) continue;
      const encoded = encodeAnswers(block);
      for (let part = 0; part * PART_BYTES < encoded.length; part += 1) {
        const bytes = encoded.subarray(part * PART_BYTES, (part + 1) * PART_BYTES);
        this.#insertBlock.run(BigInt(session.id), BigInt(first), BigInt(part), bytes);
      }
      block.isStored = true;
    }
    for (const session of this.#dirty) {
      if (!this.#has(session)) continue;
      const { id, owner, usedMs, floor, open } = session;
      const answers = open === null ? NO_ANSWERS : encodeAnswers(open);
      this.#upsert.run(BigInt(id), BigInt(usedMs), BigInt(floor), owner, answers);
    }
  }

  /** Call this after the flushed changes have been committed. */
  committed(): void {
    for (const session of this.#dirty) session.isDirty = false;
    for (const block of this.#closed) block.encoded = null;
    this.#dirty = [];
    this.#closed = [];
    this.#acknowledged = [];
    this.#removed.clear();
  }

  #find(id: number): Session | undefined {
    if (this.#last?.id === id) return this.#last;
    const session = this.#sessions.get(id);
    this.#last = session ?? null;
    return session;
  }

  #has(session: Session): boolean {
    return this.#sessions.get(session.id) === session;
  }

  #findUnexpired({ session: id, timeMs }: WriteContext): Session | undefined {
    const session = this.#find(id);
    const isExpired = session !== undefined && timeMs - session.usedMs > this.#limits.ttlMs;
    return isExpired ? undefined : session;
  }

  #refuseFull(session: Session, { sequence, acknowledgedThrough }: WriteContext): void {
    const { remembered, rememberedBytes } = this.#limits;
    const ahead = sequence - acknowledgedThrough;
    if (ahead > remembered) {
      const what = `the number of unacknowledged writes (${ahead})`;
      throw limitExceeded("remembered", remembered, what, "wait for responses before sending more");
    }
    // The oldest pending write is always executed, because the client cannot acknowledge anything
    // until that write completes.
    if (session.bytes < rememberedBytes || ahead === 1) return;
    let { bytes } = session;
    for (const [each, block] of session.answers) {
      if (each === block.last && each <= acknowledgedThrough) bytes -= block.bytes;
    }
    if (bytes < rememberedBytes) return;
    throw toError(overloaded("rememberedBytes", rememberedBytes));
  }

  #acknowledge(session: Session, through: number): void {
    const { floor, answers } = session;
    session.floor = through;
    // The floor usually advances by one or two. For a larger jump, iterating over the results is
    // faster.
    if (through - floor <= answers.size) {
      for (let sequence = floor + 1; sequence <= through; sequence += 1) {
        this.#acknowledgeOne(session, sequence);
      }
      return;
    }
    for (const sequence of answers.keys()) {
      if (sequence <= through) this.#acknowledgeOne(session, sequence);
    }
  }

  #acknowledgeOne(session: Session, sequence: number): void {
    const block = session.answers.get(sequence);
    if (block === undefined) return;
    session.answers.delete(sequence);
    if (sequence !== block.last) return;
    session.bytes -= block.bytes;
    this.#bytes -= block.bytes;
    if (session.open === block) session.open = null;
    if (block.isStored) this.#acknowledged.push(block);
  }

  #touch(session: Session): void {
    if (session.isDirty) return;
    session.isDirty = true;
    this.#dirty.push(session);
  }

  #remove(session: Session): void {
    this.#sessions.delete(session.id);
    if (this.#last === session) this.#last = null;
    this.#bytes -= session.bytes;
    this.#removed.add(session.id);
  }

  /** Removes the least recently used session for which `canRemove` returns true. */
  #removeOldest(canRemove: (session: Session) => boolean): void {
    let oldest: Session | null = null;
    for (const session of this.#sessions.values()) {
      // Sessions with the same timestamp may be ordered differently on each node, so choose the
      // lowest ID.
      if (oldest !== null && session.usedMs > oldest.usedMs) break;
      if (canRemove(session) && (oldest === null || session.id < oldest.id)) oldest = session;
    }
    invariant(oldest !== null, "there must be a session to evict");
    this.#remove(oldest);
  }
}

/**
 * Returns the user with the highest total weight, and that user's average weight. Ties are broken
 * by name, so that all nodes agree.
 */
function heaviestOwner(
  sessions: Iterable<Session>,
  weigh: (session: Session) => number,
): { owner: string; average: number } {
  const totals = new Map<string, { weight: number; count: number }>();
  for (const session of sessions) {
    const total = totals.get(session.owner) ?? { weight: 0, count: 0 };
    if (total.count === 0) totals.set(session.owner, total);
    total.weight += weigh(session);
    total.count += 1;
  }
  let heaviest = { owner: "", weight: -1, average: 0 };
  for (const [owner, { weight, count }] of totals) {
    const isHeavier =
      weight > heaviest.weight || (weight === heaviest.weight && owner < heaviest.owner);
    if (isHeavier) heaviest = { owner, weight, average: weight / count };
  }
  return heaviest;
}

function newSession(id: number, owner: string, usedMs: number, floor: number): Session {
  return {
    id,
    owner,
    usedMs,
    floor,
    last: floor,
    lastUnlogged: 0,
    answers: new Map(),
    open: null,
    bytes: 0,
    isDirty: false,
  };
}

/** Whether the write that this one follows has run. That write has passed the same check. */
function isNext({ last, lastUnlogged }: Session, { follows = 0 }: WriteContext): boolean {
  return follows <= last || follows <= lastUnlogged;
}

function newBlock(session: Session, first: number): Block {
  return {
    session,
    first,
    last: first,
    bytes: 0,
    index: -1,
    sequences: [],
    results: [],
    encoded: null,
    isStored: false,
  };
}

// Results are encoded as balsa.v1.StoredAnswers. This is done by hand because its two fields
// alternate.
const writer = new MessageWriter();

/** Appends the new results to the block's encoded results. */
function encodeAnswers(block: Block): Uint8Array {
  const { sequences, results, encoded } = block;
  if (encoded !== null && sequences.length === 0) return encoded;
  writer.start().encoded(encoded ?? NO_ANSWERS);
  for (const [at, sequence] of sequences.entries()) {
    writer.uint32(STORED_ANSWERS.sequences).uint64(sequence);
    writer.uint32(STORED_ANSWERS.results).bytes(results[at] as Uint8Array);
  }
  block.encoded = writer.finish();
  block.sequences = [];
  block.results = [];
  return block.encoded;
}

function* decodeAnswers(encoded: Uint8Array): Generator<[sequence: number, result: Uint8Array]> {
  const reader = new MessageReader(encoded);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    invariant(tag === STORED_ANSWERS.sequences, `stored answers begin with a field ${tag}`);
    const sequence = reader.uint64();
    invariant(reader.tag() === STORED_ANSWERS.results, "a sequence is followed by its result");
    yield [sequence, reader.bytes()];
  }
}
