/**
 * Executes the steps of a read-only transaction. A step that fails does not end the transaction.
 */

import { BalsaError, SqlError, toFailure } from "../../model/errors.ts";
import { checkStatementCount, type Limits, limitExceeded } from "../../model/limits.ts";
import { scriptStatements } from "../../model/tokenizer.ts";
import { encodeFailure } from "../../wire/failure-codec.ts";
import { BatchResultWriter } from "../../wire/result-codec.ts";
import { type BoundStatement, decodeBatch } from "../../wire/statement-codec.ts";
import { refuseOldBlobData } from "../shared/hazards/old-blob-data.ts";
import { STEP_ANSWER } from "../shared/ipc/pipe-messages.ts";
import { isSqliteError } from "../shared/sqlite/engine-fault.ts";
import { fileLimits } from "../shared/sqlite/file-limits.ts";
import { localTime } from "../shared/sqlite/local-time.ts";
import { refuseChangedMeaning } from "../shared/statement/own-data.ts";
import {
  bindArguments,
  type PreparedStatement,
  type StatementCache,
} from "../shared/statement/prepared-statement.ts";
import { checksIntegrity } from "../shared/statement/read-only-statement.ts";
import { checkParameters, checkRequest } from "../shared/statement/request-limits.ts";
import { statementMeter } from "../shared/statement/statement-meter.ts";
import { DoesNotRead } from "../shared/statement/statement-policy.ts";
import type { ConnectionFunctions } from "./connection-functions.ts";

export class ReadSnapshot {
  /** Whether the connection's transaction was opened for this snapshot, and must end with it. */
  readonly isOwn: boolean;
  readonly #cache: StatementCache;
  readonly #functions: ConnectionFunctions;
  readonly #limits: Limits;
  readonly #writer = new BatchResultWriter();
  #index = 0;

  constructor(
    cache: StatementCache,
    functions: ConnectionFunctions,
    limits: Limits,
    isOwn: boolean,
  ) {
    this.#cache = cache;
    this.#functions = functions;
    this.#limits = limits;
    this.isOwn = isOwn;
  }

  /**
   * Runs an encoded balsa.v1.Batch and returns its encoded result or failure. Unexpected errors are
   * rethrown.
   */
  run(batch: Uint8Array): Buffer {
    this.#index = 0;
    try {
      return Buffer.concat([Uint8Array.of(STEP_ANSWER.result), this.#read(batch)]);
    } catch (error) {
      const known = isSqliteError(error)
        ? (fileLimits.lift() ??
          localTime.refusalOf(error) ??
          new SqlError(error.code, error.message, this.#index))
        : error;
      if (!(known instanceof SqlError || known instanceof BalsaError)) throw error;
      const failure = toFailure(known);
      const statementIndex = failure.statementIndex || this.#index;
      const bytes = encodeFailure({ ...failure, statementIndex });
      return Buffer.concat([Uint8Array.of(STEP_ANSWER.failure), bytes]);
    }
  }

  #read(bytes: Uint8Array): Buffer {
    const batch = decodeBatch(bytes, this.#limits);
    this.#functions.state = batch.connection;
    localTime.refuse(batch.isOutsideUtc === true);
    checkRequest(batch, bytes.length, this.#limits);
    const statements = batch.script
      ? scriptStatements(batch.statements[0]?.sql ?? "").map(({ text }) => withoutArgs(text))
      : batch.statements;
    checkStatementCount(statements.length, this.#limits.statements);
    this.#writer.start();
    for (const statement of statements) {
      this.#readOne(statement);
      this.#index += 1;
    }
    return this.#writer.finish();
  }

  #prepare(sql: string): PreparedStatement {
    try {
      const prepared = prepareQuery(this.#cache, sql, this.#limits);
      if (prepared.columns !== null && !writes(prepared)) return prepared;
    } catch (error) {
      if (!(error instanceof DoesNotRead)) throw error;
    }
    throw notReading();
  }

  #readOne({ sql, args }: BoundStatement): void {
    statementMeter.start(sql);
    const prepared = this.#prepare(sql);
    statementMeter.compiled();
    const rows = prepared.statement.iterate(...bindArguments(prepared, args));
    let next = rows.next();
    const { length } = this.#writer;
    this.#writer.beginResult(prepared.header);
    for (; next.done !== true; next = rows.next()) {
      this.#writer.row(next.value);
      statementMeter.addRows(1);
      if (this.#writer.length > this.#limits.resultBytes) {
        rows.return?.();
        const advice = "read with LIMIT, or outside of the transaction";
        throw limitExceeded("resultBytes", this.#limits.resultBytes, "the result", advice);
      }
    }
    this.#writer.endResult(null, null);
    statementMeter.addBytes(this.#writer.length - length);
    statementMeter.succeeded();
  }
}

function notReading(): BalsaError {
  const message =
    "the transaction is read-only, but the statement is not a query: " +
    "begin a read-write transaction (in Balsa's client, omit the readOnly option)";
  return new BalsaError("REFUSED", message);
}

function withoutArgs(sql: string): BoundStatement {
  return { sql, args: { kind: "positional", values: [] } };
}

/**
 * Returns a query from the cache, or checks and prepares it.
 * @throws BalsaError, or SQLite's error
 */
export function prepareQuery(
  cache: StatementCache,
  text: string,
  limits: Limits,
): PreparedStatement {
  let prepared = cache.known(text);
  if (prepared === null) {
    const classified = cache.find(text);
    checkParameters(classified.shape.parameters.count, limits);
    prepared = cache.prepare(text, classified);
  }
  refuseChangedMeaning(prepared.statement.database, prepared.shape);
  refuseOldBlobData(prepared);
  if (checksIntegrity(prepared.shape)) cache.reconnectTables();
  return prepared;
}

export function writes(prepared: PreparedStatement): boolean {
  return prepared.class === "replicated" && !prepared.shape.explain;
}
