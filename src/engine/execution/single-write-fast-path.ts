/**
 * Fast path for a single INSERT, UPDATE or DELETE that has been executed before.
 *
 * The statement must change only its target table. The result is byte-for-byte identical to the result from
 * request-executor.ts, which also handles the fast path's errors.
 */

import type { Database, RunResult, Statement } from "better-sqlite3";
import type { Limits } from "../../model/limits.ts";
import { PlainBatchReader } from "../../wire/plain-batch.ts";
import { encodePlainResult } from "../../wire/result-codec.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import type { PreparedStatement, StatementCache } from "../statement/prepared-statement.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";
import { isAtomic } from "../statement/statement-program.ts";
import { isPlainWrite, rowidRule } from "../statement/statement-rules.ts";
import { type MaxRowidGuard, ROWID_SUSPECT } from "./max-rowid.ts";
import { type Done, digestOfEffects, type TransactionProgress } from "./request-outcome.ts";

/** Maximum size of a result without rows. */
const RESULT_BYTES_MAX = 32;

export class SingleWriteFastPath {
  readonly #database: Database;
  readonly #cache: StatementCache;
  readonly #maxRowid: MaxRowidGuard;
  readonly #lastRowid: Statement<unknown[], bigint>;
  readonly #batch = new PlainBatchReader();

  constructor(database: Database, cache: StatementCache, maxRowid: MaxRowidGuard) {
    this.#database = database;
    this.#cache = cache;
    this.#maxRowid = maxRowid;
    this.#lastRowid = database.prepare<unknown[], bigint>("SELECT last_insert_rowid()").pluck(true);
  }

  /** Records whether future requests that consist of just this statement may use the fast path under the current schema. */
  learn(prepared: PreparedStatement, facts: SchemaFacts): void {
    if (prepared.plain?.facts === facts) return;
    const isPlain = isPlainWrite(prepared, facts);
    const inserts = rowidRule(prepared, facts) === "inserts";
    prepared.plain = { facts, isPlain, inserts, isAtomic: null };
  }

  /** Whether the most recently read batch includes connection state. */
  get hasConnection(): boolean {
    return this.#batch.hasConnection;
  }

  /** Returns the prepared statement if the encoded batch consists of a single cached statement. */
  known(bytes: Uint8Array): PreparedStatement | null {
    return this.#batch.read(bytes) ? this.#cache.known(this.#batch.sql) : null;
  }

  /** Returns null if the request does not qualify or exceeds a limit. `facts` is null until the schema has been read. */
  find(
    bytes: Uint8Array,
    limits: Limits,
    resultBytesMax: number,
    facts: SchemaFacts | null,
  ): PreparedStatement | null {
    if (facts === null) return null;
    const { length } = bytes;
    if (length > limits.statementBytes || length > limits.valueBytes) return null;
    if (length > limits.requestBytes || resultBytesMax < RESULT_BYTES_MAX) return null;
    const prepared = this.known(bytes);
    if (prepared?.plain?.facts !== facts || !prepared.plain.isPlain) return null;
    const { plain, shape } = prepared;
    const { count } = shape.parameters;
    plain.isAtomic ??= isAtomic(this.#database, prepared);
    if (!plain.isAtomic) return null;
    return count === this.#batch.values.length && count <= limits.parameters ? prepared : null;
  }

  /**
   * Executes the statement that `find` returned, as a step of `transaction` if one is given.
   *
   * @throws SQLite's error, or BalsaError REFUSED, in which case the statement's changes may remain.
   */
  run(
    { statement, shape, plain }: PreparedStatement,
    facts: SchemaFacts,
    transaction: TransactionProgress | null,
  ): Done {
    const { changes, lastInsertRowid } = runWith(statement, this.#batch.values);
    // If a statement inserts nothing, SQLite still returns the rowid from an earlier request.
    const inserted = plain?.inserts === true && changes > 0;
    const found = inserted ? (lastInsertRowid as number) : 0;
    const isExact = found >= 0 && found <= Number.MAX_SAFE_INTEGER;
    const rowid = isExact ? found : (this.#lastRowid.get() ?? 0n);
    if (changes > 1 || found >= ROWID_SUSPECT || shape.verb === "update") {
      this.#maxRowid.check(shape, changes, BigInt(rowid), facts);
    }
    if (transaction !== null) {
      if (inserted) transaction.rowid = BigInt(rowid);
      transaction.changes = changes;
    }
    const result = encodePlainResult(changes, inserted ? rowid : (transaction?.rowid ?? null));
    const digest = digestOfEffects(result, changes, 1);
    return { kind: "done", result, digest, wrote: true, inspected: false, guarded: false };
  }
}

/** Passes the values as separate arguments where possible, which is faster than binding an array. */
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
