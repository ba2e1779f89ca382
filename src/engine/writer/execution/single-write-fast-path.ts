/**
 * Fast path for a single INSERT, UPDATE or DELETE that has been executed before.
 *
 * The statement must change only its target table, and must not be able to fail after its first
 * change, so it needs no savepoint. The result is byte-for-byte identical to the result from
 * request-executor.ts, which also handles errors. Nodes may take different paths for the same
 * entry, so both paths must also leave the same state behind for later statements.
 */

import type { Database, RunResult, Statement } from "better-sqlite3";
import type { ConnectionState } from "../../../model/connection.ts";
import type { Limits } from "../../../model/limits.ts";
import { PlainBatchReader } from "../../../wire/plain-batch.ts";
import { BatchResultWriter, encodePlainResult, type Rowid } from "../../../wire/result-codec.ts";
import type { SqliteValue } from "../../../wire/value-codec.ts";
import { callsFunction, isAtomic, isAtomicCaptured } from "../../shared/statement/bytecode.ts";
import type {
  FastPlan,
  PreparedStatement,
  StatementCache,
} from "../../shared/statement/prepared-statement.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import { isPlainWrite, rowidRule } from "../../shared/statement/statement-rules.ts";
import type { ChangeCapture } from "../changes/change-capture.ts";
import { isPadded, SLACK_BYTES } from "../request/logged-batch.ts";
import {
  type Done,
  digestOfEffects,
  resultTooLarge,
  type TransactionProgress,
} from "../request/request-outcome.ts";
import { splitReturning } from "../request/returning-clause.ts";
import type { ForeignKeys } from "./foreign-keys.ts";

/** Maximum size of a result without rows. */
const RESULT_BYTES_MAX = 32;

export class SingleWriteFastPath {
  readonly #database: Database;
  readonly #cache: StatementCache;
  readonly #keys: ForeignKeys;
  readonly #capture: ChangeCapture;
  readonly #lastRowid: Statement<unknown[], bigint>;
  readonly #batch = new PlainBatchReader();
  readonly #writer = new BatchResultWriter();
  /** Whether SQLite completed the statement in the most recent `run`. */
  hasWritten = false;
  /** Whether the row that it inserted may be near the largest rowid. */
  hasLargeRowid = false;
  /** The number of rows that it changed. */
  changes = 0;

  constructor(
    database: Database,
    cache: StatementCache,
    keys: ForeignKeys,
    capture: ChangeCapture,
  ) {
    this.#capture = capture;
    this.#database = database;
    this.#cache = cache;
    this.#keys = keys;
    this.#lastRowid = database.prepare<unknown[], bigint>("SELECT last_insert_rowid()").pluck(true);
  }

  /** The connection state of the most recently read batch, or null if it has none. */
  get connection(): ConnectionState | null {
    return this.#batch.connection;
  }

  /** Returns the prepared statement if the encoded batch consists of a single cached statement. */
  known(bytes: Uint8Array): PreparedStatement | null {
    return this.#batch.read(bytes) ? this.#cache.known(this.#batch.sql) : null;
  }

  /**
   * Returns null if the request does not qualify or exceeds a limit. `facts` is null until the
   * schema has been read.
   */
  find(
    bytes: Uint8Array,
    limits: Limits,
    resultBytesMax: number,
    facts: SchemaFacts | null,
  ): PreparedStatement | null {
    // While foreign keys are suspended, the full path counts orphaned rows.
    if (facts === null || this.#keys.areSuspended) return null;
    const { length } = bytes;
    if (length > limits.statementBytes || length > limits.valueBytes) return null;
    if (length > limits.requestBytes || resultBytesMax < RESULT_BYTES_MAX) return null;
    const prepared = this.known(bytes);
    if (prepared?.wroteUnder !== facts) return null;
    if (prepared.fastPlan?.facts !== facts) prepared.fastPlan = this.#plan(prepared, facts);
    if (prepared.fastPlan.write === null) return null;
    // Undoing a write is expensive here, so leave it to the full path if its own values could make
    // the result too large.
    if ((prepared.columns?.length ?? 0) * length > resultBytesMax) return null;
    const { sql, values } = this.#batch;
    if (length > SLACK_BYTES && isPadded(bytes, [{ sql, args: { kind: "positional", values } }]))
      return null;
    const { count } = prepared.shape.parameters;
    return count === values.length && count <= limits.parameters ? prepared : null;
  }

  #plan(prepared: PreparedStatement, facts: SchemaFacts): FastPlan {
    const inserts = rowidRule(prepared, facts) === "inserts";
    const unknown = { isCaptured: false, needsClock: true, hasEvents: true };
    const none = { facts, write: null, readBack: null, inserts, ...unknown };
    if (!isPlainWrite(prepared, facts)) return none;
    const parts =
      prepared.columns === null
        ? { write: prepared, readBack: null }
        : splitReturning(this.#database, this.#cache, prepared, facts);
    if (parts === null) return none;
    const { usesReplace, names, insertTarget } = prepared.shape;
    const mayReplace = usesReplace || facts.replacing.has(insertTarget ?? "");
    const onlyAdds = !mayReplace && !facts.mayFail && !names.has("fail");
    const isCaptured = !isAtomic(this.#database, parts.write);
    if (isCaptured && !(inserts && onlyAdds && isAtomicCaptured(this.#database, parts.write)))
      return none;
    const isPlainInsert = inserts && prepared.shape.insertTarget !== "sqlite_sequence";
    const needsClock = callsFunction(this.#database, parts.write);
    return { ...none, ...parts, isCaptured, needsClock, hasEvents: !isPlainInsert };
  }

  /**
   * Executes the statement that `find` returned, as a step of `transaction` if one is given.
   *
   * @throws SQLite's error or BalsaError. If `hasWritten` is true, the statement's changes remain.
   */
  run(
    { header, fastPlan }: PreparedStatement,
    resultBytesMax: number,
    transaction: TransactionProgress | null,
  ): Done {
    const { facts, write, readBack, inserts, isCaptured } = fastPlan as FastPlan;
    this.hasWritten = false;
    const { statement } = write as PreparedStatement;
    if (isCaptured) this.#capture.beforeInsert();
    const { changes, lastInsertRowid } = runWith(statement, this.#batch.values);
    this.hasWritten = true;
    statementMeter.addRows(changes);
    this.changes = changes;
    // If a statement inserts nothing, SQLite still returns the rowid from an earlier request.
    const inserted = inserts && changes > 0;
    const found = inserted ? (lastInsertRowid as number) : 0;
    const isExact = found >= 0 && found <= Number.MAX_SAFE_INTEGER;
    this.hasLargeRowid = !isExact;
    const rowid = isExact ? found : (this.#lastRowid.get() ?? 0n);
    if (isCaptured && inserted) this.#capture.afterInsert(rowid, transaction === null);
    if (transaction !== null) {
      this.#keys.noteWrite(facts);
      if (inserted) transaction.rowid = BigInt(rowid);
      transaction.changes = changes;
    }
    const lastRowid = inserted ? rowid : (transaction?.rowid ?? null);
    const result =
      readBack === null
        ? encodePlainResult(changes, lastRowid)
        : this.#encodeRow(
            header,
            inserted ? readBack.statement.get(rowid) : undefined,
            changes,
            lastRowid,
          );
    if (result.length > resultBytesMax) throw resultTooLarge(resultBytesMax);
    if (readBack !== null) statementMeter.addBytes(result.length);
    const digest = digestOfEffects(result, changes, 1);
    return { kind: "done", result, digest, wrote: true, localRows: null, guarded: false };
  }

  #encodeRow(
    header: Uint8Array,
    row: SqliteValue[] | undefined,
    changes: number,
    rowid: Rowid | null,
  ): Buffer {
    this.#writer.start();
    this.#writer.beginResult(header);
    if (row !== undefined) this.#writer.row(row);
    this.#writer.endResult(changes, rowid);
    return this.#writer.finish();
  }
}

/**
 * Passes the values as separate arguments where possible, which is faster than binding an array.
 */
function runWith(statement: Statement<unknown[]>, values: readonly SqliteValue[]): RunResult {
  switch (values.length) {
    case 0:
      return statement.run();
    case 1:
      return statement.run(values[0]);
    case 2:
      return statement.run(values[0], values[1]);
    case 3:
      return statement.run(values[0], values[1], values[2]);
    case 4:
      return statement.run(values[0], values[1], values[2], values[3]);
    default:
      return statement.run(values);
  }
}
