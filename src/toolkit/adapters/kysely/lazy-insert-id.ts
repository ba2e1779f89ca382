/**
 * Keeps Kysely from reading `insertId` unless the application does.
 *
 * A transaction that has read a generated rowid cannot be replayed after another insert into the
 * table. Kysely copies the value into each `InsertResult` and has no hook for that step, so this
 * module wraps `InsertQueryBuilder.execute`. Without the wrapper, as in a second copy of Kysely,
 * the results are the same but conflicts are more frequent.
 */

import { InsertQueryBuilder, InsertResult, type KyselyPlugin } from "kysely";

type Builder = InsertQueryBuilder<never, never, unknown>;

let isInstalled = false;

/** Installs the wrapper. It changes only results whose `insertId` is a getter. */
export function enableLazyInsertId(): void {
  if (isInstalled) return;
  isInstalled = true;
  const prototype: Builder = InsertQueryBuilder.prototype;
  const { execute } = prototype;
  prototype.execute = async function (this: Builder, ...args) {
    let lazy: PropertyDescriptor | undefined;
    // This plugin runs last, so the application's plugins still see the id.
    const detach: KyselyPlugin = {
      transformQuery: ({ node }) => node,
      async transformResult({ result }) {
        const property = Object.getOwnPropertyDescriptor(result, "insertId");
        if (property?.get === undefined) return result;
        lazy = property;
        return Object.create(result, { insertId: { value: undefined } });
      },
    };
    const results = await execute.apply(this.withPlugin(detach), args);
    const [first] = results;
    if (lazy !== undefined && first instanceof InsertResult)
      Object.defineProperty(first, "insertId", lazy);
    return results;
  };
}
