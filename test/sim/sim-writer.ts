/** The simulated writer process. Its calls take virtual time and run one after another. */

import type { WriterEngine } from "../../src/engine/shared/ipc/child-engines.ts";
import { EngineFault, FileChanged } from "../../src/engine/shared/sqlite/engine-fault.ts";
import { MAIN } from "../../src/model/databases.ts";
import type { QuarantineRequest } from "../../src/model/quarantine.ts";
import type { ClusterSettings } from "../../src/model/settings.ts";
import type {
  DatabaseHealth,
  ExecuteJob,
  ExecuteOutcome,
  LoanReport,
  RepairJob,
  Writer,
  WriterEvents,
} from "../../src/ports/engine.ts";
import type { Configuration, Entry, EntryId } from "../../src/raft/entry.ts";
import type { Store } from "./engine.ts";
import type { SimEnvironment } from "./environment.ts";
import type { Prng } from "./prng.ts";

/** Ends a simulated writer. No handler treats its code as the fault of a database. */
export const CRASH = new EngineFault("signal SIGSEGV", { code: "SQLITE_NOMEM" });

export interface SimWriterParts {
  readonly store: Store;
  readonly environment: SimEnvironment;
  readonly random: Prng;
  /** Whether the previous writer and its side writers have exited. */
  isLockFree(): boolean;
  open(): WriterEngine;
  /** Called when the writer uses a database's file. */
  using(id: number): void;
}

/**
 * This is long enough for the leader to restart the write, but shorter than the clients' deadline.
 */
const LONG_WRITE_MS = 700;

export class SimWriter implements Writer {
  /** A simulated job never waits for a core. */
  readonly busyMs = Number.POSITIVE_INFINITY;
  readonly #store: Store;
  readonly #random: Prng;
  readonly #environment: SimEnvironment;
  readonly #events: WriterEvents;
  readonly #parts: SimWriterParts;
  #engine: WriterEngine | null = null;
  #settings: ClusterSettings | null = null;
  #health: DatabaseHealth | undefined | null = null;
  #loans: LoanReport | undefined;
  #isTraced = false;
  #dead = false;
  /** The time at which the writer becomes free. This serializes its commands. */
  #freeAtMs = 0;
  readonly #calls: ((engine: WriterEngine) => void)[] = [];
  /** The number of calls whose time has come, and whether a long job keeps them waiting. */
  #due = 0;
  #isOccupied = false;

  constructor(parts: SimWriterParts, events: WriterEvents) {
    const { store, environment, random } = parts;
    this.#store = store;
    this.#environment = environment;
    this.#random = random;
    this.#parts = parts;
    this.#events = events;
    this.#open();
  }

  get isDead(): boolean {
    return this.#dead;
  }

  /** Waits until the previous writer has exited, just as a real writer waits for the file lock. */
  #open(): void {
    this.#environment.after(5 + this.#random.next() * 30, () => {
      if (this.#dead) return;
      if (!this.#parts.isLockFree()) return this.#open();
      try {
        this.#engine = this.#parts.open();
      } catch (error) {
        if (error !== CRASH) throw error;
        this.die();
        return this.#events.exited(CRASH.message);
      }
      this.#engine.trace = (id) => {
        if (this.#isTraced) this.#events.using?.(id);
        this.#parts.using(id);
        this.#crashIfPoisoned(id);
      };
      const { state } = this.#engine;
      this.#settings = state.settings;
      const { changed } = this.#store;
      if (changed === "") return this.#events.ready(state);
      this.#engine.close();
      this.#engine = null;
      this.#events.ready({ ...state, changed });
    });
  }

  protected call(run: (engine: WriterEngine) => void): void {
    const nowMs = this.#environment.monotonicMs();
    this.#freeAtMs = Math.max(this.#freeAtMs, nowMs) + this.#random.next() * 0.5;
    // A change of the clock's rate can reorder the timers, but a pipe keeps its order.
    this.#calls.push(run);
    this.#environment.after(this.#freeAtMs - nowMs, () => {
      this.#due += 1;
      this.#runDue();
    });
  }

  #runDue(): void {
    while (this.#due > 0 && !this.#isOccupied) {
      this.#due -= 1;
      this.#run(this.#calls.shift());
    }
  }

  #run(call: ((engine: WriterEngine) => void) | undefined): void {
    if (this.#dead || this.#engine === null) return;
    try {
      call?.(this.#engine);
      this.#reportHealth();
    } catch (error) {
      if (!(error instanceof EngineFault)) throw error;
      if (error instanceof FileChanged) return this.#changed(error.message);
      this.die();
      this.#events.exited(error.message);
    }
  }

  /** Keeps the later calls waiting, from this call's turn until `begin` calls its argument. */
  protected occupy(begin: (end: () => void) => void): void {
    this.call(() => {
      this.#isOccupied = true;
      begin(() => {
        this.#isOccupied = false;
        this.#runDue();
      });
    });
  }

  protected answer(job: ExecuteJob, run: (engine: WriterEngine) => ExecuteOutcome): void {
    this.call((engine) => {
      if (this.#store.poison !== undefined)
        this.#crashIfPoisoned(this.#store.locate?.(job.writeOptions?.database ?? MAIN)?.id);
      const outcome = run(engine);
      this.#reportHealth();
      this.#events.executed(job.id, outcome);
    });
  }

  protected reportLoans({ loans }: WriterEngine): void {
    if (loans !== undefined && loans !== this.#loans) this.#events.loans?.(loans);
    this.#loans = loans;
  }

  #crashIfPoisoned(id: number | undefined): void {
    const { poison } = this.#store;
    if (poison?.crashes === "writer" && poison.id === id) throw CRASH;
  }

  #reportHealth(): void {
    const health = this.#engine?.health;
    if (health === undefined || this.#health === null || health === this.#health) return;
    this.#health = health;
    this.#events.health?.(health);
  }

  quarantine(requests: readonly QuarantineRequest[], lastIndex?: number): void {
    // Without requests, this would only use up random numbers.
    if (requests.length === 0 && this.#store.locate === undefined) return;
    this.call((engine) => {
      this.#health ??= undefined;
      engine.quarantine?.(requests, lastIndex);
    });
  }

  repair(job: RepairJob): void {
    this.trace();
    this.call((engine) => engine.repair?.(job));
  }

  trace(): void {
    this.#isTraced = true;
  }

  /** Reports an external modification, after which the writer executes nothing more. */
  #changed(what: string): void {
    this.#store.changed = what;
    this.#engine?.close();
    this.#engine = null;
    this.#events.changed(what);
  }

  execute(job: ExecuteJob): void {
    if (this.#random.chance(0.001)) {
      this.#freeAtMs = Math.max(this.#freeAtMs, this.#environment.monotonicMs()) + LONG_WRITE_MS;
    }
    this.answer(job, (engine) => engine.execute(job));
  }

  unlock(database: string, owner: number): void {
    this.call((engine) => engine.unlock(database, owner));
  }

  apply(entries: readonly Entry[]): void {
    this.call((engine) => {
      const { last, mismatch } = engine.apply(entries);
      this.#perhapsCheckpoint(engine);
      this.#reportSettings(engine);
      this.reportLoans(engine);
      this.#events.applied(last, mismatch);
    });
  }

  commit(last: EntryId): void {
    this.call((engine) => {
      engine.commit(last, () => this.#perhapsCheckpoint(engine));
      this.#reportSettings(engine);
      this.reportLoans(engine);
      this.#events.committed(last);
    });
  }

  recover(entries: readonly Entry[]): void {
    this.call((engine) => {
      const next = engine.recover?.(entries) ?? null;
      this.reportLoans(engine);
      this.#events.recovered?.(next);
    });
  }

  configure(configuration: Configuration): void {
    this.call((engine) => engine.configure(configuration));
  }

  #reportSettings({ state }: WriterEngine): void {
    if (state.settings === this.#settings) return;
    this.#settings = state.settings;
    this.#events.settings(state.settings);
  }

  #perhapsCheckpoint(engine: WriterEngine): void {
    if (!this.#random.chance(0.05)) return;
    if (engine.checkpoint()?.complete !== true) return;
    const { appliedIndex, floor = appliedIndex } = engine.state;
    this.#store.checkpointed(appliedIndex);
    this.#environment.defer(() => {
      if (!this.#dead) this.#events.checkpointed(floor);
    });
  }

  /** The simulated database needs no space. */
  limitSpace(): void {}

  kill(): void {
    if (this.#dead) return;
    this.die();
    this.#environment.defer(() => this.#events.exited("killed"));
  }

  close(): void {
    this.kill();
  }

  /** Rolls back the open transaction, as if the process had been killed. */
  die(): void {
    if (this.#dead) return;
    this.#dead = true;
    this.#engine?.close();
    this.#engine = null;
  }
}
