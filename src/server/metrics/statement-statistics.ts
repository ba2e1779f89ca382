/**
 * Counts each call of each statement once, when its request is answered
 * (docs/decisions/operations.md#statement-statistics).
 */

import { CATALOG } from "../../model/databases.ts";
import { BalsaError, type Failure } from "../../model/errors.ts";
import { INVALID_SQL, normalizeSql } from "../../model/normalize-sql.ts";
import { addSample, newSample, totalMsOf } from "../../model/statement-sample.ts";
import type {
  FinishedRequest,
  RequestCost,
  StatementRecorder,
  TransactionCost,
} from "../../node/request-cost.ts";
import type { EncodedSql } from "../../ports/activity.ts";
import type { StatementsResponse } from "../../wire/generated/messages.ts";
import { decodeCall, isCall } from "../../wire/procedure-codec.ts";
import { peekStatement } from "../../wire/statement-codec.ts";
import { statementAt } from "../../wire/statement-text.ts";
import { StatementTable } from "./statement-table.ts";

/** The errors with which a statement is refused before it is compiled. */
const INVALID = /^(SQLITE_ERROR|INVALID_ARGUMENT|REFUSED|NO_SUCH_PROCEDURE)$/;
/**
 * The other errors that count. The rest do not concern a statement, or make the client send it
 * again.
 */
const COUNTED =
  /^(SQLITE_|TRANSACTION_|LIMIT_EXCEEDED|DEADLINE_EXCEEDED|CANCELLED|SNAPSHOT_TOO_OLD|PROCEDURE_FAILED|PROCESS_CRASHED)/;
const NOT_EXECUTED = "(statements that were never executed)";
/** Reading a larger request's text would keep this thread from sending heartbeats. */
const READ_BYTES_MAX = 64 * 1024;
const TOO_LARGE = { text: "(large requests that were stopped)", isAlone: true };
/** A statement that has been running for this long has been compiled. */
const COMPILED_MS = 50;
/** The approximate limit of a response, and the size of a row without its text. */
const RESPONSE_BYTES_MAX = 3 * 1024 * 1024;
const ROW_BYTES = 150;

export class StatementStatistics implements StatementRecorder {
  readonly #nowMs: () => number;
  #table: StatementTable;

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
    this.#table = new StatementTable(nowMs());
  }

  record(request: FinishedRequest): string | null {
    const { database, cost, failure } = request;
    if (failure !== null) this.#addFailure(request, failure);
    const nowMs = this.#nowMs();
    const totalMs = totalMsOf(cost.samples);
    let first: string | null = null;
    for (const sample of cost.samples) {
      const row = this.#table.rowOf(sample.text, database, nowMs);
      addSample(row, sample);
      if (totalMs > 0) row.blockingMs += (cost.blockingMs * sample.totalMs) / totalMs;
      if (first !== null || sample.calls === 0) continue;
      first = sample.text;
      row.waitMs += Math.max(0, request.durationMs - totalMs);
    }
    return first;
  }

  /** Makes the samples of a failed request show the error once. */
  #addFailure(request: FinishedRequest, { code, statementIndex = 0 }: Failure): void {
    const { cost } = request;
    const { unmeasuredMs } = cost;
    const isInvalid = INVALID.test(code);
    if (!isInvalid && !COUNTED.test(code)) return cost.retried();
    let last = cost.samples.at(-1);
    if (last === undefined || last.calls === 0) {
      const statement = statementOf(request, isInvalid ? 0 : statementIndex);
      if (statement === null) return;
      last = newSample(isInvalid ? INVALID_SQL : this.#safeText(statement, cost), 1, 1);
      cost.executed([last]);
    }
    last.errors = 1;
    last.maxMs = last.totalMs += unmeasuredMs;
  }

  /** Only a text that SQLite has compiled is known to contain no value. See `INVALID_SQL`. */
  #safeText({ text, isAlone }: { text: string; isAlone: boolean }, cost: RequestCost): string {
    const isKnown = this.#table.has(text) || cost.samples.some((sample) => sample.text === text);
    if (cost.unmeasuredMs < COMPILED_MS) return isKnown ? text : NOT_EXECUTED;
    return isAlone ? text : `(a stopped batch that began with) ${text}`;
  }

  recordTransaction(database: string, first: string | null, cost: TransactionCost): void {
    if (database === CATALOG) return;
    const row = this.#table.rowOf(first ?? "BEGIN", database, this.#nowMs());
    if (first === null) row.calls += 1;
    row.errors += cost.errors;
    row.waitMs += cost.waitMs;
    row.idleMs += cost.idleMs;
    row.blockingMs += cost.blockingMs;
  }

  /** Returns the statements of one database, or of all, costliest first. */
  list(database?: string): StatementsResponse {
    const nowMs = this.#nowMs();
    const { rows, sinceMs, isIncomplete } = this.#table.list(database, nowMs);
    let bytes = 0;
    const statements = rows.filter(({ text }) => {
      bytes += ROW_BYTES + Buffer.byteLength(text);
      return bytes <= RESPONSE_BYTES_MAX;
    });
    const periodMs = Math.round(nowMs - sinceMs);
    return { statements, periodMs, isIncomplete: isIncomplete || bytes > RESPONSE_BYTES_MAX };
  }

  reset(): void {
    this.#table = new StatementTable(this.#nowMs());
  }
}

/** Returns the statement of a request that no process has measured, or null if it has none. */
function statementOf({ kind, bytes }: EncodedSql, index: number) {
  if (bytes.length === 0) return null;
  if (bytes.length > READ_BYTES_MAX) return TOO_LARGE;
  try {
    if (kind === "statement") return { text: normalizeSql(peekStatement(bytes)), isAlone: true };
    if (isCall(bytes))
      return { text: normalizeSql(`CALL ${decodeCall(bytes).name}`), isAlone: true };
    const sql = statementAt(bytes, index);
    if (sql === undefined) return null;
    return { text: normalizeSql(sql), isAlone: statementAt(bytes, 1) === undefined };
  } catch (error) {
    if (error instanceof BalsaError) return null;
    throw error;
  }
}
