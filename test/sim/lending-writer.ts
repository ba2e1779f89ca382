/** A simulated writer whose jobs are sometimes long. It can be interrupted, and lends its files. */

import type { JobWatch, WriterEngine } from "../../src/engine/shared/ipc/child-engines.ts";
import { MAIN } from "../../src/model/databases.ts";
import { isStep } from "../../src/model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome, WriterEvents } from "../../src/ports/engine.ts";
import type { Entry } from "../../src/raft/entry.ts";
import type { Covered } from "./coverage.ts";
import type { SideWriters } from "./side-writers.ts";
import { SimWriter, type SimWriterParts } from "./sim-writer.ts";

/** Tells an engine what has happened in the virtual time that its job took. */
export class SimJobWatch implements JobWatch {
  #tookMs = 0;
  #isInterrupted = false;

  execute(
    engine: WriterEngine,
    job: ExecuteJob,
    tookMs: number,
    isInterrupted = false,
  ): ExecuteOutcome {
    [this.#tookMs, this.#isInterrupted] = [tookMs, isInterrupted];
    try {
      return engine.execute(job, () => Math.floor(tookMs));
    } finally {
      [this.#tookMs, this.#isInterrupted] = [0, false];
    }
  }

  start(): void {}

  finish(): boolean {
    return this.#isInterrupted;
  }

  elapsedMs(): number {
    return this.#tookMs;
  }
}

interface LendingParts extends SimWriterParts {
  readonly watch: SimJobWatch;
  readonly sides: SideWriters;
}

/** The shares of the jobs that are long. Each seed's nodes choose their own. */
const LONG_SHARES = [0.02, 0.05, 0.1];
const LONG_MS = [250, 400, 400, 800];

export class LendingWriter extends SimWriter {
  readonly #parts: LendingParts;
  readonly #events: WriterEvents;
  readonly #longShare: number;
  /** The long job that is running, if it reacts to an interrupt. */
  #running: { readonly id: number; interrupt(): void } | null = null;
  #engine: WriterEngine | null = null;

  constructor(parts: LendingParts, events: WriterEvents) {
    super(parts, events);
    this.#parts = parts;
    this.#events = events;
    this.#longShare = parts.random.pick(LONG_SHARES);
  }

  get hasLoans(): boolean {
    return !this.isDead && this.#engine?.state.hasLoans === true;
  }

  override execute(job: ExecuteJob): void {
    const { random, environment, watch, sides } = this.#parts;
    const { kind } = job.action;
    const runsSql = kind === "batch" || kind === "begin" || kind === "run" || kind === "rows";
    if (!runsSql || !random.chance(this.#longShare)) return super.execute(job);
    let [tookMs, isInterrupted] = [0, false];
    this.occupy((end) => {
      const startMs = environment.monotonicMs();
      const finish = () => {
        tookMs = environment.monotonicMs() - startMs;
        this.#running = null;
        end();
      };
      const timer = environment.after(random.pick(LONG_MS), finish);
      const interrupt = () => {
        [this.#running, isInterrupted] = [null, true];
        sides.count("long jobs interrupted");
        timer.cancel();
        environment.after(random.next() * 5, finish);
      };
      // SQLite cannot interrupt a function call.
      if (random.chance(0.9)) this.#running = { id: job.id, interrupt };
    });
    this.answer(job, (engine) => watch.execute(engine, job, tookMs, isInterrupted));
  }

  interrupt(id: number): void {
    if (this.#running?.id === id) this.#running.interrupt();
  }

  override apply(entries: readonly Entry[]): void {
    super.apply(entries);
    this.call((engine) => {
      this.#engine = engine;
      if (engine.loans?.isWaiting === true) this.#parts.sides.count("entries waiting for a file");
    });
  }

  lend(job: ExecuteJob): void {
    const { sides } = this.#parts;
    this.answer(job, (engine) => {
      this.#engine = engine;
      const outcome = engine.lend?.(job) as ExecuteOutcome;
      if (job.action.kind === "rows") sides.count("row steps moved");
      if (outcome.kind !== "lent") return outcome;
      sides.count(outcome.terms.name === MAIN ? "loans of main" : "loans of named databases");
      if (!isStep(job.action)) sides.count(movedKindOf(job));
      return outcome;
    });
  }

  adopt(job: ExecuteJob, payload: Uint8Array): void {
    this.answer(job, (engine) => {
      const outcome = engine.adopt?.(job, payload) as ExecuteOutcome;
      if (outcome.kind === "proposal") this.#parts.sides.count("entries adopted");
      return outcome;
    });
  }

  reclaim(id: number): void {
    const { sides } = this.#parts;
    this.call((engine) => {
      sides.requireNone(id, "the writer reclaims");
      engine.reclaim?.(id);
      if (engine.loans?.behind.some((file) => file.id === id)) sides.count("reclaims refused");
      this.reportLoans(engine);
      this.#events.reclaimed?.(id);
    });
  }
}

function movedKindOf({ action }: ExecuteJob): Covered {
  return action.kind === "begin" ? "first steps moved" : "writes moved";
}
