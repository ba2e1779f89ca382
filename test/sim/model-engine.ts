/** A model of the state machine without SQLite, ten times faster than the real executor. */

import { crc32 } from "node:zlib";
import type { ResultChunk, WriterEngine } from "../../src/engine/shared/ipc/child-engines.ts";
import { FileChanged } from "../../src/engine/shared/sqlite/engine-fault.ts";
import { NO_WAL, type WalSize } from "../../src/engine/writer/database/wal-state.ts";
import { type LockedConnection, RowLocks } from "../../src/engine/writer/locks/row-locks.ts";
import { CATALOG, CATALOG_ID, databaseNameOf } from "../../src/model/databases.ts";
import { BalsaError, type Failure, SqlError, toFailure } from "../../src/model/errors.ts";
import {
  type ClusterSettings,
  DEFAULT_SETTINGS,
  otherEngineText,
  withSetting,
} from "../../src/model/settings.ts";
import { aborted } from "../../src/model/transaction-ends.ts";
import { isStep, type StepAction, type WriteAction } from "../../src/model/write-action.ts";
import type {
  DigestMismatch,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
} from "../../src/ports/engine.ts";
import type { DatabaseContent } from "../../src/ports/snapshot.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../src/raft/entry.ts";
import { OpenSessionResponseCodec } from "../../src/wire/generated/codecs.ts";
import type { Command } from "../../src/wire/generated/messages.ts";
import { decodeCommand, encodeCommand, type LoggedAction } from "../../src/wire/log-codec.ts";
import { BatchResultWriter, NOT_APPLIED, RowChunkWriter } from "../../src/wire/result-codec.ts";
import {
  type BoundStatement,
  decodeBatch,
  decodeStatement,
} from "../../src/wire/statement-codec.ts";
import { headerOf } from "../support/data/header.ts";
import type { Content, SimReader, SimSnapshot, Store } from "./engine.ts";
import { MODEL_PLANNER, ModelHistory } from "./model-locks.ts";
import type { Prng } from "./prng.ts";

/** The row that another program inserts. */
const FOREIGN_ROW = "0/0/0";

interface Session {
  floor: number;
  results: Map<number, Uint8Array>;
}

/** The content of the database. */
export class ModelState {
  applied: EntryId = { index: 0, term: 0 };
  timeMs = 0;
  configuration: Configuration | null = null;
  settings: ClusterSettings = DEFAULT_SETTINGS;
  originIndex = 0;
  /** Whether the content was modified externally. */
  isDataChanged = false;
  rows: string[] = [];
  counters = new Map<number, number>();
  sessions = new Map<number, Session>();
  nextSession = 1;
  /** A digest of all effects so far. */
  digest = 0;

  copy(): ModelState {
    const copy = Object.assign(new ModelState(), this);
    copy.rows = [...this.rows];
    copy.counters = new Map(this.counters);
    copy.sessions = new Map();
    for (const [id, { floor, results }] of this.sessions) {
      copy.sessions.set(id, { floor, results: new Map(results) });
    }
    return copy;
  }
}

export class ModelStore implements Store {
  state = new ModelState();
  /** The committed counters, which readers see. */
  visible = new Map<number, number>();
  readonly #random: Prng;
  #checkpoint: ModelState | null = null;
  #kept: SimSnapshot | null = null;
  #writer: ModelWriter | null = null;
  changed = "";
  /** Whether the file was modified in a way that the open writer can detect. */
  isTouched = false;

  constructor(random: Prng) {
    this.#random = random;
  }

  openWriter(engineVersion: string): WriterEngine {
    this.isTouched = false;
    this.#writer = new ModelWriter(this, engineVersion);
    return this.#writer;
  }

  copy(): SimSnapshot {
    const data = this.state.copy();
    this.#writer?.takeBack(data);
    data.originIndex = data.applied.index;
    return { mark: data.applied, configuration: data.configuration, data };
  }

  keep(snapshot: SimSnapshot): void {
    this.#kept = snapshot;
  }

  install(mark: EntryId): void {
    const kept = this.#kept;
    if (kept?.mark.index !== mark.index || kept.mark.term !== mark.term) {
      throw new Error(`no snapshot of ${mark.index} is kept`);
    }
    this.state = (kept.data as ModelState).copy();
    this.visible = new Map(this.state.counters);
    this.#checkpoint = this.state.copy();
    this.changed = "";
    this.#kept = null;
    this.#writer = null;
  }

  recover(base: EntryId): boolean {
    const { index, term } = this.#kept?.mark ?? { index: 0, term: 0 };
    const isBegun = index > 0 && index === base.index && term === base.term;
    if (isBegun) this.install(base);
    this.#kept = null;
    return isBegun;
  }

  openReader(): SimReader {
    return new ModelReader((key) => this.visible.get(key));
  }

  crashed(): void {
    if (this.#checkpoint !== null && this.#random.chance(0.5)) {
      this.state = this.#checkpoint.copy();
      this.visible = new Map(this.state.counters);
    }
  }

  checkpointed(): void {
    this.#checkpoint = this.state.copy();
  }

  get checkpointIndex(): LogIndex {
    return this.#checkpoint?.applied.index ?? 0;
  }

  digest(): number {
    return this.state.digest;
  }

  get isDataChanged(): boolean {
    return this.changed !== "" || this.state.isDataChanged;
  }

  changeData(): boolean {
    this.state.isDataChanged = true;
    // No write touches this counter, so only a content check can detect the change.
    if (this.#random.chance(0.5)) this.state.counters.set(-1, 1);
    else {
      // Insert it as the first row, because a rollback removes the last ones.
      this.state.rows.unshift(FOREIGN_ROW);
      // An undetectable change simulates disk corruption.
      this.isTouched ||= this.#random.chance(0.5);
    }
    return true;
  }

  wipe(): void {
    this.state = new ModelState();
    this.visible = new Map();
    this.#checkpoint = null;
    this.changed = "";
    this.#kept = null;
    this.#writer = null;
  }

  bytes(): number {
    return 0;
  }

  content(): Content {
    const rows = new Map<number, number>();
    for (const text of this.state.rows) {
      const row = Number(text.split("/")[0]);
      rows.set(row, (rows.get(row) ?? 0) + 1);
    }
    return { rows, digest: this.whole(), blobs: null };
  }

  digests(): { databases: DatabaseContent[] } {
    const committed = this.state.copy();
    this.#writer?.takeBack(committed);
    const all = String(crc32(this.whole(committed)));
    return { databases: [{ id: CATALOG_ID, digests: { content: all, all }, tables: [] }] };
  }

  /** Serializes the replicated content. */
  whole(state = this.state): string {
    const sessions = [...state.sessions].map(([id, { floor, results }]) => [
      id,
      floor,
      [...results.keys()],
    ]);
    const { rows: ledger, counters } = state;
    return JSON.stringify([ledger, [...counters].sort(), sessions]);
  }
}

const NOTHING = new Uint8Array(0);

type Undo = (state: ModelState) => void;

export class ModelWriter implements WriterEngine {
  readonly #file: ModelStore;
  readonly #results = new BatchResultWriter();
  /** The undo steps for uncommitted changes, oldest first. */
  #undo: Undo[] = [];
  readonly #touched = new Set<number>();
  #configuration: Configuration | null = null;
  readonly #engineVersion: string;
  /** The settings as of the last commit. */
  #stored: ClusterSettings;
  readonly #locks = new RowLocks(new ModelHistory());
  /** The steps of the transaction that has the database's lock, or null if none has. */
  #held: Uint8Array[] | null = null;

  constructor(file: ModelStore, engineVersion: string) {
    this.#file = file;
    this.#engineVersion = engineVersion;
    this.#stored = file.state.settings;
  }

  get state(): EngineState {
    const { applied, ...rest } = this.#file.state;
    const facts = { ...rest, settings: this.#stored };
    return { ...facts, appliedIndex: applied.index, appliedTerm: applied.term };
  }

  execute(given: ExecuteJob): ExecuteOutcome {
    const job = { ...given, timeMs: Math.max(given.timeMs, this.#file.state.timeMs) };
    this.detectChange();
    // The model is a catalog. If a leader logged wrong digests for it, all followers would halt.
    if (this.#file.state.rows[0] === FOREIGN_ROW) throw new FileChanged("it has a foreign row");
    return this.#locks.execute(job, () => this.#execute(job));
  }

  unlock(_database: string, owner: number): void {
    this.#locks.unlock(owner);
  }

  #execute(job: ExecuteJob): ExecuteOutcome {
    const { action } = job;
    // A content check locks only the catalog, so it can overlap a client's transaction.
    if (databaseNameOf(job) === CATALOG && (isStep(action) || action.kind === "begin"))
      return { kind: "answer", result: NOTHING, index: 0 };
    if (isStep(action)) return this.#step(job, action);
    const refusal = action.kind === "setting" ? null : this.#refusal(job);
    if (refusal?.kind === "answer" && (action.kind === "rows" || action.kind === "begin"))
      return fail(new BalsaError("SEQUENCE_EXPIRED", "it has ended"));
    if (refusal !== null) return refusal;
    if (action.kind === "rows")
      return this.#locks.step(this.#connectionFor(job), job, action) as ExecuteOutcome;
    if (action.kind === "begin") {
      const blocked = this.#locks.admitHolder(job.lockOwner ?? job.id);
      if (blocked !== null) return blocked;
      this.#held = [];
      return this.#step(job, { kind: "run", batch: action.batch });
    }
    if (action.kind !== "batch" || this.#locks.isEmpty) return this.#propose(job);
    const admitted = this.#locks.admit(this.#connectionFor(job), job.id, action.batch);
    return "kind" in admitted ? admitted : this.#propose(job);
  }

  /** Continues a transaction that has fallen back to the database's lock. */
  #step(job: ExecuteJob, action: StepAction): ExecuteOutcome {
    const failure = action.kind === "rollback" ? null : this.#otherEngine();
    if (failure !== null) {
      this.#held = null;
      return { kind: "aborted", failure };
    }
    const held = this.#held;
    if (held !== null && action.kind === "run") {
      const mark = this.#undo.length;
      held.push(Buffer.from(action.batch));
      const results = held.map((batch) => this.#runAll(batch, 0, false));
      this.#rollback(mark);
      return { kind: "answer", result: results.at(-1) ?? NOTHING, index: 0 };
    }
    this.#held = null;
    if (action.kind !== "commit") return { kind: "answer", result: NOTHING, index: 0 };
    if (held === null) return { kind: "aborted", failure: aborted("it has not begun") };
    return this.#propose({ ...job, action: { kind: "batch", batch: Buffer.concat(held) } });
  }

  /** Lets the real locks and checksums run a transaction. Its commit is logged as one batch. */
  #connectionFor(job: ExecuteJob): LockedConnection {
    const mark = this.#undo.length;
    const batches: Uint8Array[] = [];
    const discard = () => {
      this.#rollback(mark);
      return { kind: "answer", result: NOTHING, index: 0 } as const;
    };
    const repeated: LockedConnection["repeated"] = {
      hasChangedSchema: false,
      repeat: (_context, run) => run(),
      hold: () => {
        throw new Error("the model cannot lock its database");
      },
      withContext: (outcome) => outcome,
      discard,
      runStep: ({ batch }) => {
        batches.push(batch);
        return { kind: "answer", result: this.#runAll(batch, 0, false), index: 0 };
      },
      commitRepeated: () => {
        discard();
        // Concatenated encoded batches form a single valid batch.
        const action = { kind: "batch", batch: Buffer.concat(batches) } as const;
        return this.#propose({ ...job, action }) as never;
      },
    };
    return { planner: MODEL_PLANNER, repeated };
  }

  #propose(job: ExecuteJob): ExecuteOutcome {
    const action = loggedActionOf(job.action);
    if (action === null) return { kind: "answer", result: NOTHING, index: 0 };
    const mark = this.#undo.length;
    try {
      const result = this.#perform({ ...job, action, digest: 0 });
      const payload = encodeCommand({ ...job, action, digest: crc32(result) });
      return { kind: "proposal", payload, result };
    } catch (error) {
      this.#rollback(mark);
      return fail(error);
    }
  }

  #otherEngine(): Failure | null {
    const { engineVersion: cluster } = this.#file.state.settings;
    if (cluster === null || cluster === this.#engineVersion) return null;
    return toFailure(new BalsaError("NO_LEADER", otherEngineText(this.#engineVersion, cluster)));
  }

  #refusal(job: ExecuteJob): ExecuteOutcome | null {
    const failure = this.#otherEngine();
    if (failure !== null) return { kind: "failure", failure };
    if (job.session === 0) return null;
    const session = this.#file.state.sessions.get(job.session);
    if (session === undefined) return fail(new BalsaError("SESSION_EXPIRED", "no such session"));
    const first = session.results.get(job.sequence);
    if (first !== undefined) return { kind: "answer", result: first, index: 0 };
    const isLate = job.sequence <= session.floor;
    return isLate ? fail(new BalsaError("SEQUENCE_EXPIRED", "late")) : null;
  }

  apply(entries: readonly Entry[]): { last: EntryId; mismatch: DigestMismatch | null } {
    this.detectChange();
    for (const entry of entries) {
      const mark = this.#undo.length;
      const mismatch = entry.kind === "command" ? this.#applyCommand(entry) : null;
      if (mismatch !== null) {
        this.#rollback(mark);
        return { last: this.#file.state.applied, mismatch };
      }
      this.commit({ index: entry.index, term: entry.term });
    }
    return { last: this.#file.state.applied, mismatch: null };
  }

  /** Applies a command as the real state machine does. */
  #applyCommand({ index, payload }: Entry): DigestMismatch | null {
    const command = decodeCommand(payload);
    if (command.action.kind === "content") return null;
    const found = crc32(this.#perform(command));
    const expected = command.digest;
    return found === expected ? null : { index, expected, found, detail: "model" };
  }

  commit(last: EntryId, committed = (): void => {}): void {
    this.#undo = [];
    const { state, visible } = this.#file;
    state.applied = last;
    state.configuration = this.#configuration ?? state.configuration;
    for (const key of this.#touched) visible.set(key, state.counters.get(key) ?? 0);
    this.#touched.clear();
    this.#stored = state.settings;
    committed();
  }

  configure(configuration: Configuration): void {
    this.#configuration = configuration;
  }

  walSize(): WalSize {
    return NO_WAL;
  }

  checkpoint(): { readonly complete: boolean } {
    return { complete: true };
  }

  detectChange(): void {
    if (this.#undo.length > 0 || !this.#file.isTouched) return;
    throw new FileChanged("another program wrote to it");
  }

  shutDown(): boolean {
    return true;
  }

  close(): void {
    this.#rollback(0);
  }

  /** Removes uncommitted changes from a copy. */
  takeBack(copy: ModelState): void {
    for (const undo of [...this.#undo].reverse()) undo(copy);
  }

  #rollback(mark: number): void {
    for (const undo of this.#undo.splice(mark).reverse()) undo(this.#file.state);
  }

  #perform(command: Command): Uint8Array {
    const { state } = this.#file;
    const { digest: before, timeMs } = state;
    state.timeMs = command.timeMs;
    this.#undo.push((old) => Object.assign(old, { digest: before, timeMs }));
    const { action } = command;
    if (action.kind === "setting") {
      const { setting } = action;
      const { settings } = state;
      const changed = withSetting(settings, setting);
      if (typeof changed !== "string") state.settings = changed;
      state.digest = crc32(setting.value, before);
      this.#undo.push((old) => {
        old.settings = settings;
      });
      return NOTHING;
    }
    if (action.kind === "openSession") {
      const session = state.nextSession;
      state.digest = crc32(`session ${session}`, before);
      state.nextSession += 1;
      state.sessions.set(session, { floor: 0, results: new Map() });
      this.#undo.push((old) => {
        old.nextSession -= 1;
        old.sessions.delete(session);
      });
      return OpenSessionResponseCodec.encode({ session, index: 0 });
    }
    if (action.kind === "resolveTransaction") {
      this.#remember(command, NOT_APPLIED);
      return NOT_APPLIED;
    }
    if (action.kind !== "batch") throw new Error(`the model has no ${action.kind}`);
    const result = this.#runAll(action.batch, numberOf(command.seed));
    state.digest = crc32(result, crc32(action.batch, (before ^ numberOf(command.seed)) >>> 0));
    if (command.session !== 0) this.#remember(command, result);
    return result;
  }

  #runAll(batch: Uint8Array, seed: number, hasRowids = true): Uint8Array {
    this.#results.start();
    for (const [at, statement] of decodeBatch(batch).statements.entries()) {
      const value = this.#run(statement, seed, at);
      this.#results.beginResult(headerOf(value === null ? [] : ["value"]));
      if (value !== null) this.#results.row([BigInt(value)]);
      this.#results.endResult(1, hasRowids ? this.#file.state.rows.length : null);
    }
    return Uint8Array.from(this.#results.finish());
  }

  /** @returns the value that the statement reads, or null */
  #run({ sql, args }: BoundStatement, seed: number, at: number): number | null {
    const { state } = this.#file;
    const values = args.kind === "positional" ? args.values.map(Number) : [];
    const [first = 0, second = 0] = values;
    if (sql.startsWith("CREATE")) return null;
    if (sql.startsWith("SELECT")) return state.counters.get(first) ?? 0;
    if (sql.startsWith("INSERT INTO ledger")) {
      state.rows.push(`${first}/${second}/${seed}`);
      this.#undo.push((old) => old.rows.pop());
      return null;
    }
    if (sql.includes("NULL")) throw new SqlError("SQLITE_CONSTRAINT_NOTNULL", "null", at);
    const before = state.counters.get(first);
    this.#touched.add(first);
    state.counters.set(first, values.length > 1 ? second : (before ?? 0) + 1);
    this.#undo.push((old) => {
      if (before === undefined) old.counters.delete(first);
      else old.counters.set(first, before);
    });
    return null;
  }

  #remember({ session: id, sequence, acknowledgedThrough }: Command, result: Uint8Array): void {
    const session = this.#file.state.sessions.get(id);
    if (session === undefined) throw new BalsaError("SESSION_EXPIRED", "no such session");
    const { floor } = session;
    const results = [...session.results];
    session.results.set(sequence, result);
    session.floor = Math.max(session.floor, acknowledgedThrough);
    for (const old of session.results.keys()) {
      if (old <= session.floor) session.results.delete(old);
    }
    // An undo step also runs on snapshots, so it must create a new object each time.
    this.#undo.push((state) => state.sessions.set(id, { floor, results: new Map(results) }));
  }
}

/** Reads committed data. */
export class ModelReader implements SimReader {
  readonly #value: (key: number) => number | undefined;
  readonly #rows = new RowChunkWriter();

  constructor(value: (key: number) => number | undefined) {
    this.#value = value;
  }

  start(bytes: Uint8Array): ResultChunk {
    const { args } = decodeStatement(bytes);
    const key = args.kind === "positional" ? Number(args.values[0]) : 0;
    const value = this.#value(key);
    this.#rows.start(headerOf(["value"]));
    if (value !== undefined) this.#rows.row([BigInt(value)]);
    return { bytes: Uint8Array.from(this.#rows.finish()), done: true };
  }

  next(): ResultChunk {
    throw new Error("the first chunk was the last");
  }

  stop(): void {}

  hold(): void {}

  release(): void {}

  close(): void {}
}

function fail(error: unknown): ExecuteOutcome {
  return { kind: "failure", failure: toFailure(error) };
}

/**
 * Returns null for transaction steps. Only content checks begin transactions here, and those
 * transactions are empty.
 */
function loggedActionOf(action: WriteAction): LoggedAction | null {
  switch (action.kind) {
    case "batch":
      return { ...action, failed: [] };
    case "openSession":
    case "setting":
      return action;
    case "resolveTransaction":
      return { kind: "resolveTransaction" };
    default:
      return null;
  }
}

function numberOf(seed: Uint8Array): number {
  return Buffer.concat([seed], 4).readUInt32LE();
}
