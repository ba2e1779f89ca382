/** The differences between the driver interfaces of Drizzle 0.45 and 1.0. */

import * as orm from "drizzle-orm";
import * as core from "drizzle-orm/sqlite-core";
import * as proxy from "drizzle-orm/sqlite-proxy";
import { exactNumber } from "../../../client/adapter/better-sqlite3.ts";
import { checkPeer } from "../../../client/adapter/peer-packages.ts";
import { withExactMappers, withExactRelations } from "./exact-integers.ts";
import { type Executor, type ResultShape, withSource } from "./executor.ts";

checkPeer("drizzle-orm");

// biome-ignore lint/suspicious/noExplicitAny: only one version's types can be installed.
type Untyped = any;

/** A bundler would reject the import of a name that the installed version lacks. */
const api: Untyped = Object.assign({}, orm, core, proxy);

export interface Prepared {
  getQuery(): orm.Query;
}

/** What the options of `drizzle` result in. */
export interface Settings {
  readonly dialect: unknown;
  readonly schema: unknown;
  readonly logger: orm.Logger;
  readonly paramsInErrors: boolean;
}

interface DriverInterface {
  readonly Database: Untyped;
  readonly Transaction: Untyped;
  readonly Session: new (dialect: unknown, kind: "async") => object;
  readonly optionNames: readonly string[];
  configure(options: Untyped): Omit<Settings, "logger">;
  /** @param args the arguments of the session's `prepareQuery` */
  prepare(execute: Executor, settings: Settings, args: Untyped[]): Prepared;
  /** Maps the result of one query in a batch. */
  fromBatch(query: Untyped, resultAs: (shape: ResultShape) => unknown): unknown;
}

export function loggerOf({ logger = false }: Pick<orm.DrizzleConfig, "logger">): orm.Logger {
  if (logger === false) return new orm.NoopLogger();
  const given = logger === true ? new orm.DefaultLogger() : logger;
  // A logger may execute queries of its own while a query is being watched.
  return { logQuery: (sql, params) => withSource(null, () => given.logQuery(sql, params)) };
}

export function queryError(sql: string, params: unknown[] | undefined, cause: unknown): Error {
  return withCode(new api.DrizzleQueryError(sql, params, cause));
}

/** Gives a query's error the same `code` as it has with better-sqlite3. */
function withCode(error: Untyped): Error {
  if (error instanceof api.DrizzleQueryError) error.code = error.cause?.code;
  return error;
}

function throwWithCode(error: unknown): never {
  throw withCode(error);
}

function driverOf0(): DriverInterface {
  class Query extends api.RemotePreparedQuery {
    /** Every execution passes through this method. */
    queryWithCache(...args: unknown[]): Promise<unknown> {
      return super.queryWithCache(...args).catch(throwWithCode);
    }
  }
  // The original is `Number`. Results within 2^53 stay the same, also for other drivers.
  api.SQLiteNumericNumber.prototype.mapFromDriverValue = exactNumber;
  /** Analyzing a schema would be most of the cost of an instance. */
  const analyzed = new WeakMap<object, unknown>();
  const relationsOf = (fullSchema: object) => {
    if (!analyzed.has(fullSchema)) {
      const found = api.extractTablesRelationalConfig(fullSchema, api.createTableRelationsHelpers);
      analyzed.set(fullSchema, {
        fullSchema,
        schema: found.tables,
        tableNamesMap: found.tableNamesMap,
      });
    }
    return analyzed.get(fullSchema);
  };
  return {
    Database: api.BaseSQLiteDatabase,
    Transaction: api.SQLiteTransaction,
    Session: api.SQLiteSession,
    optionNames: ["schema", "logger", "casing"],
    configure: ({ schema, casing }) => ({
      dialect: new api.SQLiteAsyncDialect({ casing }),
      schema: schema && relationsOf(schema),
      paramsInErrors: true,
    }),
    prepare(execute, { logger }, [query, fields, preferred, isArrayMode, mapper]) {
      const isMapped = fields !== undefined || mapper !== undefined;
      const send = async (sql: string, params: unknown[], method: ResultShape["method"]) => {
        const result = await execute(sql, params, { method, raw: isMapped || method === "values" });
        return method === "run" ? result : { rows: result };
      };
      const noCache = [undefined, undefined, undefined];
      const map = mapper && withExactRelations(mapper);
      const args = [send, query, logger, ...noCache, fields, preferred, isArrayMode, map];
      return Reflect.construct(Query, args);
    },
    fromBatch(query, resultAs) {
      const { method } = query.getQuery();
      const isMapped = query instanceof Query && method !== "run";
      const result = resultAs({ method, raw: isMapped || method === "values" });
      return isMapped ? query["mapResult"]({ rows: result }, true) : result;
    },
  };
}

function driverOf1(): DriverInterface {
  class Query extends api.SQLiteAsyncPreparedQuery {}
  for (const name of ["run", "all", "get", "values"]) {
    const inherited = Query.prototype[name];
    Query.prototype[name] = function (placeholders: unknown) {
      return inherited.call(this, placeholders).catch(throwWithCode);
    };
  }
  // Apart from blobs, a value arrives as it does in the JSON of a relational query.
  const blobs: Untyped = { "blob:json": api.jsonFromBlob, "blob:bigint": api.bigintFromBlob };
  const exact = {
    integer: { normalizeInJson: exactNumber },
    "numeric:number": { normalizeInJson: exactNumber },
  };
  const codecs = Object.fromEntries(
    Object.entries<Untyped>({ ...api.genericSQLiteCodecs, ...exact }).map(([type, codec]) => {
      const normalize = type.startsWith("blob") ? blobs[type] : codec.normalizeInJson;
      return [type, { ...codec, normalize }];
    }),
  );
  const shapeOf = (method: ResultShape["method"], mode: string) => ({
    method,
    raw: mode === "arrays",
  });
  return {
    Database: api.SQLiteAsyncDatabase,
    Transaction: api.SQLiteAsyncTransaction,
    Session: api.SQLiteAsyncSession,
    optionNames: ["relations", "logger", "jit", "paramsInErrors"],
    configure({ relations = {}, jit, paramsInErrors = false }) {
      const dialect = new api.SQLiteDialect({ codecs, useJitMappers: api.jitCompatCheck(jit) });
      const { mapperGenerators: generators } = dialect;
      generators.relationalRows = withExactMappers(generators.relationalRows);
      return { dialect, schema: relations, paramsInErrors };
    },
    prepare(execute, { logger, paramsInErrors }, [query, mode, , preferred, mapper]) {
      const send = (method: ResultShape["method"]) => (params: unknown[]) =>
        execute(query.sql, params, shapeOf(method, mode));
      const executors = { run: send("run"), all: send("all"), get: send("get") };
      const args = ["async", preferred, executors, query, mapper, mode, logger, paramsInErrors];
      return Reflect.construct(Query, args);
    },
    fromBatch({ executeMethod: method, mode, mapper }, resultAs) {
      const result = resultAs(shapeOf(method, mode));
      if (mapper === undefined || result === undefined || method === "run") return result;
      return method === "get" ? mapper([result])[0] : mapper(result);
    },
  };
}

export const version = "defineRelations" in api ? driverOf1() : driverOf0();
