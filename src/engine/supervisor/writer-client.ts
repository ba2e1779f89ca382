/**
 * The node's side of the writer process, or of a side writer.
 *
 * It sends calls as frames, and emits the responses as events, in order.
 * It also requests a checkpoint when the writer is idle, and kills a writer that cannot finish
 * applying an entry. Deadlines and restarts are left to the node.
 */

import type { TrustChanges } from "../../model/database-limits.ts";
import type { QuarantineRequest } from "../../model/quarantine.ts";
import type { StatementSample } from "../../model/statement-sample.ts";
import type {
  EngineState,
  ExecuteJob,
  LoanTerms,
  RepairJob,
  SpaceLimit,
  Writer,
  WriterEvents,
} from "../../ports/engine.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { alignedInterval } from "../../std/aligned-interval.ts";
import { invariant } from "../../std/invariant.ts";
import { encodeConfiguration } from "../../wire/configuration-codec.ts";
import { ApplyLimit, COMMITTING } from "../shared/ipc/apply-limit.ts";
import type { NamedUsage } from "../shared/ipc/child-engines.ts";
import { POKED } from "../shared/ipc/frames.ts";
import {
  decodeApplied,
  decodeEntryId,
  decodeJson,
  decodeOutcome,
  decodeText,
  encodeEntries,
  encodeEntryId,
  encodeJob,
  encodeJson,
  FROM_WRITER,
  TO_WRITER,
} from "../shared/ipc/pipe-messages.ts";
import { hostMonotonicMs } from "../shared/ipc/running-job.ts";
import { SampleDecoder } from "../shared/ipc/sample-frames.ts";
import type { ChildEvents, EngineProcess } from "./children/child-process.ts";
import type { ChildSupply } from "./children/child-supply.ts";

/** A busy writer that has sent nothing for this long is asked to flush its buffered responses. */
const POKE_MS = 5;
/**
 * A busy writer's memory use and CPU time are polled each time this many intervals pass without a
 * frame.
 */
const USAGE_POKES = 5;
/** How long the writer must be idle after a commit before it checkpoints. */
const IDLE_MS = 100;
const CLOSE_MS_MAX = 5_000;
/** A side writer first copies the WAL of its long write, which delays only its own database. */
const SIDE_CLOSE_MS_MAX = 3_600_000;
/** Each open database needs a checkpoint, for which the writer gets about 10 ms more. */
const CLOSED_BYTES_PER_MS = 50_000;
const CLOSE_MS_PER_WAL = 10;
/** The delay before the next checkpoint if readers are pinning part of the WAL. */
const RETRY_MS = 500;
/** The delay before the next checkpoint while the WAL is being copied in the background. */
const COPYING_MS = 50;
/**
 * The interval between checks for external changes to the file. Every transaction also performs
 * this check.
 */
const CHECK_MS = 1_000;
/** The id of a requested checkpoint. Checkpoints that the writer starts itself have id 0. */
const REQUESTED = 1;
/**
 * The first interrupt makes the watchdog thread load SQLite, so one without a target is sent as
 * soon as any job is slow.
 */
const NO_JOB = -1;
const SLOW_CPU_MS = 50;

export interface WriterClientEvents extends WriterEvents {
  /** Called when readers have prevented a checkpoint from copying this many bytes of the WAL. */
  pinned(bytes: number): void;
  /**
   * The background checkpointer has failed, so the writer is copying the WAL itself. Called once.
   */
  copierFailed(why: string): void;
  namedUsage?(usage: NamedUsage): void;
  trust?(changes: TrustChanges): void;
  /** The writer closed cleanly, but the file could not be sealed. */
  unsealed(why: string): void;
}

type State = "open" | "changed" | "closing" | "killed" | "exited";

export class WriterClient implements Writer {
  readonly #supply: ChildSupply;
  #child: EngineProcess | null = null;
  readonly #events: WriterClientEvents;
  #state: State = "open";
  /** The ids of the pending jobs, in order. Frames contain only their lower 32 bits. */
  #executing: number[] = [];
  #answered = 0;
  /** The parts that have arrived for the next outcome. */
  readonly #parts: Uint8Array[] = [];
  readonly #decoder = new SampleDecoder();
  /** The samples that have arrived for the next outcome. */
  #samples: StatementSample[] | undefined;
  /** The number of calls that are waiting for a response. */
  #awaited = 0;
  /** The number of consecutive intervals without a frame. */
  #silentIntervals = 0;
  /** True if the last frame was the response to a poke, so the writer has no buffered responses. */
  #isFlushed = false;
  #pokeTimer: NodeJS.Timeout | null = null;
  #idleTimer: NodeJS.Timeout | null = null;
  #closeTimer: NodeJS.Timeout | null = null;
  #checkTimer: { cancel(): void } | null = null;
  /** True if there have been commits since the last checkpoint. */
  #dirty = false;
  /** The memory of the open named databases. */
  #cacheBytes = 0;
  /** Its peak does not count against a request, because the allocator keeps what SQLite frees. */
  #cacheBytesMax = 0;
  #keptWals = 0;
  /**
   * The process's CPU time at the first and the latest poke since its last response, or null if
   * there has been none.
   */
  #cpu: { readonly firstMs: number; readonly latestMs: number } | null = null;
  #canInterrupt = false;
  #timeLimit: Writer["timeLimit"];
  readonly #applyLimit: ApplyLimit;
  /** The database whose entry has exceeded that limit, or 0. */
  #culprit = 0;
  #closeMsMax = CLOSE_MS_MAX;

  /** @param memoryBytes see `Limits.memoryBytes` */
  constructor(supply: ChildSupply, memoryBytes: number, events: WriterClientEvents) {
    this.#applyLimit = new ApplyLimit(memoryBytes);
    this.#supply = supply;
    this.#events = events;
  }

  /** The process id, or 0 if the process never started. */
  get pid(): number {
    return this.#child?.pid ?? 0;
  }

  get busyMs(): number {
    return this.#cpu === null ? 0 : this.#cpu.latestMs - this.#cpu.firstMs;
  }

  get timeLimit(): Writer["timeLimit"] {
    return this.#cpu === null ? undefined : this.#timeLimit;
  }

  interrupt(id: number): void {
    if (this.#state === "open") this.#child?.poke(id);
  }

  start(isAfterCrash = false): void {
    this.#child = this.#supply.take("writer", this.#childEvents(), { isAfterCrash });
  }

  startAsSideWriter(loan: LoanTerms): void {
    this.#closeMsMax = SIDE_CLOSE_MS_MAX;
    this.#child = this.#supply.take("side-writer", this.#childEvents(), { loan });
  }

  #childEvents(): ChildEvents {
    return {
      frame: (type, id, payload) => this.#frame(type, id, payload),
      exited: (reason) => this.#exited(reason),
    };
  }

  execute(job: ExecuteJob): void {
    this.#sendJob(TO_WRITER.execute, job);
  }

  lend(job: ExecuteJob): void {
    this.#sendJob(TO_WRITER.lend, job);
  }

  adopt(job: ExecuteJob, payload: Uint8Array): void {
    this.#sendJob(TO_WRITER.adopt, { ...job, action: { kind: "batch", batch: payload } });
  }

  #sendJob(type: number, job: ExecuteJob): void {
    if (this.#state !== "open") return;
    this.#executing.push(job.id);
    const [head, body] = encodeJob(job);
    this.#child?.send(type, job.id >>> 0, head, body);
    this.#await();
  }

  reclaim(id: number): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.reclaim, 0, encodeJson(id));
    this.#await();
  }

  takeOver(history: Uint8Array): void {
    if (this.#state === "open") this.#child?.send(TO_WRITER.takeOver, 0, history);
  }

  unlock(database: string, owner: number): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.unlock, 0, encodeJson([database, owner]));
  }

  apply(entries: readonly Entry[]): void {
    if (this.#state !== "open") return;
    invariant(entries.length > 0, "apply of no entries");
    this.#child?.send(TO_WRITER.apply, 0, encodeEntries(entries));
    this.#await();
  }

  commit(last: EntryId, timeMs?: number): void {
    if (this.#state !== "open") return;
    if (timeMs === undefined) this.#child?.send(TO_WRITER.commit, 0, encodeEntryId(last));
    else this.#child?.send(TO_WRITER.commit, 0, encodeEntryId(last), encodeJson(timeMs));
    this.#await();
  }

  recover(entries: readonly Entry[]): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.recover, 0, encodeEntries(entries));
    this.#await();
  }

  configure(configuration: Configuration): void {
    if (this.#state !== "open") return;
    const text = encodeConfiguration(configuration);
    this.#child?.send(TO_WRITER.configure, 0, Buffer.from(text));
  }

  quarantine(requests: readonly QuarantineRequest[], lastIndex?: LogIndex): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.quarantine, 0, encodeJson({ requests, lastIndex }));
    this.#await();
  }

  repair(job: RepairJob): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.repair, 0, encodeJson(job));
    this.#await();
  }

  trace(): void {
    if (this.#state === "open") this.#child?.send(TO_WRITER.trace, 0);
  }

  allowChecksums(isAllowed: boolean): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.allowChecksums, 0, encodeJson(isAllowed));
  }

  limitSpace(limit: SpaceLimit): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.limitSpace, 0, encodeJson(limit));
  }

  reportTables(isOn: boolean): void {
    if (this.#state !== "open") return;
    this.#child?.send(TO_WRITER.reportTables, 0, encodeJson(isOn));
  }

  /** Requests a checkpoint, which results in a `checkpointed` or `pinned` event. */
  checkpoint(): void {
    if (this.#state !== "open") return;
    this.#dirty = false;
    this.#child?.send(TO_WRITER.checkpoint, REQUESTED);
    this.#await();
  }

  /** Kills the process. `exited` is the only event that follows. */
  kill(): void {
    if (this.#state === "exited") return;
    this.#state = "killed";
    this.#stopTimers();
    this.#child?.kill("killed by its node");
  }

  close(): void {
    if (this.#state !== "open" && this.#state !== "changed") return;
    this.#stopTimers();
    this.#state = "closing";
    this.#child?.send(TO_WRITER.close, 0);
    const limitMs =
      this.#closeMsMax +
      Math.round(this.#cacheBytes / CLOSED_BYTES_PER_MS) +
      this.#keptWals * CLOSE_MS_PER_WAL;
    this.#closeTimer = setTimeout(() => {
      this.#child?.kill(`did not close within ${limitMs} ms`);
    }, limitMs);
  }

  #frame(type: number, id: number, payload: Uint8Array): void {
    if (this.#state === "killed") return;
    this.#isFlushed = type === POKED;
    if (type === POKED) return this.#poked(id * 1024, Buffer.from(payload));
    this.#silentIntervals = 0;
    this.#cpu = null;
    switch (type) {
      case FROM_WRITER.ready:
        // The WAL may contain pages from an earlier writer.
        this.#dirty = true;
        this.#armIdle(IDLE_MS);
        return this.#ready(decodeJson(payload));
      case FROM_WRITER.executed: {
        const job = this.#nextJob();
        // Build the message only on failure, because this is a hot path.
        if (job >>> 0 !== id) invariant(false, `answer to job ${id}, expected ${job}`);
        this.#countAnswer();
        const outcome = decodeOutcome(payload);
        if (this.#parts.length > 0) Object.assign(outcome, { parts: this.#parts.splice(0) });
        const samples = this.#samples;
        this.#samples = undefined;
        return this.#events.executed(job, outcome, samples);
      }
      case FROM_WRITER.measured:
        this.#samples = this.#decoder.decode(payload);
        return;
      case FROM_WRITER.part:
        return void this.#parts.push(payload);
      case FROM_WRITER.applied: {
        const { last, mismatch } = decodeApplied(payload);
        this.#dirty = true;
        this.#countAnswer();
        return this.#events.applied(last, mismatch);
      }
      case FROM_WRITER.committed:
        this.#dirty = true;
        this.#countAnswer();
        return this.#events.committed(decodeEntryId(payload));
      case FROM_WRITER.recovered:
        this.#countAnswer();
        return this.#events.recovered?.(decodeJson(payload));
      case FROM_WRITER.reclaimed:
        this.#dirty = true;
        this.#countAnswer();
        return this.#events.reclaimed?.(decodeJson(payload));
      case FROM_WRITER.done:
        return this.#countAnswer();
      default:
        return this.#report(type, id, payload);
    }
  }

  #poked(bytes: number, payload: Buffer): void {
    const double = (at: number) => payload.readDoubleLE(8 * at);
    const latestMs = double(0);
    this.#cpu = { firstMs: this.#cpu?.firstMs ?? latestMs, latestMs };
    const applying = [double(1), double(2), double(3)] as const;
    // During a job, the writer reports its time limit and since when that counts, instead of an
    // entry.
    const [index, limitMs, sinceMs] = applying;
    if (limitMs === COMMITTING[1]) {
      this.#cpu = null;
      return this.#events.committing?.();
    }
    const usedMs = hostMonotonicMs() - sinceMs;
    this.#timeLimit = index === 0 && limitMs > 0 ? { limitMs, usedMs } : undefined;
    if (this.#timeLimit !== undefined && this.busyMs > SLOW_CPU_MS && !this.#canInterrupt) {
      this.#canInterrupt = true;
      this.interrupt(NO_JOB);
    }
    // A request may only be waiting behind a repair.
    if (this.#isExecuting && applying[0] === 0)
      this.#events.memoryUsed(bytes - this.#cacheBytesMax);
    if (index !== 0) this.#events.applying?.(index, applying[2]);
    const excess = this.#applyLimit.check(applying, latestMs, bytes);
    if (excess === null) return;
    this.#culprit = applying[1];
    this.#child?.kill(excess);
  }

  /** Handles a frame that does not answer a request, apart from those of checkpoints. */
  #report(type: number, id: number, payload: Uint8Array): void {
    switch (type) {
      case FROM_WRITER.health:
        // A checkpoint makes the change durable.
        if (this.#state === "open") this.#retryCheckpoint(false, IDLE_MS);
        return this.#events.health?.(decodeJson(payload));
      case FROM_WRITER.loans:
        return this.#events.loans?.(decodeJson(payload));
      case FROM_WRITER.databaseFailed:
        return this.#events.databaseFailed?.(decodeJson(payload));
      case FROM_WRITER.trust:
        return this.#events.trust?.(decodeJson(payload));
      case FROM_WRITER.using:
        return this.#events.using?.(decodeJson(payload));
      case FROM_WRITER.tablesWritten:
        return this.#events.tablesWritten?.(decodeJson(payload));
      case FROM_WRITER.settings:
        return this.#events.settings(decodeJson(payload));
      case FROM_WRITER.checkpointed:
        return this.#checkpointed(id === REQUESTED, payload);
      case FROM_WRITER.pinned:
        return this.#pinned(id === REQUESTED, payload);
      case FROM_WRITER.copying:
        return this.#retryCheckpoint(id === REQUESTED, COPYING_MS);
      case FROM_WRITER.copierFailed:
        return this.#events.copierFailed(decodeText(payload));
      case FROM_WRITER.spaceUsed:
        return this.#events.spaceUsed(decodeJson(payload) as number);
      case FROM_WRITER.namedUsage: {
        const usage = decodeJson<NamedUsage>(payload);
        this.#cacheBytes = usage.memoryBytes;
        this.#cacheBytesMax = Math.max(this.#cacheBytesMax, usage.memoryBytes);
        this.#keptWals = usage.keptWals;
        return this.#events.namedUsage?.(usage);
      }
      case FROM_WRITER.proceduresLoaded:
        return this.#events.proceduresLoaded?.(decodeJson(payload));
      case FROM_WRITER.changed:
        this.#changed();
        return this.#events.changed(decodeText(payload));
      case FROM_WRITER.fault:
        return this.#child?.expectExit(decodeText(payload));
      case FROM_WRITER.closed:
        if (payload.length > 0) this.#events.unsealed(decodeText(payload));
        return this.#child?.expectExit("closed");
      default:
        invariant(false, `a frame of unknown type ${type} from the writer`);
    }
  }

  #ready(state: EngineState): void {
    if (state.changed !== undefined) this.#changed();
    else if (this.#state === "open") {
      this.#checkTimer = alignedInterval(() => this.#child?.send(TO_WRITER.checkFile, 0), CHECK_MS);
    }
    this.#events.ready(state);
  }

  /**
   * Handles a change to the file by another program, after which the writer responds only to
   * `close`.
   */
  #changed(): void {
    this.#stopTimers();
    if (this.#state === "open") this.#state = "changed";
  }

  get #isExecuting(): boolean {
    return this.#answered < this.#executing.length;
  }

  #nextJob(): number {
    const job = this.#executing[this.#answered];
    invariant(job !== undefined, "the writer responded although no job was pending");
    this.#answered += 1;
    if (this.#answered > 1_024 || this.#answered === this.#executing.length) {
      this.#executing = this.#executing.slice(this.#answered);
      this.#answered = 0;
    }
    return job;
  }

  #await(): void {
    this.#awaited += 1;
    this.#pokeTimer ??= setTimeout(() => this.#onSilence(), POKE_MS).unref();
  }

  #onSilence(): void {
    if (this.#awaited === 0 || this.#state !== "open") {
      this.#pokeTimer = null;
      return;
    }
    this.#silentIntervals += 1;
    const needsUsage = this.#silentIntervals % USAGE_POKES === 0;
    if (this.#isFlushed ? needsUsage : this.#silentIntervals > 1) this.#child?.poke();
    this.#pokeTimer?.refresh();
  }

  #countAnswer(): void {
    this.#awaited -= 1;
    if (this.#awaited === 0 && this.#dirty) this.#armIdle(IDLE_MS);
  }

  #armIdle(delayMs: number): void {
    if (this.#idleTimer !== null) clearTimeout(this.#idleTimer);
    this.#idleTimer = setTimeout(() => this.#onIdle(), delayMs).unref();
  }

  #checkpointed(wasRequested: boolean, payload: Uint8Array): void {
    if (wasRequested) this.#awaited -= 1;
    const { index } = decodeEntryId(payload);
    if (this.#awaited === 0 && this.#dirty) this.#armIdle(IDLE_MS);
    this.#events.checkpointed(index);
  }

  #pinned(wasRequested: boolean, payload: Uint8Array): void {
    this.#retryCheckpoint(wasRequested, RETRY_MS);
    const { bytes } = decodeJson(payload) as { readonly bytes: number };
    this.#events.pinned(bytes);
  }

  #retryCheckpoint(wasRequested: boolean, delayMs: number): void {
    if (wasRequested) this.#awaited -= 1;
    this.#dirty = true;
    if (this.#awaited === 0) this.#armIdle(delayMs);
  }

  #onIdle(): void {
    if (this.#awaited === 0 && this.#dirty) this.checkpoint();
  }

  #exited(reason: string): void {
    if (this.#state === "exited") return;
    this.#state = "exited";
    this.#stopTimers();
    if (this.#culprit !== 0) this.#events.using?.(this.#culprit);
    this.#events.exited(reason);
  }

  #stopTimers(): void {
    for (const timer of [this.#pokeTimer, this.#idleTimer, this.#closeTimer]) {
      if (timer !== null) clearTimeout(timer);
    }
    this.#checkTimer?.cancel();
    this.#checkTimer = null;
  }
}
