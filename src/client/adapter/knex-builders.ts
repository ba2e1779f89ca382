/** Finds the writes that are built for a Knex transaction and never used. A builder is lazy. */

import { routeOf } from "../../model/statement-route.ts";

interface Builder {
  readonly client?: object;
  readonly _method?: string;
  /** The text of a raw query. */
  readonly sql?: unknown;
  /** The calls on a schema builder. */
  readonly _sequence?: readonly { readonly method: string }[];
}

/** The members of Knex's client that create and compile builders. */
export interface BuilderSource {
  queryBuilder(): Builder;
  schemaBuilder(): Builder;
  raw(...args: unknown[]): Builder;
  queryCompiler(builder: Builder, ...rest: unknown[]): unknown;
}

interface Tracked {
  /** The unused builders of its transaction. */
  readonly unused: Set<Builder>;
  /**
   * The methods that were looked up and have not returned. One remains if it, or the evaluation of
   * its arguments, has thrown, so that the program knows that the query did not run.
   */
  unfinished: number;
}

const SOURCES = ["queryBuilder", "schemaBuilder", "raw"] as const;
const USES = ["toSQL", "clone", "generateDdlCommands"];
const WRITES = ["insert", "update", "del", "truncate"];
/** Other raw text may be a fragment of a query. */
const RAW_STATEMENT = /^\s*(?:insert|update|delete|replace(?=\s+into)|with|create|alter|drop)\s/i;

const unusedOf = new WeakMap<object, Set<Builder>>();
const tracked = new WeakMap<Builder, Tracked>();
/** For each builder prototype, the one that observes its methods. */
const observers = new WeakMap<object, object>();
const patched = new WeakSet<object>();

/**
 * A builder counts as used once it is cloned or compiled, as it is to be run, embedded or printed.
 * @returns a function that describes an unused write, or returns null if there is none
 */
export function trackBuilders(client: BuilderSource): () => string | null {
  patchDialect(client);
  const unused = new Set<Builder>();
  unusedOf.set(client, unused);
  for (const name of SOURCES) {
    const create: (...args: unknown[]) => Builder = client[name].bind(client);
    client[name] = (...args: unknown[]) => track(create(...args));
  }
  return () => {
    for (const builder of unused) {
      const write = tracked.get(builder)?.unfinished === 0 ? writeOf(builder) : undefined;
      if (write !== undefined) return `a write with ${write}()`;
    }
    return null;
  };
}

/** Returns the method that has made a builder a write, if any. */
function writeOf({ _method: method = "", sql, _sequence: calls }: Builder): string | undefined {
  if (typeof sql === "string") return routeOf(sql) === "read" ? undefined : "raw";
  if (WRITES.includes(method)) return method;
  return calls?.find((call) => !call.method.startsWith("has"))?.method;
}

function markUsed(builder: Builder): void {
  tracked.get(builder)?.unused.delete(builder);
}

/** Assigns a builder to the transaction of its client, if it has one. */
function track(builder: Builder): Builder {
  const unused = unusedOf.get(builder.client ?? builder);
  const known = tracked.get(builder);
  if (unused === undefined || unused === known?.unused) return builder;
  if (typeof builder.sql === "string" && !RAW_STATEMENT.test(builder.sql)) return builder;
  markUsed(builder);
  tracked.set(builder, { unused: unused.add(builder), unfinished: 0 });
  if (known !== undefined) return builder;
  const prototype = Object.getPrototypeOf(builder);
  if (!observers.has(prototype))
    observers.set(prototype, new Proxy(Object.create(prototype), { get: observeMethod }));
  return Object.setPrototypeOf(builder, observers.get(prototype) as object);
}

function observeMethod(target: object, name: string | symbol, builder: Builder): unknown {
  const method = Reflect.get(target, name, builder);
  const state = tracked.get(builder);
  const isPublic = typeof name === "string" && name !== "constructor" && !name.startsWith("_");
  if (typeof method !== "function" || !isPublic || !state?.unused.has(builder)) return method;
  state.unfinished += 1;
  return function (this: Builder, ...args: unknown[]) {
    if (USES.includes(name)) markUsed(this);
    const result = method.apply(this, args);
    state.unfinished -= 1;
    return name === "clone" ? track(result) : result;
  };
}

function patchDialect(client: BuilderSource): void {
  const dialect: BuilderSource = Object.getPrototypeOf(client);
  if (patched.has(dialect)) return;
  patched.add(dialect);
  // An embedded builder is compiled by the client of the query around it.
  const { queryCompiler } = dialect;
  dialect.queryCompiler = function (builder, ...rest) {
    markUsed(builder);
    return queryCompiler.call(this, builder, ...rest);
  };
  for (const name of SOURCES) {
    const prototype = Object.getPrototypeOf(client[name]());
    if (patched.has(prototype)) continue;
    patched.add(prototype);
    const { transacting } = prototype;
    prototype.transacting = function (...args: unknown[]) {
      return track(transacting.apply(this, args));
    };
  }
}
