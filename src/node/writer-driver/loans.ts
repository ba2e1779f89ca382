/**
 * The databases whose files the writer has lent, and their side writers
 * (docs/decisions/databases.md#long-writes).
 *
 * A loan begins when the leader moves a request to a side writer (long-writes.ts), or when the
 * writer reports that it has skipped a long entry. This class brings the file up to date from the
 * log, and gives it back. All loans belong to one writer process, and its successor continues them.
 *
 * Invariant: the writer is asked to take a file back only while no side writer exists for it.
 */

import { ALL_DATABASES } from "../../model/databases.ts";
import type { Fault, QuarantineRequest } from "../../model/quarantine.ts";
import type { Engine, LoanReport, LoanTerms, Writer, WriterEvents } from "../../ports/engine.ts";
import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { EntryId, LogIndex } from "../../raft/entry.ts";
import { backoffMs } from "../../std/backoff.ts";
import { toError } from "../../std/error-message.ts";
import { invariant } from "../../std/invariant.ts";
import type { LongWrite } from "../../wire/generated/messages.ts";
import type { WriterProgress } from "./writer-state.ts";

export interface LoansParts {
  readonly engine: Pick<Engine, "openSideWriter">;
  readonly log: Pick<Log, "entries">;
  readonly environment: Environment;
  readonly logger: Logger;
  isLowOnSpace(): boolean;
  readonly events: {
    broken(error: Error): void;
    /** A lent file has gained entries, or has been returned. */
    loanAdvanced?(): void;
  };
}

/** Callbacks into the writer driver. */
interface Driver {
  pump(): void;
  quarantine(request: QuarantineRequest): void;
  /** Keeps the requests of a database in their queue, until the returned function is called. */
  hold(database: string): () => void;
}

/** Receives the events of a side writer while it executes the leader's request. */
export type Borrower = Pick<
  WriterEvents,
  "executed" | "memoryUsed" | "proceduresLoaded" | "exited"
>;

type Stage =
  | { readonly kind: "executing"; readonly borrower: Borrower }
  /** The request has been proposed. The side writer commits it once the catalog has passed it. */
  | { readonly kind: "proposed"; readonly timeMs: number }
  /** The side writer, if there is one, has no transaction and no work. */
  | { readonly kind: "idle" }
  /** `last` is the last entry that the file lacked when the batch was sent. */
  | { readonly kind: "applying"; readonly sinceMs: number; readonly last: LogIndex }
  | { readonly kind: "exiting" | "reclaiming" }
  | { readonly kind: "backoff"; readonly timer: Timer };

export interface Loan {
  terms: LoanTerms;
  stage: Stage;
  side: Writer | null;
  /** The last entry that the writer has skipped, or null if the file lacks none. */
  last: EntryId | null;
  /** The file has all entries up to this index. */
  through: LogIndex;
  /** The last entry that the side writer has been sent. */
  sent: LogIndex;
  /** Whether a killed side writer may have left a large WAL, which would delay the writer. */
  needsCleanup: boolean;
  /** The number of side writers that have exited without progress. */
  crashes: number;
  /** The entry that has made the file lag, for the node's status. */
  long: { readonly index: LogIndex; readonly leaderMs: number; readonly sinceMs: number };
  release(): void;
}

/** Maximum number of side writers that apply entries. */
const APPLYING_MAX = 2;
const BATCH_BYTES_MAX = 4 * 1024 * 1024;
/**
 * A file that gets new entries all the time would never be complete. So once a batch takes less
 * than `QUICK_MS`, the writer pauses for up to `PAUSE_MS_MAX` while the file is returned.
 */
const QUICK_MS = 100;
const PAUSE_MS_MAX = 200;
const PAUSE_INTERVAL_MS = 1_000;
/** A database is quarantined when it has crashed this many side writers in a row. */
const CRASHES_MAX = 3;
const [RETRY_MS, RETRY_MS_MAX] = [50, 4_000];
const IDLE: Stage = { kind: "idle" };
const COMMITTING: Stage = { kind: "applying", sinceMs: Number.NEGATIVE_INFINITY, last: 0 };

export class Loans {
  /** See `LoanReport.isWaiting`. */
  isWaiting = false;
  readonly #parts: LoansParts;
  readonly #progress: WriterProgress;
  readonly #driver: Driver;
  /** By the database's id. */
  readonly #loans = new Map<number, Loan>();
  /** The side writers that have not exited, including those of earlier writers. */
  readonly #sides = new Set<Writer>();
  #onNoSides: (() => void) | null = null;
  #pause: { readonly loan: Loan; readonly timer: Timer } | null = null;
  #pausedAtMs = Number.NEGATIVE_INFINITY;
  #behind: LoanReport["behind"] = [];

  constructor(parts: LoansParts, progress: WriterProgress, driver: Driver) {
    this.#parts = parts;
    this.#progress = progress;
    this.#driver = driver;
  }

  has(id: number): boolean {
    return this.#loans.has(id);
  }

  /** Whether a follower must not send the writer further entries now. */
  get holdsEntries(): boolean {
    return this.isWaiting || this.#pause !== null;
  }

  /** The names of the databases whose files may lack entries that the writer has passed. */
  get behind(): string[] {
    return this.#behind.map(({ name }) => name);
  }

  /**
   * Returns the index up to which a database's file has all entries, or Infinity if it is as far as
   * the writer.
   */
  completeThrough(database: string): LogIndex {
    let index = Number.POSITIVE_INFINITY;
    for (const { id, name, after, last } of this.#behind) {
      if (name !== database && database !== ALL_DATABASES) continue;
      const through = this.#loans.get(id)?.through ?? after;
      if (through < last.index) index = Math.min(index, through);
    }
    return index;
  }

  /** Returns the lowest index that a read of a lent database can report, or else Infinity. */
  lowestIndexOf(database: string): LogIndex {
    const file = this.#behind.find(({ name }) => name === database);
    return file === undefined ? Infinity : (this.#loans.get(file.id)?.through ?? file.after);
  }

  /** The long write that a database is waiting for, if any. */
  longWriteIn(database = ALL_DATABASES): LongWrite | undefined {
    for (const { terms, last, long } of this.#loans.values()) {
      if (last === null || (terms.name !== database && database !== ALL_DATABASES)) continue;
      const elapsedMs = Math.round(this.#nowMs() - long.sinceMs);
      return { index: long.index, leaderMs: long.leaderMs, elapsedMs };
    }
    return undefined;
  }

  // --- the leader's requests ---------------------------------------------------------------------

  /** Starts a side writer for a file that the writer has just lent. */
  borrow(terms: LoanTerms, borrower: Borrower): Loan {
    const loan = this.#add(terms);
    loan.stage = { kind: "executing", borrower };
    this.#start(loan);
    return loan;
  }

  /** Call this when the writer has adopted the side writer's entry, with this commit time. */
  adopted(loan: Loan, timeMs: number): void {
    loan.stage = { kind: "proposed", timeMs };
  }

  /** Discards what the side writer has executed. @param isRunning whether it is busy with a job */
  discard(loan: Loan, isRunning: boolean): void {
    if (loan.side === null) loan.stage = IDLE;
    else {
      loan.stage = { kind: "exiting" };
      loan.needsCleanup = isRunning;
      if (isRunning) loan.side.kill();
      else loan.side.close();
    }
    this.#parts.environment.defer(() => this.#driver.pump());
  }

  // --- events of the writer ----------------------------------------------------------------------

  reported({ behind, isWaiting }: LoanReport): void {
    this.isWaiting = isWaiting;
    this.#behind = behind;
    for (const [id, loan] of this.#loans) {
      const isDropped = loan.last !== null && !behind.some((file) => file.id === id);
      if (isDropped && loan.stage.kind !== "reclaiming") this.#abandon(loan);
    }
    for (const { id, name, after, last } of behind) {
      const loan = this.#loans.get(id) ?? this.#add({ id, name, atLeast: 0 });
      if (loan.terms.name !== name) {
        loan.release();
        loan.terms = { ...loan.terms, name };
        loan.release = this.#driver.hold(name);
      }
      if (loan.last === null) {
        loan.through = loan.sent = after;
        loan.long = { index: after + 1, leaderMs: 0, sinceMs: this.#nowMs() };
      }
      loan.last = last;
      if (loan.stage.kind !== "proposed") continue;
      // The writer has added no other entry, because the database's requests are held.
      loan.side?.commit(last, loan.stage.timeMs);
      loan.sent = last.index;
      loan.stage = loan.side === null ? IDLE : COMMITTING;
    }
  }

  reclaimed(id: number): void {
    const loan = this.#loans.get(id);
    invariant(loan?.stage.kind === "reclaiming", "the writer answers each reclaim once");
    loan.stage = IDLE;
    if (this.#pause?.loan === loan) this.#endPause();
    if (!this.#behind.some((file) => file.id === id)) {
      this.#loans.delete(id);
      loan.release();
      this.#parts.events.loanAdvanced?.();
    } else if (loan.through >= (loan.last?.index ?? 0))
      this.#failed(loan, { cause: "failed", reason: "its file has lost a side writer's commit" });
    this.#driver.pump();
  }

  /**
   * Kills the side writers, because the writer is gone or stopping. Reads still treat the files as
   * behind until the next writer's report.
   * @param done called once they have exited
   */
  end(done?: () => void): void {
    this.isWaiting = false;
    for (const loan of this.#loans.values()) this.#abandon(loan);
    if (done === undefined) return;
    if (this.#sides.size === 0) done();
    else this.#onNoSides = done;
  }

  #abandon(loan: Loan): void {
    const { terms, stage, side, release } = loan;
    this.#loans.delete(terms.id);
    if (this.#pause?.loan === loan) this.#endPause();
    if (stage.kind === "backoff") stage.timer.cancel();
    side?.kill();
    release();
  }

  // --- catching up -------------------------------------------------------------------------------

  /** Gives each idle loan its next step. The writer must have recovered. */
  pump(): void {
    if (this.#loans.size === 0) return;
    for (const loan of this.#loans.values()) if (loan.stage.kind === "idle") this.#advance(loan);
  }

  #advance(loan: Loan): void {
    const lacksEntries = loan.last !== null && loan.through < loan.last.index;
    if (loan.side === null && (lacksEntries || loan.needsCleanup)) {
      if (lacksEntries && this.#applyingCount() >= APPLYING_MAX) return;
      loan.needsCleanup = false;
      this.#start(loan);
    }
    if (loan.side === null) {
      loan.stage = { kind: "reclaiming" };
      this.#progress.state.writer?.reclaim?.(loan.terms.id);
    } else if (lacksEntries) this.#applyNext(loan, loan.side);
    else {
      loan.stage = { kind: "exiting" };
      loan.side.close();
    }
  }

  #applyingCount(): number {
    return [...this.#loans.values()].filter(({ side, last }) => side !== null && last !== null)
      .length;
  }

  #applyNext(loan: Loan, side: Writer): void {
    const { log, events } = this.#parts;
    try {
      const last = loan.last?.index ?? 0;
      const entries = log.entries(loan.sent + 1, last + 1, BATCH_BYTES_MAX);
      loan.sent += entries.length;
      loan.stage = { kind: "applying", sinceMs: this.#nowMs(), last };
      side.apply(entries);
    } catch (error) {
      events.broken(toError(error));
    }
  }

  #applied(loan: Loan, { index }: EntryId): void {
    const { stage } = loan;
    if (stage.kind !== "applying") return;
    if (index > loan.through) loan.crashes = 0;
    loan.through = Math.max(loan.through, Math.min(index, loan.sent));
    loan.stage = IDLE;
    const isQuick = this.#nowMs() - stage.sinceMs < QUICK_MS;
    if (isQuick && loan.sent >= stage.last) this.#beginPause(loan);
    this.#parts.events.loanAdvanced?.();
    this.#driver.pump();
  }

  #beginPause(loan: Loan): void {
    const nowMs = this.#nowMs();
    if (nowMs < this.#pausedAtMs + PAUSE_INTERVAL_MS) return;
    this.#pausedAtMs = nowMs;
    const timer = this.#parts.environment.after(PAUSE_MS_MAX, () => {
      this.#pause = null;
      this.#driver.pump();
    });
    this.#pause = { loan, timer };
  }

  #endPause(): void {
    this.#pause?.timer.cancel();
    this.#pause = null;
  }

  // --- side writers ------------------------------------------------------------------------------

  #add(terms: LoanTerms): Loan {
    invariant(!this.#loans.has(terms.id), "a file is lent only once");
    const loan: Loan = {
      terms,
      stage: IDLE,
      side: null,
      last: null,
      through: 0,
      sent: 0,
      needsCleanup: false,
      crashes: 0,
      long: { index: 0, leaderMs: 0, sinceMs: 0 },
      release: this.#driver.hold(terms.name),
    };
    this.#loans.set(terms.id, loan);
    return loan;
  }

  #start(loan: Loan): void {
    const { engine } = this.#parts;
    invariant(engine.openSideWriter !== undefined, "an engine that lends has side writers");
    let fault: Fault | null = null;
    const isCurrent = () => this.#loans.get(loan.terms.id) === loan;
    const borrower = () =>
      isCurrent() && loan.stage.kind === "executing" ? loan.stage.borrower : undefined;
    const applied = (last: EntryId) => isCurrent() && this.#applied(loan, last);
    const side: Writer = engine.openSideWriter(loan.terms, {
      ...IGNORED_EVENTS,
      executed: (...outcome) => borrower()?.executed(...outcome),
      memoryUsed: (bytes) => borrower()?.memoryUsed(bytes),
      proceduresLoaded: (error) => borrower()?.proceduresLoaded?.(error),
      applied,
      committed: applied,
      applying: (index, leaderMs) => {
        if (leaderMs > loan.long.leaderMs) loan.long = { ...loan.long, index, leaderMs };
      },
      databaseFailed: (found) => {
        fault = found;
      },
      // The side writer was killed because an entry has exceeded its limits.
      using: () => {
        loan.crashes = CRASHES_MAX;
      },
      exited: (reason) => {
        this.#sides.delete(side);
        if (isCurrent()) this.#exited(loan, reason, fault);
        if (this.#sides.size > 0) return;
        const done = this.#onNoSides;
        this.#onNoSides = null;
        done?.();
      },
    });
    this.#sides.add(side);
    loan.side = side;
    loan.sent = loan.through;
  }

  #exited(loan: Loan, reason: string, fault: Fault | null): void {
    const { environment, logger, isLowOnSpace } = this.#parts;
    const { stage, terms } = loan;
    loan.side = null;
    if (fault !== null) return this.#failed(loan, fault);
    if (stage.kind === "exiting") {
      loan.stage = IDLE;
      return this.#driver.pump();
    }
    logger.warn({ reason, database: terms.name }, "a side writer has exited");
    loan.needsCleanup = true;
    if (stage.kind === "executing") return stage.borrower.exited(reason);
    if (stage.kind === "proposed") return;
    loan.crashes += 1;
    if (loan.crashes >= CRASHES_MAX && !isLowOnSpace())
      return this.#failed(loan, { cause: "failed", reason: `it crashed a side writer: ${reason}` });
    const timer = environment.after(backoffMs(RETRY_MS, loan.crashes - 1, RETRY_MS_MAX), () => {
      loan.stage = IDLE;
      this.#driver.pump();
    });
    loan.stage = { kind: "backoff", timer };
  }

  /** The driver replaces the writer, which ends all loans. */
  #failed({ terms }: Loan, fault: Fault): void {
    this.#driver.quarantine({ id: terms.id, ...fault });
  }

  #nowMs(): number {
    return this.#parts.environment.monotonicMs();
  }
}

/** These concern only the writer, which has the catalog. */
const IGNORED_EVENTS = {
  ready() {},
  settings() {},
  checkpointed() {},
  changed() {},
  spaceUsed() {},
};
