/**
 * A libSQL stream, which behaves like a SQLite connection and executes statements through Balsa's
 * client.
 */

import { SqlConnection } from "../client/adapter/sql-connection.ts";
import type { Database } from "../client/index.ts";
import { trackedBy } from "../client/options/options.ts";
import { ConnectionTracker } from "../client/tracking/connection-tracker.ts";
import { opensSavepoint } from "../client/transaction/savepoints.ts";
import { withoutChecks } from "../model/check-pragmas.ts";
import { type ConnectionState, legacyAlterLeft } from "../model/connection.ts";
import { controlOf, pragmaSwitchOf, readsPragma, ScriptKeys } from "../model/control-statement.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import { checkStatementText, limitExceeded } from "../model/limits.ts";
import { LEGACY_ALTER } from "../model/pragma.ts";
import { routeOf } from "../model/statement-route.ts";
import { statementTexts } from "../model/tokenizer.ts";
import type { Args } from "../model/value.ts";
import {
  type BatchStepOutcome,
  type CompleteTransaction,
  completeTransaction,
  dependsOnStep,
  holds,
} from "./conditions.ts";
import { describeStatement } from "./describe.ts";
import type { Keep } from "./pending-results.ts";
import { PipelinedFailure } from "./pipelined-failure.ts";
import {
  ANSWER_LENGTH_MAX,
  encodeEntries,
  encodeError,
  encodeResult,
  type Result,
  type StatementRequest,
  type Step,
  type StreamRequest,
  tooLong,
} from "./protocol.ts";

/**
 * Maximum total characters of SQL that a stream may save with `store_sql`. libSQL clients store up
 * to 30 statements of under 5,000 characters each, and there can be 1,000 streams.
 */
const STORED_MAX = 150_000;
/** One HTTP request may refer to as much stored SQL as would fit into its body. */
const EXPANDED_MAX = 12 * 1024 * 1024;
/** Maximum number of stored statements per stream, regardless of their length. */
const TEXTS_MAX = 5_000;

const NOTHING: Result = { columns: [], types: [], rows: [], changes: 0, lastInsertRowid: 0 };

/** Most clients open a new stream for each statement, so the caller's earlier state is unknown. */
const NEW_STREAM: ConnectionState = { rowid: null, changes: null, keys: "unknown" };
const CREATE_TEMP = /^create\s+temp(?:orary)?\s/i;

export interface SqlStreamParts {
  /** Must return rows as arrays and integers as bigint. */
  readonly db: Database;
  readonly user: string;
  /** False if the user lacks the write role, which makes all transactions read-only. */
  readonly canWrite: boolean;
  /** The state of the previous stream, if this stream is a continuation. */
  readonly state?: ConnectionState | undefined;
}

interface StepResult {
  /** Null if the step was skipped or failed. */
  readonly result: Result | null;
  readonly error: unknown;
}

const DONE: StepResult = { result: NOTHING, error: null };
const SKIPPED: StepResult = { result: null, error: null };

export class SqlStream {
  readonly #parts: SqlStreamParts;
  readonly #connection: SqlConnection;
  readonly #texts = new Map<number, string>();
  #storedLength = 0;
  #expandedLength = 0;
  isClosed = false;
  /** Whether the current HTTP request closes the stream. */
  isClosing = false;
  /** False if the stream closes before any statement could use a new transaction. */
  mayBegin = true;
  /** The value of `SqlConnection.lostCommits` when the current HTTP request arrived. */
  #issued = 0;
  #failure = new PipelinedFailure();

  constructor(parts: SqlStreamParts) {
    this.#parts = parts;
    const tracker = new ConnectionTracker(parts.state ?? NEW_STREAM);
    this.#connection = new SqlConnection(parts.db, { readOnly: !parts.canWrite, tracker });
  }

  get database(): string {
    return this.#parts.db.databaseName;
  }

  get state(): ConnectionState {
    return this.#connection.state;
  }

  /** Whether a new stream created from `state` could replace this one. */
  get isFresh(): boolean {
    return this.hasOnlyTexts && this.#texts.size === 0;
  }

  /** Whether the stream holds nothing but its `state` and stored SQL. */
  get hasOnlyTexts(): boolean {
    const { acceptsRollback, defersNext, isLegacyAlter } = this.#connection;
    return !acceptsRollback && !defersNext && !isLegacyAlter;
  }

  get isInTransaction(): boolean {
    return this.#connection.isInTransaction;
  }

  /** The guard of the open transaction, if there is one. */
  get guard(): SqlConnection["outerReadGuard"] {
    return this.#connection.outerReadGuard;
  }

  /** Call this before the first statement of each HTTP request. */
  beginRequest(): void {
    this.#issued = this.#connection.lostCommits;
    this.#expandedLength = 0;
    this.mayBegin = true;
    this.#failure = new PipelinedFailure();
  }

  /** Call this if a request of a pipeline fails, even before its statement runs. */
  noteFailure(): void {
    this.#failure.note("", this.#connection.isOpen);
  }

  readonly storedText = (id: number): string | undefined => {
    const text = this.#texts.get(id);
    this.#expandedLength += text?.length ?? 0;
    if (this.#expandedLength <= EXPANDED_MAX) return text;
    throw limitExceeded(
      "expandedCharacters",
      EXPANDED_MAX,
      "the stored SQL that the request uses",
      "split the request",
    );
  };

  /** Executes a request, and returns the response as JSON text. */
  async respond(request: StreamRequest, keep: Keep): Promise<string> {
    if (this.isClosed) throw new BalsaError("INVALID_ARGUMENT", "the stream is closed");
    const { type } = request;
    const wasOpen = this.#connection.isOpen;
    const result = await this.#run(request, keep);
    // The client's next statements would commit one by one, on new streams.
    if (!this.mayBegin && !wasOpen && this.#connection.isOpen && type !== "batch")
      throw lostBegin();
    return `{"type":"${type}"${result}}`;
  }

  /** Executes a request, and returns the response's fields other than `type`. */
  async #run(request: StreamRequest, keep: Keep): Promise<string> {
    switch (request.type) {
      case "execute": {
        const { statement } = request;
        // The client's next statement would run on another stream, without the pragma.
        if (this.isClosing && pragmaSwitchOf(statement.sql, LEGACY_ALTER)) throw legacyAlterLeft();
        const result = await this.#query(statement);
        return `,"result":${keep(encodeResult(result, statement))}`;
      }
      case "batch":
        return `,"result":${await this.#runBatch(request.steps, keep)}`;
      case "sequence":
        await this.#runScript(request.sql);
        return "";
      case "describe": {
        const query = (sql: string) => this.#query({ sql, args: [] });
        return `,"result":${keep(JSON.stringify(await describeStatement(query, request.sql)))}`;
      }
      case "store_sql":
        this.#store(request.id, request.sql);
        return "";
      case "close_sql":
        this.#forget(request.id);
        return "";
      case "get_autocommit":
        return `,"is_autocommit":${!this.#connection.isInTransaction}`;
      case "close":
        await this.close();
        return "";
    }
  }

  /** Closes the stream, rolling back any open transaction. */
  async close(): Promise<void> {
    this.isClosed = true;
    // Ignore errors, because there is no client left to report them to.
    await this.#connection.release().catch(() => {});
  }

  #store(id: number, sql: string): void {
    this.#forget(id);
    const advice = "send the SQL with each statement instead";
    if (this.#texts.size >= TEXTS_MAX)
      throw limitExceeded("storedTexts", TEXTS_MAX, "store_sql", advice);
    if (this.#storedLength + sql.length > STORED_MAX)
      throw limitExceeded("storedCharacters", STORED_MAX, "store_sql", advice);
    this.#texts.set(id, sql);
    this.#storedLength += sql.length;
  }

  #forget(id: number): void {
    this.#storedLength -= this.#texts.get(id)?.length ?? 0;
    this.#texts.delete(id);
  }

  async #runScript(script: string): Promise<void> {
    const texts = statementTexts(script);
    for (const text of texts) checkStatementText(text);
    const needsOneRequest =
      texts.some((text) => CREATE_TEMP.test(text)) && !this.#connection.isInTransaction;
    // A temporary table only lives for one request.
    if (needsOneRequest) return this.#runAsOneRequest(texts);
    // Each statement commits on its own, unless the script contains BEGIN and COMMIT.
    for (const sql of texts) await this.#query({ sql, args: [] });
  }

  /**
   * Runs a script as a single request. Its last `PRAGMA foreign_keys` stays in effect for the
   * stream.
   */
  async #runAsOneRequest(texts: string[]): Promise<void> {
    this.#connection.checkIssued(this.#issued);
    this.#failure.check("", false);
    const before = controlOf(texts[0] ?? "").kind === "keys" ? texts.splice(0, 1) : [];
    for (const sql of before) await this.#query({ sql, args: [] });
    await this.#connection.db.exec(withoutChecks(texts.join("\n;")));
    const keys = new ScriptKeys();
    for (const text of texts) keys.note(controlOf(text));
    if (keys.isOff === null) return;
    await this.#query({ sql: `PRAGMA foreign_keys = ${keys.isOff ? "OFF" : "ON"}`, args: [] });
  }

  /**
   * Executes one statement. `isRestored` means that a later statement in the request resets
   * `PRAGMA foreign_keys`. A statement `isConditional` if the client has made it depend on the
   * outcome of another.
   */
  async #query(
    { sql, args }: Pick<StatementRequest, "sql" | "args">,
    { isRestored = false, isConditional = false } = {},
  ): Promise<Result> {
    const { isInTransaction } = this.#connection;
    if (!isConditional) this.#failure.check(sql, isInTransaction);
    try {
      return await this.#execute(sql, args, isRestored);
    } catch (error) {
      this.#failure.note(sql, isInTransaction);
      throw error;
    }
  }

  async #execute(sql: string, args: Args, isRestored: boolean): Promise<Result> {
    if (!this.#connection.isInTransaction) {
      this.#connection.checkIssued(this.#issued, sql);
      if (this.isClosing && opensSavepoint(sql)) throw lostSavepoint();
      if (!isRestored && controlOf(sql).kind === "keys") await this.#announceKeys(sql);
    }
    return this.#withUsersKeys(sql, await this.#connection.queryRaw(sql, args));
  }

  /**
   * Reports the user's last `PRAGMA foreign_keys` value if the pragma has not been set on this
   * stream, so that callers can save and restore it.
   */
  async #withUsersKeys(sql: string, result: Result): Promise<Result> {
    if (!readsPragma(sql, "foreign_keys") || this.state.keys !== "unknown") return result;
    const { db, user } = this.#parts;
    const pragma = `PRAGMA libsql_foreign_keys('${user.replaceAll("'", "''")}')`;
    const [isOn] =
      (await db.with({ consistency: "linearizable" }).prepare(pragma).raw().get()) ?? [];
    return Number(isOn) === 1 ? result : { ...result, rows: [[0n]] };
  }

  /**
   * Records the pragma in the cluster, because the client may continue on another stream
   * (docs/decisions/clients.md#foreign-keys).
   */
  async #announceKeys(pragma: string): Promise<void> {
    const { db, canWrite } = this.#parts;
    if (canWrite)
      await db
        .with(trackedBy(new ConnectionTracker(NEW_STREAM)))
        .prepare(pragma)
        .run();
  }

  async #runBatch(steps: readonly Step[], keep: Keep): Promise<string> {
    const results: string[] = [];
    const errors: string[] = [];
    let length = 0;
    for await (const { result, error, statement } of this.#resultsOf(steps)) {
      const text = result === null ? "null" : encodeResult(result, statement);
      length += text.length;
      if (length > ANSWER_LENGTH_MAX) throw tooLong();
      results.push(keep(text));
      errors.push(error === null ? "null" : keep(encodeError(error)));
    }
    return `{"step_results":[${results.join()}],"step_errors":[${errors.join()}]}`;
  }

  /** Executes a batch, and returns its results as cursor entries, one line of JSON each. */
  async runCursor(steps: readonly Step[], keep: Keep): Promise<string> {
    const entries: string[] = [];
    let length = 0;
    let step = 0;
    for await (const { result, error, statement } of this.#resultsOf(steps)) {
      const text =
        error === null
          ? encodeEntries(step, result, statement)
          : `{"type":"step_error","step":${step},"error":${encodeError(error)}}\n`;
      length += text.length;
      if (length > ANSWER_LENGTH_MAX) throw tooLong();
      entries.push(keep(text));
      step += 1;
    }
    return entries.join("");
  }

  async *#resultsOf(
    steps: readonly Step[],
  ): AsyncGenerator<StepResult & { readonly statement: StatementRequest }> {
    const outcomes: BatchStepOutcome[] = [];
    while (outcomes.length < steps.length) {
      for (const one of await this.#runSteps(steps, outcomes)) {
        const { statement } = steps[outcomes.length] as Step;
        outcomes.push(one.error !== null ? "error" : one.result !== null ? "ok" : "skipped");
        yield { ...one, statement };
      }
    }
  }

  /** Runs the next step of a batch, or several at once. */
  async #runSteps(
    steps: readonly Step[],
    outcomes: readonly BatchStepOutcome[],
  ): Promise<readonly StepResult[]> {
    const next = steps[outcomes.length] as Step;
    const isAutocommit = !this.#connection.isInTransaction;
    if (!holds(next.condition, outcomes, isAutocommit)) return [SKIPPED];
    const { sql, wantsRows } = next.statement;
    // Some clients end every batch with this statement to find out whether a transaction is open.
    if (sql === "SELECT 1" && !wantsRows) return [DONE];
    const mayCombine = isAutocommit && !this.#connection.defersNext;
    const whole = mayCombine ? completeTransaction(steps, outcomes.length, outcomes) : null;
    if (whole?.statements.every((one) => !readsPragma(one.sql, "foreign_keys")))
      return this.#runTransaction(whole);
    const last = steps.at(-1) as Step;
    const isRestored =
      last !== next && last.condition === null && controlOf(last.statement.sql).kind === "keys";
    const isConditional = dependsOnStep(next.condition);
    return this.#query(next.statement, { isRestored, isConditional }).then(
      (result) => [{ result, error: null }],
      (error: unknown) => [{ result: null, error }],
    );
  }

  /**
   * Runs a complete transaction as one request, which is atomic and takes effect exactly once even
   * if the leader fails.
   */
  async #runTransaction({
    isReadOnly,
    statements,
  }: CompleteTransaction): Promise<readonly StepResult[]> {
    const given = statements.map(({ sql, args }) => ({ sql, args }));
    const reads =
      isReadOnly || !this.#parts.canWrite || given.every(({ sql }) => routeOf(sql) === "read");
    try {
      this.#connection.checkIssued(this.#issued);
      const results = await (reads ? this.#readAll(given) : this.#connection.batch(given));
      return [DONE, ...results.map((result) => ({ result, error: null })), DONE, SKIPPED];
    } catch (error) {
      const isStatementError = error instanceof SqlError || error instanceof BalsaError;
      const failed = isStatementError ? Math.min(error.statementIndex, statements.length - 1) : 0;
      const ran = statements.map((_, at) => {
        // Earlier statements were rolled back, so report them as successful but without results.
        if (at < failed) return DONE;
        return at === failed ? { result: null, error } : SKIPPED;
      });
      return [DONE, ...ran, SKIPPED, DONE];
    }
  }

  async #readAll(statements: readonly { sql: string; args: Args }[]): Promise<Result[]> {
    const [only] = statements;
    // A write must go through the read-only transaction, which rejects it.
    const isOneRead = statements.length === 1 && only !== undefined && routeOf(only.sql) === "read";
    if (isOneRead) return [await this.#query(only)];
    const { db } = this.#connection;
    const results = await db.transaction((tx) => tx.batch(statements), { readOnly: true });
    return results as object as Result[];
  }
}

/**
 * Creates the error for a SAVEPOINT on a closing stream. Some clients do not treat SAVEPOINT as
 * starting a transaction, so later writes would autocommit on new streams.
 */
function lostSavepoint(): BalsaError {
  const message =
    "SAVEPOINT would begin a transaction, but this request closes its stream, which would end it: send BEGIN first";
  return new BalsaError("REFUSED", message);
}

function lostBegin(): BalsaError {
  const message =
    "the transaction was rolled back, because the request that begins it also closes its stream: " +
    "use the client's transaction() or batch()";
  return new BalsaError("REFUSED", message);
}
