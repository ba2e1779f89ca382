/**
 * The savepoint, nested transactions and recorded steps of the transaction that is open on a
 * connection. It lies inside SQLite's transaction, which may also contain earlier writes.
 */

import type { Database, Statement } from "better-sqlite3";
import { BalsaError, type Failure, failure, toFailure } from "../../../model/errors.ts";
import { type Limits, limitExceeded } from "../../../model/limits.ts";
import { checksumOfAscii } from "../../../std/crc.ts";
import { invariant } from "../../../std/invariant.ts";
import type { LoggedStep } from "../../../wire/generated/messages.ts";
import { bulkChangesOf } from "../../../wire/result-codec.ts";
import type { BoundBatch } from "../../../wire/statement-codec.ts";
import { toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import type { DeterministicFunctions } from "../determinism/deterministic-functions.ts";
import { NeedsSavepoint, type RequestExecutor } from "../execution/request-executor.ts";
import type {
  Broken,
  Done,
  Failed,
  LocalRows,
  RequestBounds,
  RequestOutcome,
  TransactionKind,
  TransactionProgress,
} from "../request/request-outcome.ts";
import { NO_TEMPORARIES, type Temporaries } from "../request/script.ts";
import { StepLog } from "./step-log.ts";

export interface TransactionParts {
  readonly requests: RequestExecutor;
  readonly functions: DeterministicFunctions;
  /** The limits that apply to interactive transactions. */
  readonly limits: Limits;
  /**
   * Writes pending session changes to SQLite's transaction. Call this outside savepoints, whose
   * rollback would undo them.
   */
  readonly flush: () => void;
}

interface Open extends TransactionProgress {
  wrote: boolean;
  localRows: LocalRows | null;
  digest: number;
  /** It stays empty on a follower. */
  readonly log: StepLog;
  /**
   * Whether the schema has changed, with one flag for the transaction and one for each open nested
   * transaction.
   */
  readonly levels: boolean[];
  /**
   * Only the leader knows which tables are temporary. It logs them as ordinary tables, followed by
   * a step that drops them.
   */
  temporaries: Temporaries;
  /** Those at the start of each open nested transaction. */
  readonly outerTemporaries: Temporaries[];
}

export type NestingStep = keyof typeof NESTED;

export const EMPTY = Buffer.alloc(0);
const NESTED_MAX = 100;

const NESTED = {
  savepoint: { digest: 1, sql: "SAVEPOINT balsa_nested" },
  release: { digest: 2, sql: "RELEASE balsa_nested" },
  rollbackTo: { digest: 3, sql: "ROLLBACK TO balsa_nested; RELEASE balsa_nested" },
} as const;

/** A connection has one instance, which its transactions use in turn. */
export class OpenTransaction {
  readonly #database: Database;
  readonly #limits: Limits;
  readonly #requests: RequestExecutor;
  readonly #savepoint: Statement;
  readonly #release: Statement;
  readonly #rollbackTo: Statement;
  #open: Open | null = null;
  /** Whether steps may use the fast path. */
  #isFast = false;

  constructor(database: Database, parts: TransactionParts) {
    this.#database = database;
    this.#limits = parts.limits;
    this.#requests = parts.requests;
    this.#savepoint = database.prepare("SAVEPOINT balsa_transaction");
    this.#release = database.prepare("RELEASE balsa_transaction");
    this.#rollbackTo = database.prepare("ROLLBACK TO balsa_transaction");
  }

  /** The size of the open transaction's recorded steps. */
  get bytes(): number {
    return this.#open?.log.bytes ?? 0;
  }

  /** The state of the transaction, which must be open. */
  current(): Open {
    invariant(this.#open !== null, "a transaction is open");
    return this.#open;
  }

  begin(kind: TransactionKind): void {
    invariant(this.#open === null, "one transaction at a time");
    this.#savepoint.run();
    this.#requests.begin();
    this.#open = {
      kind,
      statement: 0,
      rowid: null,
      changes: null,
      changedSchema: false,
      isOneRowEnough: false,
      wrote: false,
      localRows: null,
      digest: 0,
      log: new StepLog(this.#limits, kind === "held"),
      levels: [false],
      temporaries: NO_TEMPORARIES,
      outerTemporaries: [],
      isSchemaWritable: false,
    };
  }

  /**
   * Runs a whole transaction on the fast path, and retries it without the fast path if a step needs
   * a savepoint.
   */
  runWhole<T>(run: () => T): T {
    this.#isFast = true;
    try {
      return run();
    } catch (error) {
      if (!(error instanceof NeedsSavepoint)) throw error;
      this.rollback();
      this.#isFast = false;
      statementMeter.retryRequest();
      return run();
    } finally {
      this.#isFast = false;
    }
  }

  /** Tries the fast path. Returns null without doing anything if the step does not qualify. */
  runFast(batch: Uint8Array, limits: Limits): RequestOutcome | null {
    if (!this.#isFast) return null;
    const open = this.current();
    const outcome = this.#requests.runFast(batch, limits, limits.resultBytes, open);
    if (outcome?.kind === "broken") this.#open = null;
    return outcome;
  }

  /** Executes a batch atomically, without recording it. */
  step(batch: BoundBatch, bytes: number, bounds: RequestBounds): RequestOutcome {
    const open = this.current();
    open.changedSchema = false;
    open.hasDeletedStatistics = false;
    const outcome = this.#requests.run(batch, bytes, bounds, open);
    if (outcome.kind === "broken") this.#open = null;
    else if (open.changedSchema) open.levels[open.levels.length - 1] = true;
    return outcome;
  }

  /** Begins or ends a nested transaction. Returns null on success, or the failure otherwise. */
  nest(kind: NestingStep): Failure | null {
    const open = this.current();
    const { levels } = open;
    if (kind === "savepoint" && levels.length > NESTED_MAX) {
      const advice = "use fewer levels of nested transactions";
      return toFailure(limitExceeded("nested", NESTED_MAX, "the nesting depth", advice));
    }
    if (kind !== "savepoint" && levels.length === 1) {
      return failure("INVALID_ARGUMENT", "no nested transaction is open");
    }
    this.#database.exec(NESTED[kind].sql);
    if (kind === "savepoint") {
      levels.push(false);
      open.outerTemporaries.push(open.temporaries);
    } else {
      const outer = open.outerTemporaries.pop() ?? NO_TEMPORARIES;
      if (kind === "rollbackTo") open.temporaries = outer;
      const changed = levels.pop() === true;
      if (changed && kind === "rollbackTo") this.#requests.schemaUndone();
      else if (changed) levels[levels.length - 1] = true;
    }
    this.keep(
      open,
      { kind, batch: EMPTY, statement: 0, failed: "", timeMs: 0 },
      NESTED[kind].digest,
    );
    return null;
  }

  /**
   * Ends the transaction, keeping either all or none of its changes in SQLite's open transaction.
   */
  finish(resultBytes = 0): Done | Failed | Broken {
    const open = this.current();
    try {
      if (open.levels.length > 1) {
        throw new BalsaError("INVALID_ARGUMENT", "a nested transaction is still open");
      }
      if (open.wrote) this.#requests.checkKeys();
      if (open.wrote) this.#requests.quota.checkResult(resultBytes);
    } catch (error) {
      return this.abandon(error);
    }
    this.#requests.keys.defer(false);
    this.#release.run();
    this.#open = null;
    const { wrote, localRows, digest } = open;
    return { kind: "done", result: EMPTY, digest, wrote, localRows, guarded: true };
  }

  rollback(): void {
    const { levels } = this.current();
    this.#open = null;
    this.#requests.keys.defer(false);
    this.#rollbackTo.run();
    this.#release.run();
    if (levels.includes(true)) this.#requests.schemaUndone();
  }

  /**
   * Rolls back after an error. If the schema changed, the result is `broken`, because the rollback
   * also undoes any session changes that were flushed for ANALYZE.
   */
  abandon(error: unknown): Failed | Broken {
    const failure = toStatementFailure(error, 0);
    const isBroken = this.current().levels.includes(true);
    this.rollback();
    return isBroken
      ? { kind: "broken", failure, exhausted: false }
      : { kind: "failure", failure, guarded: true };
  }

  /** Records a successful step for the log. Reads are omitted unless they ran in a savepoint. */
  note(open: Open, step: LoggedStep, outcome: Done): void {
    if (outcome.wrote) {
      open.wrote = true;
      const changes = open.kind === "applied" ? undefined : bulkChangesOf(outcome.result);
      return this.keep(open, changes === undefined ? step : { ...step, changes }, outcome.digest);
    }
    if (outcome.guarded) this.keep(open, { ...step, batch: EMPTY }, 0);
  }

  /** Adds a step to the log and to the digest. */
  keep(open: Open, step: LoggedStep, digest: number): void {
    if (open.kind !== "applied") open.log.add(step);
    open.digest = checksumOfAscii(String(digest), open.digest);
  }
}
