/** Publishes calls, retries and leader changes on `node:diagnostics_channel`. docs/guides/observability.md has examples. */

import { channel } from "node:diagnostics_channel";
import { BalsaError, type Failure, type SqlError, toError } from "../model/errors.ts";
import type { StatementInput } from "../model/statement.ts";
import { performance } from "../std/timers.ts";
import { withoutValues } from "../wire/statement-text.ts";

/** The method that the application or an adapter has called. */
export type CallMethod =
  | ("run" | "get" | "all" | "query" | "iterate" | "exec" | "batch" | "transaction")
  | `blob.${"write" | "stage" | "publish" | "discard" | "delete" | "sweep"}`
  | `blob.${"read" | "createReadStream" | "stat" | "list"}`
  | `local.${"get" | "all" | "iterate"}`;

/** One call with all its retries. Its start, its retries and its end have the same object, so it can be the key of a WeakMap. */
export interface CallMessage {
  readonly method: CallMethod;
  /** The first 4 000 characters of its SQL, with `?` for each literal and without comments. Empty for transactions and blobs. */
  readonly sql: string;
  /** The transaction that it is part of. */
  readonly transaction: CallMessage | undefined;
  /** HOST:PORT to which it was last sent; undefined if it was not sent. */
  readonly address: string | undefined;
  /** Retries so far. */
  readonly retries: number;
  /** Milliseconds from its start to its end; 0 until then. */
  readonly durationMs: number;
  /** At its end: whether it has failed. A ROLLBACK of a query builder is no failure. */
  readonly hasFailed: boolean;
  /** What the caller gets if it has failed. Its message and `sql` may contain values. */
  readonly error: unknown;
  /** Its statements as they were given, with literals and parameter values. */
  statements(): readonly StatementInput[];
}

/** An attempt has failed, and the client tries again. */
export interface RetryMessage {
  /** Undefined for a request of the client itself, such as opening a session. */
  readonly call: CallMessage | undefined;
  /** `request`: it is sent again. `transaction`: the function of the transaction runs again. */
  readonly kind: "request" | "transaction";
  /** Why the attempt has failed. */
  readonly error: BalsaError | SqlError;
}

/** A client has learned of its first leader, or of another one. */
export interface LeaderMessage {
  /** HOST:PORT of the leader, as the cluster knows it. */
  readonly leader: string;
  /** Undefined for the first leader. */
  readonly previous: string | undefined;
  /** The `endpoints` of the client. */
  readonly endpoints: readonly string[];
}

/** The names of the channels, and their messages. */
export interface ChannelMessages {
  "balsa:call:start": CallMessage;
  "balsa:call:end": CallMessage;
  "balsa:retry": RetryMessage;
  "balsa:leader": LeaderMessage;
}

/** The options of a call. */
interface Observable {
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

/** Ends the function of a transaction whose client has sent ROLLBACK. */
export const ROLLED_BACK = new Error("ROLLBACK");

/**
 * Subscribes to a channel for all clients of this thread, like `subscribe` of `node:diagnostics_channel`, but with types.
 * An error of the listener is not an uncaught exception: the first one becomes a warning of the process.
 *
 * @returns a function that ends the subscription
 * @throws BalsaError INVALID_ARGUMENT for an unknown name, or without a listener
 * @example
 * subscribe("balsa:call:end", ({ sql, durationMs }) => console.log(sql, durationMs));
 */
export function subscribe<Name extends keyof ChannelMessages>(
  name: Name,
  listener: (message: ChannelMessages[Name]) => unknown,
): () => void {
  if (!Object.hasOwn(CHANNELS, name) || typeof listener !== "function") {
    const message = `subscribe() takes one of ${Object.keys(CHANNELS).join(", ")}, and a function`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  let hasWarned = false;
  const warn = (error: unknown): void => {
    if (hasWarned) return;
    hasWarned = true;
    const detail = error instanceof Error ? error.stack : undefined;
    const options = { type: "BalsaWarning", code: "BALSA_SUBSCRIBER_FAILED", detail };
    process.emitWarning(`a subscriber of ${name} has thrown an error`, options);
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

/** Whether calls are published. Without subscribers, this test is all that a call pays. */
export function hasSubscribers(): boolean {
  return starts.hasSubscribers || ends.hasSubscribers || retries.hasSubscribers;
}

/** Whether a call with these options must be published: it has subscribers, and is not part of a published call. */
export function isToObserve(options: Observable): boolean {
  return hasSubscribers() && options.observed === undefined;
}

/** Runs a call with options that refer to its message, or with the same options if it is not to be published. */
export function observe<O extends Observable, T>(
  options: O,
  method: CallMethod,
  statements: readonly StatementInput[],
  run: (options: O) => Promise<T>,
): Promise<T> {
  if (!isToObserve(options)) return run(options);
  const observed = new ObservedCall(method, statements);
  return observed.observe(() => run({ ...options, observed }));
}

/** The same for a call that returns an iterator. */
export function observeIterator<O extends Observable, I extends AsyncIterator<unknown>>(
  options: O,
  method: CallMethod,
  statements: readonly StatementInput[],
  open: (options: O) => I,
): I {
  if (!isToObserve(options)) return open(options);
  const observed = new ObservedCall(method, statements);
  return observed.observeIterator(open({ ...options, observed }));
}

/** A call that is published. The requests that it makes refer to it, and are not published themselves. */
export class ObservedCall implements CallMessage {
  readonly method: CallMethod;
  readonly sql: string;
  readonly transaction: ObservedCall | undefined;
  address: string | undefined;
  retries = 0;
  durationMs = 0;
  hasFailed = false;
  #error: unknown;
  readonly #statements: readonly StatementInput[];
  #startedAt = 0;
  #state: "new" | "started" | "ended" = "new";

  /** @param statements as the caller has given them: they are validated later */
  constructor(
    method: CallMethod,
    statements: readonly StatementInput[] = [],
    transaction: ObservedCall | undefined = undefined,
  ) {
    this.method = method;
    this.#statements = Array.isArray(statements)
      ? statements.filter((statement) => typeof statement?.sql === "string")
      : [];
    this.sql = textOf(this.#statements);
    this.transaction = transaction;
  }

  /** A getter, so that a logged message has no values. */
  get error(): unknown {
    return this.#error;
  }

  statements(): readonly StatementInput[] {
    return this.#statements;
  }

  /** Publishes the start, runs the function at once, and publishes the end. */
  async observe<T>(run: () => Promise<T>): Promise<T> {
    this.start();
    try {
      return await run();
    } catch (error) {
      return this.fail(error);
    } finally {
      this.end();
    }
  }

  /** Changes the iterator: the call lasts from its first `next` until it is done, fails or is left. */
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
          // `throw` passes on an error of the consumer.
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

  /** Ends it, and throws the error again. */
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
    // The requests of a statement are those of its transaction.
    for (let outer = this.transaction; outer !== undefined; outer = outer.transaction) {
      this.address ??= outer.address;
    }
    ends.publish(this);
  }
}

/** Each text once, because a batch often repeats one statement. */
function textOf(statements: readonly StatementInput[]): string {
  const texts = new Set<string>();
  let left = SQL_LENGTH_MAX;
  for (const sql of new Set(statements.map((statement) => statement.sql))) {
    if (left <= 0) return [...texts, "…"].join("; ");
    texts.add(withoutValues(sql, left));
    left -= sql.length;
  }
  return [...texts].join("; ");
}

/** As `observed` of a client, it hides the calls that Balsa makes for itself. */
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

/** Publishes each change of the leader that one client learns of, once. */
export class LeaderChanges {
  readonly #endpoints: readonly string[];
  #leader: string | undefined;
  #term = 0;

  constructor(endpoints: readonly string[]) {
    this.#endpoints = endpoints;
  }

  /** @param term unknown for the hint of a node that has refused a request */
  note(leader: string | undefined, term?: number): void {
    if (leader === undefined || leader === "" || (term !== undefined && term <= this.#term)) return;
    const previous = this.#leader;
    this.#leader = leader;
    this.#term = term ?? this.#term;
    if (leader === previous) return;
    leaders.publish({ leader, previous, endpoints: [...this.#endpoints] } satisfies LeaderMessage);
  }
}
