/**
 * The simulated side writers of a node. They are slow, crash before or after any call, and work on
 * for a moment when they are killed.
 */

import type { WriterEngine } from "../../src/engine/shared/ipc/child-engines.ts";
import { DatabaseFault, EngineFault } from "../../src/engine/shared/sqlite/engine-fault.ts";
import type { ExecuteJob, LoanTerms, Writer, WriterEvents } from "../../src/ports/engine.ts";
import type { Entry, EntryId } from "../../src/raft/entry.ts";
import { demand } from "./checkers/violation.ts";
import type { Covered } from "./coverage.ts";
import type { Store } from "./engine.ts";
import type { SimEnvironment } from "./environment.ts";
import { SimJobWatch } from "./lending-writer.ts";
import type { Prng } from "./prng.ts";
import { CRASH } from "./sim-writer.ts";

interface SideWritersParts {
  readonly store: Store;
  readonly environment: SimEnvironment;
  readonly random: Prng;
  count(name: Covered): void;
}

/** The next crash waits this long, because repeated ones rightly fail a request or a database. */
const CRASH_INTERVAL_MS = 3_000;
/** The longest times that a call may take. One of them is chosen for each call. */
const EXECUTE_MS = [5, 100, 500, 700];
const APPLY_MS = [2, 20, 150, 500];
const COMMIT_MS = [1, 5, 100];

export class SideWriters {
  readonly count: (name: Covered) => void;
  readonly #parts: SideWritersParts;
  readonly #all = new Set<SimSideWriter>();
  #crashedAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: SideWritersParts) {
    this.#parts = parts;
    this.count = parts.count;
  }

  get isEmpty(): boolean {
    return this.#all.size === 0;
  }

  start(terms: LoanTerms, events: WriterEvents): Writer {
    this.requireNone(terms.id, "a side writer starts for");
    const own = { crashes: () => this.#crashes(), ended: () => this.#all.delete(side) };
    const side: SimSideWriter = new SimSideWriter({ ...this.#parts, ...own }, terms, events);
    this.#all.add(side);
    return side;
  }

  requireNone(id: number, what: string): void {
    for (const { terms } of this.#all)
      demand(terms.id !== id, "a file has one writer", () => {
        return `${what} "${terms.name}", which has a side writer`;
      });
  }

  die(): void {
    for (const side of this.#all) side.exit("killed");
  }

  #crashes(): boolean {
    const nowMs = this.#parts.environment.monotonicMs();
    if (nowMs < this.#crashedAtMs + CRASH_INTERVAL_MS || !this.#parts.random.chance(0.04))
      return false;
    this.#crashedAtMs = nowMs;
    this.count("side writers crashed");
    return true;
  }
}

interface SideWriterParts extends SideWritersParts {
  crashes(): boolean;
  ended(): void;
}

interface Call {
  readonly tookMs: number;
  /** Returns what to tell the node. */
  run(engine: WriterEngine, tookMs: number): (() => void) | undefined;
}

class SimSideWriter implements Writer {
  readonly busyMs = Number.POSITIVE_INFINITY;
  readonly terms: LoanTerms;
  readonly #parts: SideWriterParts;
  readonly #events: WriterEvents;
  readonly #watch = new SimJobWatch();
  readonly #calls: Call[] = [];
  /** Null once the process has exited. */
  #engine: WriterEngine | null;
  #isKilled = false;

  constructor(parts: SideWriterParts, terms: LoanTerms, events: WriterEvents) {
    this.#parts = parts;
    this.terms = terms;
    this.#events = events;
    this.#engine = parts.store.openSideWriter?.(terms, this.#watch) ?? null;
    this.#call([5, 60], () => undefined);
  }

  #call(limitsMs: readonly number[], run: Call["run"]): void {
    const { random } = this.#parts;
    const tookMs = random.pick(limitsMs) * (0.5 + random.next() / 2);
    if (this.#calls.push({ tookMs, run }) === 1) this.#next();
  }

  #next(): void {
    const [call] = this.#calls;
    if (call === undefined) return;
    this.#parts.environment.after(call.tookMs, () => {
      if (this.#engine === null) return;
      const tell = this.#run(call, this.#engine);
      this.#calls.shift();
      this.#next();
      if (!this.#isKilled) tell?.();
    });
  }

  #run({ run, tookMs }: Call, engine: WriterEngine): (() => void) | undefined {
    const { store, crashes } = this.#parts;
    const isPoisoned = store.poison?.crashes === "writer" && store.poison.id === this.terms.id;
    try {
      if (isPoisoned || crashes()) throw CRASH;
      const tell = run(engine, tookMs);
      if (crashes()) throw CRASH;
      return tell;
    } catch (error) {
      if (!(error instanceof EngineFault)) throw error;
      if (error instanceof DatabaseFault && !this.#isKilled)
        this.#events.databaseFailed?.(error.fault);
      this.exit(error.message);
      return undefined;
    }
  }

  takeOver(history: Uint8Array): void {
    this.#parts.count("later steps moved");
    this.#call([1], (engine) => void engine.takeOver?.(history));
  }

  execute(job: ExecuteJob): void {
    const isShort = job.action.kind === "run" && this.#parts.random.chance(0.8);
    this.#call(isShort ? [2] : EXECUTE_MS, (engine, tookMs) => {
      const outcome = this.#watch.execute(engine, job, tookMs);
      if (outcome.kind === "proposal" && outcome.parts !== undefined)
        this.#parts.count("chains executed aside");
      return () => this.#events.executed(job.id, outcome);
    });
  }

  commit(last: EntryId, timeMs?: number): void {
    this.#call(COMMIT_MS, (engine) => {
      engine.commit(last, undefined, timeMs);
      return () => this.#events.committed(last);
    });
  }

  apply(entries: readonly Entry[]): void {
    const { applySlowness = 1 } = this.#parts.store;
    this.#call(
      APPLY_MS.map((ms) => ms * applySlowness),
      (engine) => {
        const { last, mismatch } = engine.apply(entries);
        this.#parts.count("entries applied aside");
        return () => this.#events.applied(last, mismatch);
      },
    );
  }

  close(): void {
    this.#call(COMMIT_MS, (engine) => {
      engine.shutDown();
      return () => this.exit("closed");
    });
  }

  kill(): void {
    const { environment, random, count } = this.#parts;
    if (this.#isKilled) return;
    this.#isKilled = true;
    count("side writers killed");
    environment.after(random.next() * random.pick([2, 80]), () => this.exit("killed"));
  }

  exit(reason: string): void {
    if (this.#engine === null) return;
    this.#engine.close();
    this.#engine = null;
    this.#parts.ended();
    this.#parts.environment.defer(() => this.#events.exited(reason));
  }

  unlock(): void {}

  configure(): void {}

  limitSpace(): void {}
}
