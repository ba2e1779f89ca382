/**
 * Publishes calls, retries and leader changes on `node:diagnostics_channel`. See
 * docs/guides/observability.md for examples.
 */

import { channel } from "node:diagnostics_channel";
import { isDatabaseName, MAIN } from "../../model/databases.ts";
import { BalsaError, type Failure, SqlError, toError } from "../../model/errors.ts";
import { INVALID_SQL } from "../../model/normalize-sql.ts";
import type { StatementInput } from "../../model/statement.ts";
import { performance } from "../../std/timers.ts";
import { withoutValues } from "../../wire/statement-text.ts";

/** The method that the application or an adapter called. */
export type CallMethod =
  | ("run" | "get" | "all" | "query" | "iterate" | "exec" | "batch" | "transaction" | "procedure")
  | `blob.${"write" | "stage" | "publish" | "discard" | "delete" | "sweep"}`
  | `blob.${"read" | "createReadStream" | "stat" | "list"}`
  | `local.${"get" | "all" | "iterate"}`;

/**
 * A call, including its retries. All messages about a call use the same object, so it can serve as
 * a WeakMap key.
 */
export interface CallMessage {
  readonly method: CallMethod;
  /**
   * The first 4,000 characters of the SQL, with literals replaced by `?` and comments removed. Null
   * for transactions and blobs, and `CALL name` for procedures. Quoted text that may be a value is
   * replaced too, until the end of the call shows that it is a name. After a syntax error or an
   * unknown column, it is `(invalid or refused SQL)`.
   */
  readonly sql: string | null;
  /** The name of the database, which is "main" by default. */
  readonly database: string;
  /** The transaction that the call belongs to. */
  readonly transaction: CallMessage | undefined;
  /** The HOST:PORT that the call was last sent to, or undefined if it has not been sent. */
  readonly address: string | undefined;
  /** Retries so far. */
  readonly retries: number;
  /** Duration of the call in milliseconds, or 0 while it is running. */
  readonly durationMs: number;
  /**
   * Whether the call failed; set when it ends. A ROLLBACK from a query builder does not count as a
   * failure.
   */
  readonly hasFailed: boolean;
  /**
   * The error thrown to the caller if the call failed. Its message and `sql` may contain user data.
   */
  readonly error: unknown;
  /** Returns the original statements, including literals and parameter values. */
  statements(): readonly StatementInput[];
}

/** Published when an attempt has failed and the client retries. */
export interface RetryMessage {
  /** Undefined for the client's internal requests, such as opening a session. */
  readonly call: CallMessage | undefined;
  /**
   * `request` if the request is resent, `replay` if a transaction's statements are executed again,
   * or `transaction` if its function is rerun.
   */
  readonly kind: "request" | "replay" | "transaction";
  /** Why the attempt failed. */
  readonly error: BalsaError | SqlError;
}

/** Published when a client first discovers the leader and whenever the leader changes. */
export interface LeaderMessage {
  /** The leader's advertised HOST:PORT. */
  readonly leader: string;
  /** Undefined for the first leader. */
  readonly previous: string | undefined;
  /** The `endpoints` of the client. */
  readonly endpoints: readonly string[];
}

/** Maps each channel name to its message type. */
export interface ChannelMessages {
  "balsa:call:start": CallMessage;
  "balsa:call:end": CallMessage;
  "balsa:retry": RetryMessage;
  "balsa:leader": LeaderMessage;
}

/** The options of a call. */
interface Observable {
  readonly writeOptions?: { readonly database?: string | undefined } | undefined;
  readonly observed?: ObservedCall | undefined;
}

const CHANNELS = {
  "balsa:call:start": channel("balsa:call:start"),
  "balsa:call:end": channel("balsa:call:end"),
  "balsa:retry": channel("balsa:retry"),
  "balsa:leader": channel("balsa:leader"),
};
const { "balsa:call:start": starts, "balsa:call:end": ends } = CHANNELS;
const { "balsa:retry": retries, "balsa:leader": leaders } = CHANNELS;

const SQL_LENGTH_MAX = 4_000;

/** Thrown to exit a transaction's function when the client sends ROLLBACK. */
export const ROLLED_BACK = new Error("ROLLBACK");

/**
 * Subscribes to a channel for all clients in this thread. This is a typed version of `subscribe`
 * from `node:diagnostics_channel`. Errors thrown by the listener are caught, and the first one is
 * emitted as a process warning.
 *
 * @returns a function that unsubscribes
 * @throws BalsaError INVALID_ARGUMENT if the channel name is unknown or the listener is missing
 * @example
 * subscribe("balsa:call:end", ({ sql, durationMs }) => console.log(sql, durationMs));
 */
export function subscribe<Name extends keyof ChannelMessages>(
  name: Name,
  listener: (message: ChannelMessages[Name]) => unknown,
): () => void {
  if (!Object.hasOwn(CHANNELS, name) || typeof listener !== "function") {
    const message = `subscribe() expects one of ${Object.keys(CHANNELS).join(", ")}, and a function`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  let hasWarned = false;
  const warn = (error: unknown): void => {
    if (hasWarned) return;
    hasWarned = true;
    const detail = error instanceof Error ? error.stack : undefined;
    const options = { type: "BalsaWarning", code: "BALSA_SUBSCRIBER_FAILED", detail };
    process.emitWarning(`a subscriber of ${name} threw an error`, options);
  };
  const guarded = (message: unknown): void => {
    try {
      const result = listener(message as ChannelMessages[Name]);
      if (result instanceof Promise) result.catch(warn);
    } catch (error) {
      warn(error);
    }
  };
  CHANNELS[name].subscribe(guarded);
  return () => void CHANNELS[name].unsubscribe(guarded);
}

/**
 * Whether any call channel has subscribers. Without subscribers, this check is the only overhead
 * per call.
 */
export function hasSubscribers(): boolean {
  return starts.hasSubscribers || ends.hasSubscribers || retries.hasSubscribers;
}

/**
 * Whether to publish a call with these options. True if there are subscribers and no enclosing call
 * is already published.
 */
export function shouldObserve(options: Observable): boolean {
  return hasSubscribers() && options.observed === undefined;
}

/**
 * Runs a call and publishes it if necessary. In that case, the options passed to `run` include the
 * call's message.
 */
export function observe<O extends Observable, T>(
  options: O,
  method: CallMethod,
  statements: readonly StatementInput[],
  run: (options: O) => Promise<T>,
): Promise<T> {
  if (!shouldObserve(options)) return run(options);
  const observed = new ObservedCall(method, statements, options.writeOptions?.database);
  return observed.observe(() => run({ ...options, observed }));
}

/** Like `observe`, for a call that returns an iterator. */
export function observeIterator<O extends Observable, I extends AsyncIterator<unknown>>(
  options: O,
  method: CallMethod,
  statements: readonly StatementInput[],
  open: (options: O) => I,
): I {
  if (!shouldObserve(options)) return open(options);
  const observed = new ObservedCall(method, statements, options.writeOptions?.database);
  return observed.observeIterator(open({ ...options, observed }));
}

/**
 * A call that is reported to subscribers. Its internal requests are attributed to it instead of
 * being reported separately.
 */
export class ObservedCall implements CallMessage {
  readonly method: CallMethod;
  sql: string | null;
  readonly database: string;
  readonly transaction: ObservedCall | undefined;
  address: string | undefined;
  retries = 0;
  durationMs = 0;
  hasFailed = false;
  #error: unknown;
  /** The errors that a batch has returned among its results. */
  #returnedErrors: unknown[] = [];
  readonly #statements: readonly StatementInput[];
  #startedAt = 0;
  #state: "new" | "started" | "ended" = "new";

  /** @param statements the caller's statements, which have not been validated yet */
  constructor(
    method: CallMethod,
    statements: readonly StatementInput[] = [],
    database = MAIN,
    transaction: ObservedCall | undefined = undefined,
  ) {
    this.method = method;
    this.#statements = Array.isArray(statements)
      ? statements.filter((statement) => typeof statement?.sql === "string")
      : [];
    this.sql = textOf(this.#statements, false) || null;
    // The list of databases is stored in main.
    this.database = isDatabaseName(database) ? database : MAIN;
    this.transaction = transaction;
  }

  /** This is a getter so that logging the message does not expose user data. */
  get error(): unknown {
    return this.#error;
  }

  statements(): readonly StatementInput[] {
    return this.#statements;
  }

  /**
   * Publishes the start message, calls the function synchronously, and publishes the end message
   * when it finishes.
   */
  async observe<T>(run: () => Promise<T>): Promise<T> {
    this.start();
    try {
      const result = await run();
      if (this.method === "batch" && Array.isArray(result))
        this.#returnedErrors = result.flatMap((one) => one?.error ?? []);
      return result;
    } catch (error) {
      return this.fail(error);
    } finally {
      this.end();
    }
  }

  /**
   * Instruments the iterator in place. The call lasts from the first `next` until the iterator
   * finishes, fails or is closed.
   */
  observeIterator<I extends AsyncIterator<unknown>>(iterator: I): I {
    for (const name of ["next", "return", "throw"] as const) {
      const step = iterator[name]?.bind(iterator);
      if (step === undefined) continue;
      iterator[name] = async (value?: unknown) => {
        if (name === "next") this.start();
        try {
          const result = await step(value);
          if (result.done === true) this.end();
          return result;
        } catch (error) {
          // `throw` propagates an error from the consumer.
          if (name === "throw") this.end();
          return this.fail(error);
        }
      };
    }
    return iterator;
  }

  start(): void {
    if (this.#state !== "new") return;
    this.#state = "started";
    this.#startedAt = performance.now();
    starts.publish(this);
  }

  /** Ends the call and rethrows the error. */
  fail(error: unknown): never {
    if (this.#state === "started" && error !== ROLLED_BACK) {
      this.hasFailed = true;
      this.#error = error;
    }
    this.end();
    throw error;
  }

  end(): void {
    if (this.#state !== "started") return;
    this.#state = "ended";
    this.durationMs = performance.now() - this.#startedAt;
    // A statement in a transaction is sent to the transaction's node.
    for (let outer = this.transaction; outer !== undefined; outer = outer.transaction) {
      this.address ??= outer.address;
    }
    if (this.#statements.length > 0) this.sql = this.#finalText();
    ends.publish(this);
  }

  #finalText(): string | null {
    const errors = this.hasFailed ? [this.#error] : this.#returnedErrors;
    const sqlErrors = errors.filter((error) => error instanceof SqlError);
    // In a statement that does not compile, wrong quoting may have turned a value into words.
    if (sqlErrors.some(({ code }) => code === "SQLITE_ERROR")) return INVALID_SQL;
    // The statements after a failed one may not have been compiled.
    const isAlone = this.#statements.length === 1 && this.method !== "exec";
    const hasRun = isAlone && sqlErrors[0]?.code.startsWith("SQLITE_CONSTRAINT") === true;
    if (errors.length > 0 && !hasRun) return this.sql;
    // Compiling reveals nothing more in most statements.
    if (this.sql !== null && !this.#statements.some(({ sql }) => /["`[]/.test(sql)))
      return this.sql;
    return textOf(this.#statements, true) || null;
  }
}

/**
 * Joins the statements' SQL and removes duplicates, because a batch often repeats one statement.
 */
function textOf(statements: readonly StatementInput[], isCompiled: boolean): string {
  const texts = new Set<string>();
  let left = SQL_LENGTH_MAX;
  for (const sql of new Set(statements.map((statement) => statement.sql))) {
    if (left <= 0) return [...texts, "…"].join("; ");
    texts.add(withoutValues(sql, left, isCompiled));
    left -= sql.length;
  }
  return [...texts].join("; ");
}

/** Set as a client's `observed` option to hide Balsa's internal calls from subscribers. */
export const UNPUBLISHED = new ObservedCall("query");

export function publishRetry(
  observed: ObservedCall | undefined,
  kind: RetryMessage["kind"],
  reason: BalsaError | Failure,
): void {
  const call = observed === UNPUBLISHED ? undefined : observed;
  if (call !== undefined) call.retries += 1;
  if (!retries.hasSubscribers) return;
  const error = reason instanceof BalsaError ? reason : toError(reason);
  retries.publish({ call, kind, error } satisfies RetryMessage);
}

/** Publishes each leader change that a client observes, without duplicates. */
export class LeaderChanges {
  readonly #endpoints: readonly string[];
  #leader: string | undefined;
  #term = 0;

  constructor(endpoints: readonly string[]) {
    this.#endpoints = endpoints;
  }

  /** @param term undefined if the leader is known only from the hint in a rejected request */
  note(leader: string | undefined, term?: number): void {
    if (leader === undefined || (term !== undefined && term <= this.#term)) return;
    const previous = this.#leader;
    this.#leader = leader;
    this.#term = term ?? this.#term;
    if (leader === previous) return;
    leaders.publish({ leader, previous, endpoints: [...this.#endpoints] } satisfies LeaderMessage);
  }
}
