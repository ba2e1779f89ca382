/**
 * Measures the statements of the request that this process is executing, for the node's statistics
 * (docs/decisions/operations.md#statement-statistics).
 *
 * It works like a lap timer: a statement's time ends when the next one starts. The time after the
 * last one, such as for releasing a savepoint, goes to the request's procedure or its costliest
 * statement, so that a cheap statement is never blamed for it.
 * Outside `begin` and `end`, such as while the log is applied, it does nothing.
 */

import { performance } from "node:perf_hooks";
import { INVALID_SQL, normalizeSql } from "../../../model/normalize-sql.ts";
import {
  addSample,
  newSample,
  type StatementSample,
  uncount,
} from "../../../model/statement-sample.ts";
import { KEEP_TEXT } from "./prepared-statement.ts";

const TEXTS_MAX = 1_000;

class StatementMeter {
  /** The normalized texts, by the text that is executed. */
  readonly #texts = new Map<string, string>();
  #isActive = false;
  #isRepeating = false;
  #lapStartMs = 0;
  /** When the running statement has succeeded, if it is not the request's first. */
  #succeededMs: number | null = null;
  /** The running statement, which counts as invalid and failed until it is known not to be. */
  #current: StatementSample | null = null;
  #sql = "";
  /** The earlier statements of the request, by text. */
  readonly #finished = new Map<string, StatementSample>();
  #procedure: StatementSample | null = null;

  /** Starts to measure a request. `nowMs` is from `performance.now()`. */
  begin(nowMs: number): void {
    this.#isActive = true;
    this.#lapStartMs = nowMs;
  }

  /** Returns the request's samples. The last one is of its procedure or its last statement. */
  end(nowMs: number): StatementSample[] {
    this.#isActive = false;
    if (this.#procedure !== null) this.#lap(nowMs);
    const last = this.#procedure ?? this.#current;
    if (last === null) return [];
    const endMs = this.#succeededMs ?? nowMs;
    last.maxMs = last.totalMs += endMs - this.#lapStartMs;
    this.#current = this.#procedure = this.#succeededMs = null;
    if (this.#finished.size === 0) return [last];
    const samples = [...this.#finished.values(), last];
    this.#finished.clear();
    const costliest = samples.reduce((one, other) => (other.totalMs > one.totalMs ? other : one));
    costliest.totalMs += nowMs - endMs;
    if (costliest.calls === 1) costliest.maxMs += nowMs - endMs;
    return samples;
  }

  start(sql: string): void {
    if (!this.#isActive) return;
    if (this.#current !== null || this.#procedure !== null)
      this.#lap(this.#succeededMs ?? performance.now());
    const calls = this.#isRepeating ? 0 : 1;
    this.#current = newSample(INVALID_SQL, calls, calls);
    this.#sql = sql;
  }

  compiled(): void {
    if (this.#isActive && this.#current !== null) this.#current.text = this.#textOf(this.#sql);
  }

  /** Counts rows that the statement has returned, or else changed. */
  addRows(count: number): void {
    if (this.#isActive && this.#current?.calls === 1) this.#current.rows += count;
  }

  /** Counts the size of returned rows. */
  addBytes(bytes: number): void {
    if (this.#isActive && this.#current?.calls === 1) this.#current.bytes += bytes;
  }

  succeeded(): void {
    if (!this.#isActive || this.#current === null) return;
    this.#current.errors = 0;
    if (this.#finished.size > 0 && this.#procedure === null) this.#succeededMs = performance.now();
  }

  /** Keeps only the time of the running statement, because it is about to run again. */
  retryStatement(): void {
    if (this.#isActive && this.#current !== null) uncount(this.#current);
  }

  /** Like `retryStatement`, for all statements so far. */
  retryRequest(): void {
    this.retryStatement();
    if (this.#isActive) for (const sample of this.#finished.values()) uncount(sample);
  }

  /** Counts a call of a procedure, which gets the time outside its statements. */
  startProcedure(name: string): void {
    if (this.#isActive) this.#procedure = newSample(`CALL ${name}`, 1, 0);
  }

  /** Call this when a statement returns to its procedure. */
  resumeProcedure(): void {
    if (this.#isActive) this.#lap(performance.now());
  }

  /** Runs statements that have been counted before, and that therefore only add time. */
  repeat<T>(run: () => T): T {
    this.#isRepeating = true;
    try {
      return run();
    } finally {
      this.#isRepeating = false;
    }
  }

  /** Runs statements that the client has not sent. Their time goes to the running statement. */
  ignore<T>(run: () => T): T {
    const wasActive = this.#isActive;
    this.#isActive = false;
    try {
      return run();
    } finally {
      this.#isActive = wasActive;
    }
  }

  /** Counts a statement that Balsa has rewritten under the text that the client sent. */
  alias(rewritten: string, original: string): void {
    if (!this.#isActive) return;
    const text = this.#textOf(original);
    this.#texts.set(rewritten, text);
  }

  #lap(nowMs: number): void {
    const [sample, lapMs] = [this.#current, nowMs - this.#lapStartMs];
    this.#lapStartMs = nowMs;
    this.#current = this.#succeededMs = null;
    if (sample === null) {
      if (this.#procedure !== null) this.#procedure.totalMs += lapMs;
      return;
    }
    sample.totalMs = sample.maxMs = lapMs;
    const sum = this.#finished.get(sample.text);
    if (sum === undefined) this.#finished.set(sample.text, sample);
    else addSample(sum, sample);
  }

  #textOf(sql: string): string {
    let text = this.#texts.get(sql);
    if (text !== undefined) return text;
    text = normalizeSql(sql);
    if (this.#texts.size >= TEXTS_MAX) this.#texts.clear();
    if (sql.length <= KEEP_TEXT) this.#texts.set(sql, text);
    return text;
  }
}

export const statementMeter = new StatementMeter();
