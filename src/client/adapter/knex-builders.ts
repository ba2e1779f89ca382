/** Finds the writes that are built from a Knex transaction and never used. A builder is lazy. */

interface Builder {
  readonly _method?: string;
  /** The text of a raw query. */
  readonly sql?: unknown;
  toSQL(...args: unknown[]): unknown;
  clone?(): Builder;
}

/** The members of Knex's client that create and compile builders. */
export interface BuilderSource {
  queryBuilder(): Builder;
  raw(...args: unknown[]): Builder;
  queryCompiler(builder: Builder, ...rest: unknown[]): unknown;
}

const WRITES = ["insert", "update", "del", "truncate"];
const RAW_WRITE = /^\s*(?:insert|update|delete|replace(?=\s+into))\b/i;

/** For each builder of a transaction, the set that holds it until it is used. */
const owners = new WeakMap<Builder, Set<Builder>>();
const patched = new WeakSet<object>();

/**
 * A builder counts as used once it is cloned or compiled, as it is to be run, embedded or printed.
 * @returns a function that describes an unused write, or returns null if there is none
 */
export function trackBuilders(client: BuilderSource): () => string | null {
  observeCompiler(Object.getPrototypeOf(client));
  const unused = new Set<Builder>();
  const track = (builder: Builder): Builder => {
    const { clone, toSQL } = builder;
    owners.set(builder, unused.add(builder));
    builder.toSQL = function (...args) {
      unused.delete(builder);
      return toSQL.apply(this, args);
    };
    if (clone === undefined) return builder;
    builder.clone = function () {
      unused.delete(builder);
      return track(clone.call(this));
    };
    return builder;
  };
  const [queryBuilder, raw] = [client.queryBuilder.bind(client), client.raw.bind(client)];
  client.queryBuilder = () => track(queryBuilder());
  client.raw = (...args) => {
    const query = raw(...args);
    return typeof query.sql === "string" && RAW_WRITE.test(query.sql) ? track(query) : query;
  };
  return () => {
    for (const { _method: method = "", sql } of unused) {
      if (typeof sql === "string") return "a write with raw()";
      if (WRITES.includes(method)) return `a write with ${method}()`;
    }
    return null;
  };
}

/** An embedded builder is compiled by the client of the query around it. */
function observeCompiler(dialect: BuilderSource): void {
  if (patched.has(dialect)) return;
  patched.add(dialect);
  const { queryCompiler } = dialect;
  dialect.queryCompiler = function (builder, ...rest) {
    owners.get(builder)?.delete(builder);
    return queryCompiler.call(this, builder, ...rest);
  };
}
