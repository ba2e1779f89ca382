/**
 * The main loop of the writer process, and of a side writer.
 *
 * It executes all received calls in order, writes their responses together, and checkpoints between
 * transactions.
 * Any fault terminates the process, after the reason has been sent to the node.
 */

import { join } from "node:path";
import { performance } from "node:perf_hooks";
import type { QuarantineRequest } from "../../model/quarantine.ts";
import type { ClusterSettings } from "../../model/settings.ts";
import type {
  DatabaseHealth,
  ExecuteJob,
  ExecuteOutcome,
  FileCheck,
  LoanReport,
  SpaceLimit,
} from "../../ports/engine.ts";
import { invariant } from "../../std/invariant.ts";
import { decodeConfiguration } from "../../wire/configuration-codec.ts";
import { isCall } from "../../wire/procedure-codec.ts";
import type { FileSeal } from "../shared/data-dir/clean-shutdown-seal.ts";
import { type Applying, COMMITTING } from "../shared/ipc/apply-limit.ts";
import { ChildChannel } from "../shared/ipc/child-channel.ts";
import type { JobWatch, WriterEngine } from "../shared/ipc/child-engines.ts";
import {
  type ChildArguments,
  decodeEntries,
  decodeEntryId,
  decodeJob,
  decodeJson,
  decodeText,
  encodeApplied,
  encodeEntryId,
  encodeJson,
  encodeOutcome,
  FROM_WRITER,
  TO_WRITER,
} from "../shared/ipc/pipe-messages.ts";
import { hostMonotonicMs } from "../shared/ipc/running-job.ts";
import { SampleEncoder } from "../shared/ipc/sample-frames.ts";
import { CatalogDamaged, DatabaseFault, FileChanged } from "../shared/sqlite/engine-fault.ts";
import { pageDamage } from "../shared/sqlite/page-checksums.ts";
import { statementMeter } from "../shared/statement/statement-meter.ts";
import { catalogDamage } from "../shared/tables/catalog.ts";
import type { Copier } from "./checkpointer-client.ts";
import { Checkpoints } from "./checkpoints.ts";
import { DatabaseTurns } from "./turns.ts";

/**
 * A write that finishes within this delay uses its log time as its commit time, which keeps its
 * entry small.
 */
const LOGGED_DELAY_MS_MIN = 20;

/** How long the writer reports which database it is using. Each report costs a system call. */
const TRACE_MS = 10_000;
/**
 * The time limit for the checkpointer to stop. The node kills a writer that does not close within 5
 * s.
 */
const STOP_MS_MAX = 4_000;

/** The calls that take as long as the earlier writes were large. */
const COMMITS = new Set<number>([TO_WRITER.commit, TO_WRITER.checkpoint, TO_WRITER.checkFile]);

const CORRUPT = /^SQLITE_(CORRUPT|NOTADB)/;

interface Call {
  readonly type: number;
  readonly id: number;
  readonly payload: Uint8Array;
}

export type Seal = Pick<FileSeal, "break" | "opened" | "checkSameFile" | "note" | "close">;

export interface WriterParts {
  takeLock(onSlow: () => void): object;
  /** Opens the engine. Called once the lock is held. */
  open(applying?: (...entry: Applying) => void, watch?: JobWatch): WriterEngine;
  readonly seal: Seal;
  /** Creates the background checkpointer. If this is absent, the writer copies the WAL itself. */
  copier?(engine: WriterEngine): Copier;
  /**
   * Loads the procedures just before the first call, so a follower never runs their code. Returns
   * the error, if any.
   */
  readonly loadProcedures?: (() => Promise<string | null>) | undefined;
}

export async function runWriter(given: ChildArguments, parts: WriterParts): Promise<never> {
  const mainPath = join(given.dir, "main.db");
  const calls: Call[] = [];
  const channel = new ChildChannel((type, id, payload) => calls.push({ type, id, payload }));
  const takeCalls = (): Call[] => {
    channel.receive();
    return calls.splice(0);
  };
  // Keep a reference so that garbage collection does not close the lock's file.
  let lock: object | null = null;
  let engine: WriterEngine | null = null;
  let copier: Copier | null = null;
  let loop: WriterLoop | null = null;
  try {
    lock = parts.takeLock(() => channel.startWatchdog());
    const found = parts.seal.break();
    if (found.kind === "changed") {
      channel.send(FROM_WRITER.ready, 0, encodeJson(changedState(found, parts, mainPath)));
      channel.startWatchdog();
      return awaitClose(channel, takeCalls, lock);
    }
    const watch = watchOf(channel, () => loop?.jobStartMs ?? 0);
    engine = parts.open((index, id, leaderMs) => channel.setActivity(index, id, leaderMs), watch);
    parts.seal.opened();
    channel.send(FROM_WRITER.ready, 0, encodeJson(engine.state));
    channel.flush();
    // Start the watchdog late, because a thread is slow to start and an idle writer notices a
    // closed pipe without it.
    channel.startWatchdog();
    copier = parts.copier?.(engine) ?? null;
    loop = new WriterLoop(given, channel, { engine, seal: parts.seal, copier });
    let { loadProcedures } = parts;
    for (;;) {
      for (const call of takeCalls()) {
        if (loadProcedures !== undefined && callsProcedure(call)) {
          channel.flush();
          const error = await loadProcedures();
          loadProcedures = undefined;
          channel.send(FROM_WRITER.proceduresLoaded, 0, encodeJson(error));
          channel.flush();
        }
        loop.run(call);
      }
      // The engine copies any part of a call that it needs to keep.
      channel.reuse();
      invariant(lock !== null, "the writer's lock is held");
    }
  } catch (thrown) {
    const damage = catalogDamage(mainPath);
    const error = damage === null ? thrown : new CatalogDamaged(damage);
    // The next writer then reports the damage, with the state that the seal had.
    if (error instanceof CatalogDamaged && engine === null) parts.seal.note(error.message, null);
    if (error instanceof FileChanged && engine !== null) {
      copier?.stop(STOP_MS_MAX);
      parts.seal.note(error.message, engine.state);
      channel.send(FROM_WRITER.changed, 0, Buffer.from(error.message));
      if (loop?.isClosing === true) return channel.end(FROM_WRITER.closed, 0);
      return awaitClose(channel, takeCalls, lock);
    }
    if (error instanceof DatabaseFault)
      channel.send(FROM_WRITER.databaseFailed, 0, encodeJson(error.fault));
    return channel.end(FROM_WRITER.fault, 0, Buffer.from(describe(error)));
  }
}

function watchOf(channel: ChildChannel, startMs: () => number): JobWatch {
  const originMs = hostMonotonicMs() - performance.now();
  return {
    start(id, handle, limitMs, usedMs) {
      channel.setActivity(0, limitMs, originMs + startMs() - usedMs);
      channel.job.start(id, handle);
    },
    finish() {
      channel.setActivity(0, 0, 0);
      return channel.job.finish();
    },
    elapsedMs: () => performance.now() - startMs(),
  };
}

function callsProcedure({ type, id, payload }: Call): boolean {
  if (type !== TO_WRITER.execute) return false;
  const { action } = decodeJob(id, payload);
  return action.kind === "batch" && isCall(action.batch);
}

/** Reads the state from the seal if possible, to avoid opening the modified database. */
function changedState(
  { what, state }: FileCheck & { kind: "changed" },
  parts: WriterParts,
  mainPath: string,
) {
  if (state !== null) return { ...state, changed: what };
  try {
    const engine = parts.open();
    const found = { ...engine.state, changed: what };
    engine.close();
    return found;
  } catch (error) {
    // A shortage of space or memory must not make the node give up its files.
    const isDamaged =
      catalogDamage(mainPath) !== null ||
      error instanceof CatalogDamaged ||
      CORRUPT.test(describe(error));
    pageDamage.take();
    if (isDamaged) parts.seal.note(what, null, true);
    const advice =
      "Start this node again: if it has peers, it sets its damaged files aside, and rejoins. Otherwise, restore a backup";
    throw new Error(`catalog.db is unusable: ${what}. ${advice}`, { cause: error });
  }
}

/** Holds the lock on a modified file until the node closes the writer. */
function awaitClose(
  channel: ChildChannel,
  takeCalls: () => readonly Call[],
  lock: object | null,
): never {
  for (;;) {
    invariant(lock !== null, "the writer's lock is held");
    if (takeCalls().some(({ type }) => type === TO_WRITER.close)) {
      return channel.end(FROM_WRITER.closed, 0);
    }
    channel.reuse();
  }
}

class WriterLoop {
  readonly #channel: ChildChannel;
  readonly #engine: WriterEngine;
  readonly #seal: Seal;
  readonly #copier: Copier | null;
  readonly #checkpoints: Checkpoints;
  /** Null if the statement statistics are off. */
  readonly #samples: SampleEncoder | null;
  isClosing = false;
  jobStartMs = 0;
  /** The settings that were last sent to the node. */
  #settings: ClusterSettings;
  readonly #turns: DatabaseTurns;
  /**
   * The log time at which the last job ended. Jobs that were sent before then had to wait in the
   * pipe.
   */
  #busyUntilMs = 0;
  #reportsTables = false;
  /**
   * The health that was last sent to the node. Null until the node has passed on the quarantines of
   * earlier writers.
   */
  #health: DatabaseHealth | undefined | null = null;
  /** The loans that were last sent to the node. */
  #loans: LoanReport | undefined;
  #traceUntilMs = 0;
  /** The size of main that was last sent to the node. */
  #usedBytes: number | undefined;

  constructor(
    { walBytesMax, openLimits, measuresStatements }: ChildArguments,
    channel: ChildChannel,
    { engine, seal, copier }: { engine: WriterEngine; seal: Seal; copier: Copier | null },
  ) {
    this.#turns = new DatabaseTurns(openLimits?.writer.count);
    this.#samples = measuresStatements === true ? new SampleEncoder() : null;
    this.#seal = seal;
    this.#channel = channel;
    this.#engine = engine;
    this.#copier = copier;
    this.#checkpoints = new Checkpoints({ engine, channel, walBytesMax, copier });
    this.#settings = engine.state.settings;
    this.#sendTrust();
    this.#sendSpaceUsed();
  }

  run(call: Call): void {
    const isCommit = COMMITS.has(call.type);
    if (isCommit) this.#channel.setActivity(...COMMITTING);
    this.#run(call);
    if (isCommit || call.type === TO_WRITER.apply) this.#channel.setActivity(0, 0, 0);
    // A repair can change main's settings.
    if (call.type !== TO_WRITER.execute) this.#sendSettings();
    this.#sendHealth();
  }

  #run({ type, id, payload }: Call): void {
    const channel = this.#channel;
    const engine = this.#engine;
    const nowMs = performance.now();
    channel.flushIfDue(nowMs);
    if (nowMs > this.#traceUntilMs) engine.trace = null;
    switch (type) {
      case TO_WRITER.execute:
        return this.#sendOutcome(id, this.#execute(decodeJob(id, payload), nowMs));
      case TO_WRITER.unlock:
        return engine.unlock(...decodeJson<[database: string, owner: number]>(payload));
      case TO_WRITER.apply: {
        const { last, mismatch } = engine.apply(decodeEntries(payload));
        this.#sendSettings();
        this.#sendTables();
        channel.send(FROM_WRITER.applied, 0, ...encodeApplied(last, mismatch));
        channel.setActivity(...COMMITTING);
        return this.#checkpoints.ifDue();
      }
      case TO_WRITER.commit: {
        const last = decodeEntryId(payload);
        const timeMs = payload.length > 16 ? decodeJson<number>(payload.subarray(16)) : undefined;
        this.#turns.committed();
        const committed = () => {
          this.#sendSettings();
          this.#sendTables();
          channel.send(FROM_WRITER.committed, 0, encodeEntryId(last));
          this.#checkpoints.ifDue();
        };
        return engine.commit(last, committed, timeMs);
      }
      case TO_WRITER.recover: {
        const next = engine.recover?.(decodeEntries(payload)) ?? null;
        this.#sendLoans();
        return channel.send(FROM_WRITER.recovered, 0, encodeJson(next));
      }
      case TO_WRITER.quarantine:
        this.#quarantine(decodeJson(payload));
        return channel.send(FROM_WRITER.done, 0);
      case TO_WRITER.repair:
        this.#trace(nowMs);
        engine.repair?.(decodeJson(payload));
        return channel.send(FROM_WRITER.done, 0);
      case TO_WRITER.trace:
        return this.#trace(nowMs);
      case TO_WRITER.configure:
        return engine.configure(decodeConfiguration(decodeText(payload)));
      case TO_WRITER.checkpoint:
        return this.#checkpoints.request(id);
      case TO_WRITER.checkFile:
        engine.detectChange();
        this.#seal.checkSameFile();
        this.#checkpoints.ifDiskIsTight();
        return this.#sendSpaceUsed();
      case TO_WRITER.limitSpace:
        return engine.space?.setLimit(decodeJson(payload) as SpaceLimit);
      case TO_WRITER.allowChecksums:
        return engine.allowChecksums?.(decodeJson<boolean>(payload));
      case TO_WRITER.reportTables:
        this.#reportsTables = decodeJson<boolean>(payload);
        return;
      case TO_WRITER.close:
        this.isClosing = true;
        this.#copier?.stop(STOP_MS_MAX);
        return channel.end(FROM_WRITER.closed, 0, Buffer.from(this.#seal.close(engine) ?? ""));
      default:
        return this.#runForLoan({ type, id, payload });
    }
  }

  #runForLoan({ type, id, payload }: Call): void {
    const engine = this.#engine;
    switch (type) {
      case TO_WRITER.lend:
        return this.#sendOutcome(id, engine.lend?.(decodeJob(id, payload)));
      case TO_WRITER.adopt: {
        const job = decodeJob(id, payload);
        invariant(job.action.kind === "batch", "the entry is sent in place of a batch");
        return this.#sendOutcome(id, engine.adopt?.(job, job.action.batch));
      }
      case TO_WRITER.reclaim:
        engine.reclaim?.(decodeJson(payload));
        this.#sendLoans();
        return this.#channel.send(FROM_WRITER.reclaimed, 0, payload);
      case TO_WRITER.takeOver:
        return engine.takeOver?.(payload);
      default:
        invariant(false, `a frame of unknown type ${type}`);
    }
  }

  #execute(job: ExecuteJob, startMs: number): ExecuteOutcome {
    const refusal = this.#turns.refusal(job, this.#engine.heldCount);
    if (refusal !== null) return refusal;
    this.jobStartMs = startMs;
    const waitedMs = Math.max(0, this.#busyUntilMs - job.timeMs);
    if (this.#samples !== null) statementMeter.begin(startMs);
    const outcome = this.#engine.execute(job, () => {
      const delayMs = waitedMs + performance.now() - startMs;
      return delayMs < LOGGED_DELAY_MS_MIN ? 0 : Math.floor(delayMs);
    });
    const tookMs = performance.now() - startMs;
    const samples = this.#samples?.encode(statementMeter.end(startMs + tookMs));
    if (samples?.length) this.#channel.send(FROM_WRITER.measured, 0, samples);
    this.#turns.record(job, outcome, tookMs);
    this.#busyUntilMs = job.timeMs + waitedMs + tookMs;
    return outcome;
  }

  #sendOutcome(id: number, outcome: ExecuteOutcome | undefined): void {
    invariant(outcome !== undefined, "only a writer lends files");
    // The node may replace this writer as soon as it has the outcome.
    this.#sendHealth();
    if (outcome.kind === "proposal" && outcome.parts !== undefined)
      for (const part of outcome.parts) this.#channel.send(FROM_WRITER.part, 0, part);
    this.#channel.sendParts(FROM_WRITER.executed, id, encodeOutcome(outcome));
  }

  #sendLoans(): void {
    const { loans } = this.#engine;
    if (loans !== this.#loans) this.#channel.send(FROM_WRITER.loans, 0, encodeJson(loans));
    this.#loans = loans;
  }

  #quarantine(call: { requests: QuarantineRequest[]; lastIndex?: number }): void {
    this.#health ??= undefined;
    this.#engine.quarantine?.(call.requests, call.lastIndex);
  }

  #trace(nowMs: number): void {
    this.#traceUntilMs = nowMs + TRACE_MS;
    this.#engine.trace = (id) => {
      this.#channel.send(FROM_WRITER.using, 0, encodeJson(id));
      this.#channel.flush();
    };
  }

  #sendHealth(): void {
    this.#sendTrust();
    const { health } = this.#engine;
    if (this.#health === null || health === this.#health) return;
    this.#health = health;
    this.#channel.send(FROM_WRITER.health, 0, encodeJson(health));
  }

  #sendTrust(): void {
    const changes = this.#engine.takeTrustChanges?.();
    if (changes != null) this.#channel.send(FROM_WRITER.trust, 0, encodeJson(changes));
  }

  /** Sends only what is needed, because any frame wakes an idle node. */
  #sendSpaceUsed(): void {
    const bytes = this.#engine.space?.usedBytes();
    if (bytes !== this.#usedBytes) this.#channel.send(FROM_WRITER.spaceUsed, 0, encodeJson(bytes));
    this.#usedBytes = bytes;
    const named = this.#engine.namedUsage?.();
    // Each of these reports also makes the readers close the files of dropped databases.
    if (named !== undefined) this.#channel.send(FROM_WRITER.namedUsage, 0, encodeJson(named));
  }

  #sendTables(): void {
    this.#sendTrust();
    this.#sendLoans();
    const tables = this.#engine.takeWrittenTables?.(this.#reportsTables);
    if (tables != null) this.#channel.send(FROM_WRITER.tablesWritten, 0, encodeJson(tables));
  }

  #sendSettings(): void {
    const { settings } = this.#engine.state;
    if (settings === this.#settings) return;
    this.#settings = settings;
    this.#channel.send(FROM_WRITER.settings, 0, encodeJson(settings));
  }
}

function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  const code = "code" in error && typeof error.code === "string" ? `${error.code}: ` : "";
  return `${code}${error.message}`;
}
