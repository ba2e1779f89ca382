/**
 * Finds the writes that are built from a transaction and never used. With an asynchronous driver,
 * even `tx.run` executes only when it is awaited.
 */

import { routeOf } from "../../../model/statement-route.ts";

// biome-ignore lint/suspicious/noExplicitAny: the builders' types differ between Drizzle's versions.
type Untyped = any;

/** Passes each result of the object's methods to `observe`. */
function after(
  object: Untyped,
  names: readonly string[],
  observe: (result: Untyped) => void,
): void {
  for (const name of names) {
    const method = object[name];
    if (typeof method !== "function") continue;
    object[name] = (...args: unknown[]) => {
      const result = method.apply(object, args);
      observe(result);
      return result;
    };
  }
}

/**
 * A builder counts as used once its SQL is generated, as it is to be run, embedded or printed.
 * @returns the descriptions of the unused writes, which change as the transaction continues
 */
export function trackWrites(tx: object): ReadonlyMap<object, string> {
  const unused = new Map<object, string>();
  const track = (method: string) => (query: object) => {
    unused.set(query, `a write with ${method}()`);
    after(query, ["getSQL", "execute"], () => unused.delete(query));
  };
  const trackBuilders = (source: object) => {
    after(source, ["insert"], (into) => after(into, ["values", "select"], track("insert")));
    after(source, ["update"], (table) => after(table, ["set"], track("update")));
    after(source, ["delete"], track("delete"));
  };
  trackBuilders(tx);
  after(tx, ["with"], trackBuilders);
  after(tx, ["run"], track("run"));
  for (const method of ["all", "get", "values"])
    after(tx, [method], (raw) => routeOf(raw.getQuery().sql) !== "read" && track(method)(raw));
  return unused;
}
