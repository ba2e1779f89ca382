/** Wraps every adapter and the driver it replaces in a common interface, using default settings. */

import { createRequire } from "node:module";
import { join } from "node:path";
import { createClient, type InValue } from "@libsql/client";
import Sqlite from "better-sqlite3";
import { sql as drizzleSql, type SQL } from "drizzle-orm";
import { drizzle as drizzleOnFile } from "drizzle-orm/better-sqlite3";
import knex, { type Knex } from "knex";
import { CompiledQuery, type Dialect, Kysely, SqliteDialect } from "kysely";
import { DataSource } from "typeorm";
import { connect } from "../../../src/client/index.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import {
  PrismaBalsa,
  type PrismaBalsaOptions,
} from "../../../src/toolkit/adapters/prisma/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { cachedPackages } from "../../support/programs/npm-packages.ts";

type Send = (sql: string, args?: readonly unknown[]) => Promise<unknown>;

/** The common interface. Each method returns the driver's own result. */
export interface Driver {
  readonly all: Send;
  readonly run: Send;
  /**
   * Executes the statements using the driver's own transaction API. The first error rolls it back.
   */
  transaction(statements: readonly string[]): Promise<unknown>;
  close(): unknown;
}

export interface Pair {
  readonly name: string;
  /**
   * Parameters that the client library converts before they reach Balsa, or that only Balsa
   * accepts.
   */
  readonly unsendable?: readonly unknown[];
  original(file: string): Driver | Promise<Driver>;
  balsa(endpoints: readonly string[], database?: string): Driver | Promise<Driver>;
}

/**
 * Installs the original drivers that this project does not depend on, and returns a `require` for
 * them.
 */
export async function originals(): Promise<NodeJS.Require> {
  const names = ["@prisma/adapter-better-sqlite3@7.10.1", "objection@4.4.3", "sqlite3@6.0.1"];
  return createRequire(join(await cachedPackages("drivers", names), "index.js"));
}

async function inOrder(statements: readonly string[], send: (sql: string) => unknown) {
  for (const sql of statements) await send(sql);
}

function onKnex(config: Knex.Config): Driver {
  const k = knex({ useNullAsDefault: true, ...config });
  const send: Send = async (sql, args = []) => k.raw(sql, args as Knex.RawBinding[]);
  return {
    all: send,
    run: send,
    transaction: (statements) => k.transaction((trx) => inOrder(statements, (sql) => trx.raw(sql))),
    close: () => k.destroy(),
  };
}

function onKysely(dialect: Dialect): Driver {
  const db = new Kysely({ dialect });
  const send: Send = (sql, args = []) => db.executeQuery(CompiledQuery.raw(sql, [...args]));
  return {
    all: send,
    run: send,
    transaction: (statements) =>
      db
        .transaction()
        .execute((trx) => inOrder(statements, (sql) => trx.executeQuery(CompiledQuery.raw(sql)))),
    close: () => db.destroy(),
  };
}

function toDrizzle(sql: string, args: readonly unknown[] = []): SQL {
  const parts = sql.split("?").flatMap((text, at) => {
    return at === 0
      ? [drizzleSql.raw(text)]
      : [drizzleSql.param(args[at - 1]), drizzleSql.raw(text)];
  });
  return drizzleSql.join(parts);
}

/** Drizzle wraps errors differently for each method and kind of driver. */
function onDrizzle(
  orm: { all(query: SQL): unknown; run(query: SQL): unknown },
  transaction: (queries: SQL[]) => unknown,
  close: () => unknown,
): Driver {
  const unwrapped = async (call: () => unknown) => {
    try {
      return await call();
    } catch (error) {
      throw (error as Error).cause ?? error;
    }
  };
  return {
    all: (sql, args) => unwrapped(() => orm.all(toDrizzle(sql, args))),
    run: async (sql, args) => {
      // Balsa's results also contain the log index.
      const { index: _, ...result } = (await unwrapped(() => orm.run(toDrizzle(sql, args)))) as {
        index?: number;
      };
      return result;
    },
    transaction: (statements) =>
      unwrapped(() => transaction(statements.map((sql) => toDrizzle(sql)))),
    close,
  };
}

/** Calls the adapter as Prisma's client does. */
async function onPrisma(factory: PrismaBalsa): Promise<Driver> {
  const adapter = await factory.connect();
  const query = (sql: string, args: readonly unknown[] = []) => {
    return { sql, args, argTypes: args.map(() => ({ scalarType: "unknown" })) };
  };
  return {
    all: async (sql, args) => adapter.queryRaw(query(sql, args)),
    run: async (sql, args) => adapter.executeRaw(query(sql, args)),
    async transaction(statements) {
      const tx = await adapter.startTransaction();
      const end = async (how: "commit" | "rollback") => {
        if (!tx.options.usePhantomQuery) await tx.executeRaw(query(how));
        await tx[how]();
      };
      try {
        await inOrder(statements, (sql) => tx.executeRaw(query(sql)));
      } catch (error) {
        await end("rollback");
        throw error;
      }
      await end("commit");
    },
    close: () => adapter.dispose(),
  };
}

function prismaPair(name: string, options: PrismaBalsaOptions): Pair {
  return {
    name,
    async original(url) {
      const { PrismaBetterSqlite3 } = (await originals())("@prisma/adapter-better-sqlite3");
      return onPrisma(new PrismaBetterSqlite3({ url }, options));
    },
    balsa: (endpoints, database) => onPrisma(new PrismaBalsa({ endpoints, database }, options)),
  };
}

function onSqlite3({ Database }: typeof sqlite3, file: string): Driver {
  const db = new Database(file);
  const sender = (method: "all" | "run"): Send => {
    return (sql, args = []) =>
      new Promise((resolve, reject) => {
        db[method](
          sql,
          args,
          function (this: { lastID: number; changes: number }, error: unknown, rows?: unknown) {
            if (error) reject(error);
            else resolve(rows ?? { lastID: this.lastID, changes: this.changes });
          },
        );
      });
  };
  const run = sender("run");
  return {
    all: sender("all"),
    run,
    transaction: (statements) =>
      inOrder(["BEGIN", ...statements, "COMMIT"], run).catch(async (error: unknown) => {
        await run("ROLLBACK");
        throw error;
      }),
    close: () => new Promise((resolve) => db.close(resolve)),
  };
}

async function onTypeorm(dataSource: DataSource): Promise<Driver> {
  await dataSource.initialize();
  const send: Send = (sql, args = []) => dataSource.createQueryRunner().query(sql, [...args], true);
  return {
    all: send,
    run: send,
    transaction: (statements) =>
      dataSource.transaction((manager) => inOrder(statements, (sql) => manager.query(sql))),
    close: () => dataSource.destroy(),
  };
}

function onLibsql(url: string): Driver {
  const client = createClient({ url });
  const execute = (sql: string, args: readonly unknown[] = []) =>
    client.execute(sql, args as InValue[]);
  return {
    async all(sql, args) {
      const { columns, columnTypes, rows } = await execute(sql, args);
      return { columns, columnTypes, rows: rows.map((row) => Array.from(row)) };
    },
    async run(sql, args) {
      const { rowsAffected, lastInsertRowid } = await execute(sql, args);
      // Over HTTP the client opens a new connection for each statement, so earlier inserts are
      // unknown to it.
      return sql.startsWith("INSERT") && rowsAffected > 0
        ? { rowsAffected, lastInsertRowid }
        : { rowsAffected };
    },
    transaction: async (statements) => void (await client.batch([...statements], "write")),
    close: () => client.close(),
  };
}

export const PAIRS: readonly Pair[] = [
  {
    name: "balsa/knex",
    original: (filename) => onKnex({ client: "better-sqlite3", connection: { filename } }),
    balsa: (endpoints, database) =>
      onKnex({ client: knexClient(connect({ endpoints, database })) }),
  },
  {
    name: "balsa/kysely",
    unsendable: [true, false],
    original: (file) => onKysely(new SqliteDialect({ database: new Sqlite(file) })),
    balsa: (endpoints, database) =>
      onKysely(new BalsaDialect({ database: connect({ endpoints, database }) })),
  },
  {
    name: "balsa/drizzle",
    unsendable: [true, false],
    original(file) {
      const orm = drizzleOnFile(file);
      const transaction = (queries: SQL[]) =>
        orm.transaction((tx) => {
          for (const query of queries) tx.run(query);
        });
      return onDrizzle(orm, transaction, () => orm.$client.close());
    },
    balsa(endpoints, database) {
      const orm = drizzle(connect({ endpoints, database }));
      const transaction = (queries: SQL[]) =>
        orm.transaction(async (tx) => {
          for (const query of queries) await tx.run(query);
        });
      return onDrizzle(orm, transaction, () => orm.$client.close());
    },
  },
  prismaPair("balsa/prisma", {}),
  prismaPair("balsa/prisma with unixepoch-ms", { timestampFormat: "unixepoch-ms" }),
  {
    name: "balsa/sqlite3",
    // The package binds a bigint as NULL.
    unsendable: [7n, 2n ** 62n + 1n],
    original: async (file) => onSqlite3((await originals())("sqlite3"), file),
    balsa(endpoints, database) {
      sqlite3.useCluster("app.db", { endpoints, database });
      return onSqlite3(sqlite3, "app.db");
    },
  },
  {
    name: "balsa/typeorm",
    original: (database) => onTypeorm(new DataSource({ type: "better-sqlite3", database })),
    balsa: (endpoints, database) => onTypeorm(new BalsaDataSource({ endpoints, database })),
  },
  {
    name: "libSQL's client",
    // The client sends -0 as 0 and booleans as INTEGER to any server, but binds them as REAL on a
    // local file.
    unsendable: [-0, true, false],
    original: (file) => onLibsql(`file:${file}`),
    balsa: ([endpoint], database) =>
      onLibsql(`http://${endpoint}${database ? `/db/${database}/` : ""}`),
  },
];

/** Installs versions that no adapter supports, and returns their `node_modules`. */
export async function oldOrms(): Promise<string> {
  const names = ["drizzle-orm@0.44.7", "knex@0.21.21", "kysely@0.27.6", "typeorm@0.3.28"];
  return join(await cachedPackages("old-orms", names), "node_modules");
}
