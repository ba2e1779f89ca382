/**
 * Limits the work between two COMMITs, by returning further writes to the node
 * (docs/decisions/databases.md#taking-turns).
 */

import { CATALOG, databaseNameOf, MAIN } from "../../model/databases.ts";
import { overloaded } from "../../model/overload.ts";
import { isStep, TURN_MS } from "../../model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome } from "../../ports/engine.ts";
import { textOf } from "../../wire/statement-text.ts";

/**
 * The limit for all databases together. A replacement writer must redo this work, and reads have to
 * wait for its COMMIT.
 */
const UNCOMMITTED_MS_MAX = 1_000;
/** Marks a database with a write that must run again, which no later write may overtake. */
const WAITING = Number.POSITIVE_INFINITY;

export class DatabaseTurns {
  #totalMs = 0;
  /** Whether any named database has been used. Until then, main needs no turns. */
  #isShared = false;
  /** The execution time since the last COMMIT, by database. */
  readonly #usedMs = new Map<string, number>();
  /**
   * The execution time of the open transactions. It counts when they end, because no COMMIT has
   * included it.
   */
  readonly #heldMs = new Map<string, number>();
  /**
   * The SQL of a job that has been interrupted since the last COMMIT. If many databases get the
   * same long write at once, each would otherwise have its try before any other job.
   */
  #interrupted: { readonly database: string; readonly sql: string | null } | null = null;
  readonly #databasesMax: number;

  /**
   * @param openMax see `OpenLimit.count`. A file with a transaction cannot be closed, so each kind
   *   gets half.
   */
  constructor(openMax = Number.POSITIVE_INFINITY) {
    this.#databasesMax = Math.ceil(openMax / 2);
  }

  /**
   * Returns null if the job may run.
   * @param heldCount the number of open interactive transactions
   */
  refusal(job: ExecuteJob, heldCount = 0): ExecuteOutcome | null {
    const [database, { kind }] = [databaseNameOf(job), job.action];
    if (this.#interrupted !== null && this.#mayBeLongToo(job)) {
      this.#usedMs.set(database, WAITING);
      return { kind: "needsCommit" };
    }
    if (kind === "setting" || isStep(job.action)) return null;
    if (this.#usedMs.size >= this.#databasesMax && !this.#usedMs.has(database))
      return { kind: "needsCommit" };
    if (kind !== "batch" && kind !== "begin" && kind !== "rows") return null;
    if (
      kind === "begin" &&
      heldCount >= this.#databasesMax &&
      database !== MAIN &&
      database !== CATALOG
    )
      return { kind: "failure", failure: overloaded("openTransactions", this.#databasesMax) };
    const usedMs = this.#usedMs.get(database) ?? 0;
    this.#isShared ||= database !== MAIN && database !== CATALOG;
    if (this.#isShared && usedMs > TURN_MS && usedMs !== WAITING) return { kind: "turnOver" };
    return usedMs === WAITING || this.#totalMs > UNCOMMITTED_MS_MAX
      ? { kind: "needsCommit" }
      : null;
  }

  #mayBeLongToo(job: ExecuteJob): boolean {
    const { database, sql = null } = this.#interrupted ?? {};
    const own = databaseNameOf(job);
    // The node may have sent further steps of a transaction in main, which must not overtake it.
    if (sql === null || own === database || (own === MAIN && isStep(job.action))) return false;
    return sqlOf(job) === sql;
  }

  record(job: ExecuteJob, outcome: ExecuteOutcome, tookMs: number): void {
    const [database, { kind }] = [databaseNameOf(job), job.action];
    this.#totalMs += tookMs;
    if (outcome.kind === "interrupted") this.#interrupted = { database, sql: sqlOf(job) };
    let usedMs = tookMs;
    if (isStep(job.action) || kind === "begin") {
      usedMs += this.#heldMs.get(database) ?? 0;
      this.#heldMs.delete(database);
      const isRefused = outcome.kind === "failure" || outcome.kind === "needsCommit";
      const isOpen = outcome.kind === "answer" || (isRefused && kind !== "begin");
      if (isOpen && kind !== "commit" && kind !== "rollback")
        return void this.#heldMs.set(database, usedMs);
    }
    const isReturned = kind === "batch" && outcome.kind === "needsCommit";
    if (isReturned || outcome.kind === "needsOwnTransaction" || outcome.kind === "interrupted")
      usedMs = WAITING;
    this.#usedMs.set(database, (this.#usedMs.get(database) ?? 0) + usedMs);
  }

  committed(): void {
    this.#totalMs = 0;
    this.#usedMs.clear();
    this.#interrupted = null;
  }
}

function sqlOf({ action }: ExecuteJob): string | null {
  return "batch" in action ? textOf({ kind: "batch", bytes: action.batch }) : null;
}
