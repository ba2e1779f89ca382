/**
 * Finds the writes that a transaction's function builds with `tx.sql` and never executes. A query
 * is lazy, so the transaction would otherwise commit without them.
 */

import { routeOf } from "./statement-route.ts";
import { SqlFragment, type TemplateValue } from "./template.ts";

/** Maximum length of the text that an error quotes. */
const QUOTED_MAX = 80;
/** The only expression that starts with the verb of a write. */
const REPLACE_FUNCTION = /^\s*replace\s*\(/i;

export class UnrunQueries {
  /** By the query's `args`, an array that all of its uses and copies share. */
  readonly #queries = new Map<unknown, { readonly sql: string; readonly number: number }>();
  #count = 0;

  /** The number of queries that have been built, for `discardSince`. */
  get count(): number {
    return this.#count;
  }

  /** Records a new query, which takes the place of those that are nested in its `values`. */
  built<Q extends SqlFragment>(query: Q, values: readonly TemplateValue[]): Q {
    for (const value of values) {
      if (value instanceof SqlFragment) this.executed(value);
      else if (Array.isArray(value) && value[0] instanceof SqlFragment)
        for (const each of value) this.executed(each);
    }
    this.#queries.set(query.args, { sql: query.sql, number: this.#count++ });
    return query;
  }

  /** Accepts any statement, even an invalid one. */
  executed(statement: { readonly args?: unknown } | undefined): void {
    if (this.#queries.size > 0) this.#queries.delete(statement?.args);
  }

  /** Forgets the queries of a nested transaction that was rolled back. */
  discardSince(count: number): void {
    if (count === this.#count) return;
    for (const [args, { number }] of this.#queries) if (number >= count) this.#queries.delete(args);
  }

  /** Returns the quoted start of a write that has not been executed, or null if there is none. */
  findWrite(): string | null {
    for (const { sql } of this.#queries.values()) {
      if (routeOf(sql) === "read" || REPLACE_FUNCTION.test(sql)) continue;
      const text = sql.trim().replace(/\s+/g, " ");
      return `"${text.length > QUOTED_MAX ? `${text.slice(0, QUOTED_MAX)}…` : text}"`;
    }
    return null;
  }
}
