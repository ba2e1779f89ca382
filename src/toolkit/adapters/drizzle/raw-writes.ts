/**
 * Runs the raw writes that nothing awaits. On better-sqlite3, `orm.run(…)` executes at once. With
 * an asynchronous driver it returns a query, which may also be meant for `orm.batch`.
 */

import type { Database } from "../../../client/index.ts";
import { controlOf } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";
import { routeOf } from "../../../model/statement-route.ts";

interface RawQuery extends PromiseLike<unknown> {
  execute(...args: unknown[]): Promise<unknown>;
  getQuery(): { readonly sql: string };
}

const states = new WeakMap<object, "unused" | "used" | "started">();

/** Starts a write that is still unused at the client's next call, or in the next microtask. */
export function startUnlessUsed(query: RawQuery, isRun: boolean, client: Database): void {
  const execute = query.execute.bind(query);
  let started: Promise<unknown> | undefined;
  states.set(query, "unused");
  query.execute = (...args) => {
    use(query);
    return started ?? execute(...args);
  };
  // `await` and `Promise.all` read `then` at once, and call it later in their own order.
  const { then } = query;
  // biome-ignore lint/suspicious/noThenProperty: the query is already a thenable
  void Object.defineProperty(query, "then", {
    get() {
      use(query);
      return then;
    },
  });
  const order = client.turnOrder;
  order.defer(() => {
    if (states.get(query) !== "unused") return;
    if (!isRun && !isWrite(query)) return;
    states.set(query, "started");
    started = execute();
  });
  void Promise.resolve().then(() => order.issueDeferred());
}

function use(query: object): void {
  if (states.get(query) === "unused") states.set(query, "used");
}

function isWrite(query: RawQuery): boolean {
  try {
    return routeOf(query.getQuery().sql) !== "read";
  } catch {
    // Executing it reports the error.
    return true;
  }
}

/** @returns the error for a batch with a query that has already started on its own, or null */
export function useInBatch(queries: readonly object[]): BalsaError | null {
  for (const query of queries) use(query);
  if (!queries.some((query) => states.get(query) === "started")) return null;
  const message =
    "the batch was not executed, because one of its raw writes has already run on its own: " +
    "call orm.run() directly before orm.batch(), with no await or other query in between";
  return new BalsaError("INVALID_ARGUMENT", message);
}

/**
 * Throws at once for a BEGIN. If nothing awaited its error, the next statements would autocommit.
 * @throws BalsaError REFUSED
 */
export function refuseBegin(query: unknown): void {
  const text: unknown = Object(query).queryChunks?.[0]?.value?.[0] ?? query;
  if (typeof text !== "string" || controlOf(text).kind !== "begin") return;
  const message =
    `${text.trim()} has no effect here, because the next query would not be part of its transaction: ` +
    "use orm.transaction()";
  throw new BalsaError("REFUSED", message);
}
