/** Runs a loop in each named database, including those that are created later. */

import {
  DatabaseChanges,
  type DatabaseSubscription,
} from "../../client/database/database-changes.ts";
import type { Database } from "../../client/index.ts";
import { Semaphore } from "../../std/semaphore.ts";
import { performance } from "../../std/timers.ts";
import {
  Alarm,
  codeOf,
  ErrorBackoff,
  isOutage,
  type LoopParts,
  type PollingLoop,
  STALL_MS,
} from "./polling-loop.ts";

const THROTTLED_MAX = 4;
/** An outage is reported this often, instead of once for each database. */
const OUTAGE_REPORT_MS = 10_000;
/** If the wall clock gains this much on the timers, the machine may have been suspended. */
const CLOCK_JUMP_MS = 5_000;

/** A worker or a schedule, which can run in any database. */
export interface LoopPlan extends Pick<DatabaseSubscription, "table" | "intervalMs"> {
  create(parts: LoopParts): PollingLoop;
}

type OnError = (error: unknown, database: string | null) => void;

export class AllDatabases {
  readonly #db: Database;
  readonly #plan: LoopPlan;
  readonly #onError: OnError;
  readonly #changes: DatabaseChanges;
  readonly #loops = new Map<
    string,
    { readonly loop: PollingLoop; readonly ended: Promise<void> }
  >();
  readonly #stop = new AbortController();
  readonly #requests = new Semaphore(THROTTLED_MAX);
  #clockOffset = Date.now() - performance.now();
  #reportOutageAt = 0;

  constructor(db: Database, prefix: string, plan: LoopPlan, onError: OnError) {
    const errors = new ErrorBackoff((error) => this.#report(error, null));
    this.#db = db;
    this.#plan = plan;
    this.#onError = onError;
    this.#changes = new DatabaseChanges(db.databases, {
      table: plan.table,
      intervalMs: plan.intervalMs,
      prefix,
      signal: this.#stop.signal,
      failed: (error) => errors.failed(error),
      changed: (names) => {
        errors.succeeded();
        this.#checkClock();
        for (const name of names) this.#changed(name);
      },
    });
  }

  /** Runs until it is stopped and all loops have ended. Never rejects. */
  async run(): Promise<void> {
    await this.#changes.run();
    await Promise.all([...this.#loops.values()].map(({ ended }) => ended));
  }

  stop(graceMs: number): void {
    this.#stop.abort();
    for (const { loop } of this.#loops.values()) loop.stop(graceMs);
  }

  #changed(name: string): void {
    const known = this.#loops.get(name);
    if (known !== undefined) return known.loop.changed();
    const loop = this.#plan.create({
      db: this.#db.database(name),
      onError: (error) => this.#report(error, name),
      group: {
        signal: this.#stop.signal,
        throttle: (run) => this.#throttle(run),
        leave: () => {
          this.#loops.delete(name);
          this.#changes.forget(name);
        },
      },
    });
    this.#loops.set(name, { loop, ended: loop.run() });
  }

  async #throttle(run: () => Promise<void>): Promise<void> {
    await this.#requests.acquire();
    const stall = new Alarm();
    void stall.sleep(STALL_MS).then(() => this.#requests.release());
    try {
      if (!this.#stop.signal.aborted) await run();
    } finally {
      stall.wake();
    }
  }

  /** Makes all loops read log time if their timers may be late. */
  #checkClock(): void {
    const offset = Date.now() - performance.now();
    if (Math.abs(offset - this.#clockOffset) < CLOCK_JUMP_MS) return;
    this.#clockOffset = offset;
    for (const { loop } of this.#loops.values()) loop.changed();
  }

  #report(error: unknown, database: string | null): void {
    // A loop keeps trying a read-only database, such as a rewound copy, until it is enabled.
    if (codeOf(error) === "NO_SUCH_DATABASE" || Object(error).facts?.limit === "readOnly") return;
    if (this.#stop.signal.aborted && /^(CANCELLED|CLOSED)$/.test(codeOf(error))) return;
    const isAboutJob = Object(error).facts?.job !== undefined;
    if (isOutage(error) && !isAboutJob) {
      if (performance.now() < this.#reportOutageAt) return;
      this.#reportOutageAt = performance.now() + OUTAGE_REPORT_MS;
    }
    this.#onError(error, database);
  }
}
