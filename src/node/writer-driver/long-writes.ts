/**
 * The leader's requests that run in side writers, so that they delay only their own database
 * (docs/decisions/databases.md#long-writes).
 *
 * Each job of a long write first passes through the writer, which checks its permission and sets
 * its log time. The resulting entry passes through the writer again, which gives it its place among
 * the other entries. Until then, the long write is only an open transaction.
 */

import type { Failure } from "../../model/errors.ts";
import type { StatementSample } from "../../model/statement-sample.ts";
import type { Engine, ExecuteJob, ExecuteOutcome } from "../../ports/engine.ts";
import { invariant } from "../../std/invariant.ts";
import { type Contention, Execution, type ExecutionLimits, tooMuchMemory } from "./execution.ts";
import type { Loan, Loans } from "./loans.ts";
import { crashed } from "./restart-backoff.ts";
import type { WriteRequest } from "./write-request.ts";
import type { WriteScheduler } from "./write-scheduler.ts";

export type Proposal = Extract<ExecuteOutcome, { kind: "proposal" }>;
type Lent = Extract<ExecuteOutcome, { kind: "lent" }>;

export interface LongWritesParts {
  readonly limits: ExecutionLimits;
  readonly engine: Pick<Engine, "readCommitTime">;
  readonly loans: Pick<Loans, "borrow" | "adopted" | "discard">;
  readonly scheduler: Pick<WriteScheduler, "hold" | "holderOf" | "firstWaitingIn" | "setFinished">;
  nowMs(): number;
  memoryBytes(): number;
  /** Handles an outcome other than a proposal. */
  executed(request: WriteRequest, outcome: ExecuteOutcome): void;
  measured(request: WriteRequest, samples: StatementSample[]): void;
  /** Called just before a request is stopped with an error. */
  stopping(request: WriteRequest): void;
  /** Called for a request or an idle transaction whose work is lost. A null error means a retry. */
  lost(
    whole: WriteRequest["whole"],
    request: WriteRequest | undefined,
    error: Failure | null,
  ): void;
  pump(): void;
}

/** Where the request of a long write is. A transaction has none between its steps. */
type Position =
  | { readonly kind: "none" }
  | { readonly kind: "admitting"; readonly request: WriteRequest; readonly job: ExecuteJob }
  | { readonly kind: "running"; readonly request: WriteRequest }
  /** It is waiting for the writer to adopt its entry, in its queue or in the writer's pipe. */
  | {
      readonly kind: "finished" | "adopting";
      readonly request: WriteRequest;
      readonly own: Proposal;
    };

interface LongWrite {
  readonly whole: WriteRequest["whole"];
  readonly execution: Execution;
  position: Position;
  /** Null until the writer has lent the file. */
  loan: Loan | null;
  release(): void;
}

/** Maximum number of long writes at a time. Each has a process, even while it is idle. */
const SIDE_WRITERS_MAX = 4;
const NONE: Position = { kind: "none" };
const ALONE: Contention = {
  isMovable: false,
  hasSideWriter: false,
  isContended: false,
  blocksCommit: false,
};

export class LongWrites {
  readonly #parts: LongWritesParts;
  /** By the database's name. */
  readonly #all = new Map<string, LongWrite>();

  constructor(parts: LongWritesParts) {
    this.#parts = parts;
  }

  get size(): number {
    return this.#all.size;
  }

  /** Whether a long request can start now. */
  mayStart(database: string): boolean {
    return this.#all.size < SIDE_WRITERS_MAX || this.#all.has(database);
  }

  /** Returns the long write of a database, or null. */
  in(database: string): WriteRequest["whole"] | null {
    return this.#all.get(database)?.whole ?? null;
  }

  /** Returns the long write in a request's database, or else one whose side writer it needs. */
  blockerOf(whole: WriteRequest["whole"]): WriteRequest["whole"] | null {
    const own = this.in(whole.database);
    const { scheduler } = this.#parts;
    const next =
      scheduler.holderOf(whole.database)?.waiting.first() ??
      scheduler.firstWaitingIn(whole.database) ??
      whole;
    if (own !== null || !("isLong" in next && next.isLong)) return own;
    return this.#all.values().next().value?.whole ?? null;
  }

  /** Lists the requests that are in a side writer, or wait for their adoption. */
  requests(): { readonly request: WriteRequest; readonly sinceMs: number }[] {
    return [...this.#all.values()].flatMap(({ position, execution }) =>
      position.kind === "running" || position.kind === "finished"
        ? { request: position.request, sinceMs: execution.headSinceMs }
        : [],
    );
  }

  runningIn(database: string): WriteRequest | undefined {
    return this.#all.size === 0 ? undefined : this.#all.get(database)?.execution.requests.first();
  }

  /** Whether a request belongs in a side writer. */
  takes(request: WriteRequest): boolean {
    return request.isLong || (this.#all.size > 0 && this.in(request.database) === request.whole);
  }

  /**
   * Call this when such a request is sent to the writer.
   * @returns the entry to adopt, or null if the writer must admit the job
   */
  sent(request: WriteRequest, job: ExecuteJob): Uint8Array | null {
    const long = this.#all.get(request.database) ?? this.#add(request);
    invariant(long.whole === request.whole, "a database has one long write at a time");
    const { position } = long;
    if (position.kind !== "finished") {
      invariant(position.kind === "none", "a long write has one request at a time");
      long.position = { kind: "admitting", request, job };
      return null;
    }
    long.position = { ...position, kind: "adopting" };
    return position.own.payload;
  }

  #add({ database, whole }: WriteRequest): LongWrite {
    const { scheduler, limits } = this.#parts;
    const execution = new Execution(limits);
    const long = {
      whole,
      execution,
      position: NONE,
      loan: null,
      release: scheduler.hold(database),
    };
    this.#all.set(database, long);
    return long;
  }

  /** Call this with each outcome of the writer. @returns the outcome to handle */
  received(request: WriteRequest, outcome: ExecuteOutcome): ExecuteOutcome {
    const long = this.#all.size === 0 ? undefined : this.#all.get(request.database);
    const position = long?.position ?? NONE;
    if (long === undefined || position.kind === "none" || position.request !== request) {
      invariant(outcome.kind !== "lent", "the writer lends a file only on request");
      return outcome;
    }
    long.position = NONE;
    if (outcome.kind === "lent") {
      invariant(position.kind === "admitting", "a file is lent before its job runs");
      this.#run(long, request, { ...position.job, timeMs: outcome.timeMs }, outcome);
      return outcome;
    }
    if (position.kind !== "adopting" || outcome.kind !== "proposal") return outcome;
    const { payload } = outcome;
    this.#parts.loans.adopted(long.loan as Loan, this.#parts.engine.readCommitTime(payload));
    this.#remove(long);
    return { ...position.own, payload };
  }

  #run(long: LongWrite, request: WriteRequest, job: ExecuteJob, { terms }: Lent): void {
    long.loan ??= this.#parts.loans.borrow(terms, {
      executed: (_id, outcome, samples) => this.#executed(long, outcome, samples),
      memoryUsed: (bytes) => this.#checkMemory(long, bytes),
      proceduresLoaded: () => long.execution.proceduresLoaded(this.#parts.nowMs()),
      exited: (reason) => this.#exited(long, reason),
    });
    const { side } = long.loan;
    if (side === null) return this.#lose(long, null, request);
    if (request.isOver) return;
    if (request.history !== null) side.takeOver?.(request.history);
    request.history = null;
    long.position = { kind: "running", request };
    long.execution.sent(request, this.#parts.nowMs());
    side.execute({ ...job, isEarly: false });
  }

  #executed(long: LongWrite, outcome: ExecuteOutcome, samples?: StatementSample[]): void {
    const request = long.execution.requests.shift() as WriteRequest;
    long.position = NONE;
    if (samples !== undefined) this.#parts.measured(request, samples);
    if (outcome.kind !== "proposal") return this.#parts.executed(request, outcome);
    long.position = { kind: "finished", request, own: outcome };
    this.#parts.scheduler.setFinished(request.database, request);
    this.#parts.pump();
  }

  /** Ends the long writes that have no request and no open transaction, or were cancelled. */
  sweep(): void {
    if (this.#all.size === 0) return;
    for (const [database, long] of this.#all) {
      const { position, whole } = long;
      const isOpen = long.loan !== null && this.#parts.scheduler.holderOf(database) === whole;
      const isInWriter = position.kind === "admitting" || position.kind === "adopting";
      if (position.kind === "none" ? !isOpen : !isInWriter && position.request.isOver)
        this.#discard(long);
    }
  }

  /** Stops the requests that have exceeded a limit. @returns whether any request is running */
  check(nowMs: number): boolean {
    for (const long of this.#all.values()) {
      const { side = null } = long.loan ?? {};
      const stop = side === null ? null : long.execution.check(side, nowMs, ALONE);
      if (stop?.cause === "deadline") this.#lose(long, stop.error);
    }
    this.sweep();
    return this.#all.size > 0;
  }

  /** Discards the work of some long writes. A plain write starts again, and a transaction fails. */
  retryWhere(isSelected: (call: WriteRequest["whole"]["call"]) => boolean): void {
    for (const long of this.#all.values()) {
      const { position, whole } = long;
      const isInSideWriter = position.kind === "running" || position.kind === "none";
      if (isInSideWriter && isSelected(whole.call)) this.#lose(long, null);
    }
  }

  #checkMemory(long: LongWrite, bytes: number): void {
    const limitBytes = this.#parts.memoryBytes();
    if (bytes > limitBytes) this.#lose(long, tooMuchMemory(bytes, limitBytes));
  }

  /** An entry that is complete survives its side writer, because another one can apply it. */
  #exited(long: LongWrite, reason: string): void {
    const { position } = long;
    if (position.kind === "none") return this.#lose(long, null);
    if (position.kind !== "running") return;
    const { hasCrashedAside } = position.request;
    position.request.hasCrashedAside = true;
    this.#lose(long, hasCrashedAside ? crashed(reason) : null);
  }

  #lose(long: LongWrite, error: Failure | null, request = long.execution.requests.first()): void {
    if (error !== null && request !== undefined) this.#parts.stopping(request);
    this.#discard(long);
    this.#parts.lost(long.whole, request, error);
  }

  #discard(long: LongWrite): void {
    if (long.loan !== null) this.#parts.loans.discard(long.loan, long.position.kind === "running");
    this.#remove(long);
  }

  #remove({ whole, release }: LongWrite): void {
    this.#all.delete(whole.database);
    this.#parts.scheduler.setFinished(whole.database, null);
    release();
  }

  /**
   * Ends all long writes, because this node no longer leads or its writer is gone.
   * @param isWriterGone whether the loans have ended already
   * @returns their requests, apart from those that are in the writer
   */
  end(isWriterGone: boolean): WriteRequest[] {
    const requests = this.requests().map(({ request }) => request);
    for (const long of this.#all.values())
      if (isWriterGone) this.#remove(long);
      else this.#discard(long);
    return requests;
  }
}
