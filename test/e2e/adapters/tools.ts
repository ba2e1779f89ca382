/** Gives the client and every adapter one interface for transactions. Call them inside a test. */

import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { promisify } from "node:util";
import { createClient } from "@libsql/client/http";
import { sql as drizzleSql } from "drizzle-orm";
import knex, { type Knex } from "knex";
import { Kysely, sql as kyselySql } from "kysely";
import { onTestFinished } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { clusterFetch } from "../../../src/libsql/index.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { cachedPackages } from "../../support/programs/npm-packages.ts";

export type Send = (sql: string) => Promise<unknown>;

export interface Tool {
  transaction(run: (send: Send) => Promise<unknown>): Promise<unknown>;
  /** Executes a statement outside any transaction. */
  readonly send: Send;
}

/** Builds a transaction from its parts, and rolls back after any error. */
async function transact(run: () => Promise<unknown>, end: (isCommit: boolean) => Promise<unknown>) {
  try {
    await run();
    await end(true);
  } catch (error) {
    await end(false);
    throw error;
  }
}

function onKnex(k: Knex): Tool {
  onTestFinished(() => k.destroy());
  return {
    transaction: (run) => k.transaction((trx) => run(async (sql) => trx.raw(sql))),
    send: async (sql) => k.raw(sql),
  };
}

let files = 0;

export function fileOf(url: string): string {
  const filename = `app-${++files}.db`;
  sqlite3.useCluster(filename, url);
  return filename;
}

export const TOOLS: Record<string, (url: string) => Tool | Promise<Tool>> = {
  "db.transaction"(url) {
    const client = connect(url);
    onTestFinished(() => client.close());
    return {
      transaction: (run) => client.transaction((tx) => run((sql) => tx.prepare(sql).query())),
      send: (sql) => client.prepare(sql).query(),
    };
  },
  Drizzle(url) {
    const orm = drizzle(connect(url));
    onTestFinished(() => orm.$client.close());
    return {
      transaction: (run) =>
        orm.transaction((tx) => run(async (sql) => tx.run(drizzleSql.raw(sql)))),
      send: async (sql) => orm[sql.startsWith("SELECT") ? "all" : "run"](drizzleSql.raw(sql)),
    };
  },
  Knex: (url) => onKnex(knex({ client: knexClient(url) })),
  Kysely(url) {
    const k = new Kysely({ dialect: new BalsaDialect({ database: url }) });
    onTestFinished(() => k.destroy());
    return {
      transaction: (run) =>
        k.transaction().execute((trx) => run((sql) => kyselySql.raw(sql).execute(trx))),
      send: (sql) => kyselySql.raw(sql).execute(k),
    };
  },
  async Prisma(url) {
    const adapter = await new PrismaBalsa(url).connect();
    onTestFinished(() => adapter.dispose());
    const query = (sql: string) => ({ sql, args: [], argTypes: [] });
    return {
      async transaction(run) {
        const tx = await adapter.startTransaction();
        const end = (isCommit: boolean) => (isCommit ? tx.commit() : tx.rollback());
        await transact(() => run((sql) => tx.queryRaw(query(sql))), end);
      },
      send: (sql) => adapter.queryRaw(query(sql)),
    };
  },
  async TypeORM(url) {
    const source = await new BalsaDataSource(url).initialize();
    onTestFinished(() => source.destroy());
    return {
      transaction: (run) => source.transaction((manager) => run((sql) => manager.query(sql))),
      send: (sql) => source.query(sql),
    };
  },
  sqlite3(url) {
    const filename = fileOf(url);
    const open = () => {
      const file = new sqlite3.Database(filename);
      const send: Send = (sql) =>
        new Promise((resolve, reject) =>
          file.all(sql, (error, rows) => (error ? reject(error) : resolve(rows))),
        );
      return { send, close: () => new Promise((resolve) => file.close(resolve)) };
    };
    const outer = open();
    onTestFinished(async () => void (await outer.close()));
    return {
      async transaction(run) {
        const { send, close } = open();
        const end = (isCommit: boolean) => send(isCommit ? "COMMIT" : "ROLLBACK");
        await transact(() => send("BEGIN").then(() => run(send)), end).finally(close);
      },
      send: outer.send,
    };
  },
  libSQL(url) {
    const fetch = clusterFetch(url);
    const client = createClient({ url: "http://balsa", fetch, intMode: "bigint" });
    onTestFinished(() => fetch.close());
    return {
      async transaction(run) {
        const tx = await client.transaction("write");
        const end = (isCommit: boolean) => (isCommit ? tx.commit() : tx.rollback());
        await transact(() => run((sql) => tx.execute(sql)), end);
      },
      send: (sql) => client.execute(sql),
    };
  },
};

const PRISMA_SCHEMA = `
generator client {
  provider = "prisma-client-js"
  output   = "./generated"
}
datasource db {
  provider = "sqlite"
}
model Coupon {
  id      Int       @id
  expires DateTime?
  issued  DateTime  @default(now())
  price   Decimal?
  visits  Visit[]
}
model Visit {
  id       Int      @id
  at       DateTime @unique
  expires  String?
  couponId Int?
  coupon   Coupon?  @relation(fields: [couponId], references: [id])

  @@unique([couponId, at])
}`;

/** Installs Sequelize and a generated Prisma client, and returns a `require` for them. */
export async function installOrms(): Promise<NodeJS.Require> {
  const names = ["@prisma/client@7.10.1", "prisma@7.10.1", "sequelize@6.37.8"];
  const dir = await cachedPackages("orms", names, {
    async afterInstall(cwd) {
      writeFileSync(join(cwd, "schema.prisma"), PRISMA_SCHEMA);
      // Setting any path for the schema engine stops `generate` from downloading it.
      const env = {
        ...process.env,
        PRISMA_SCHEMA_ENGINE_BINARY: process.execPath,
        CHECKPOINT_DISABLE: "1",
      };
      const args = ["node_modules/prisma/build/index.js", "generate"];
      await promisify(execFile)(process.execPath, args, { cwd, env });
    },
  });
  return createRequire(join(dir, "index.js"));
}

export async function prismaClient(url: string) {
  const { PrismaClient } = (await installOrms())("./generated");
  const prisma = new PrismaClient({ adapter: new PrismaBalsa(url) });
  onTestFinished(() => prisma.$disconnect());
  return prisma;
}

export async function sequelizeOn(url: string) {
  const { Sequelize } = (await installOrms())("sequelize");
  const options = {
    dialect: "sqlite",
    dialectModule: sqlite3,
    storage: fileOf(url),
    logging: false,
  };
  const sequelize = new Sequelize(options);
  onTestFinished(() => sequelize.close());
  return sequelize;
}

export function knexOnSqlite3(url: string): Knex {
  const Dialect = createRequire(import.meta.url)("knex/lib/dialects/sqlite3");
  class OnCluster extends Dialect {
    _driver() {
      return sqlite3;
    }
  }
  const [client, connection] = [
    OnCluster as unknown as typeof Knex.Client,
    { filename: fileOf(url) },
  ];
  return knex({ client, connection, useNullAsDefault: true });
}

function onManualKnex(k: Knex): Tool {
  return {
    ...onKnex(k),
    async transaction(run) {
      const trx = await k.transaction();
      await transact(
        () => run(async (sql) => trx.raw(sql)),
        (isCommit) => (isCommit ? trx.commit() : trx.rollback()),
      );
    },
  };
}

/** Transactions that the application begins and ends itself. */
export const MANUAL: typeof TOOLS = {
  "Knex without a callback": (url) => onManualKnex(knex({ client: knexClient(url) })),
  "Knex on sqlite3 without a callback": (url) => onManualKnex(knexOnSqlite3(url)),
  "Kysely without a callback"(url) {
    const k = new Kysely({ dialect: new BalsaDialect({ database: url }) });
    onTestFinished(() => k.destroy());
    return {
      async transaction(run) {
        const trx = await k.startTransaction().execute();
        await transact(
          () => run((sql) => kyselySql.raw(sql).execute(trx)),
          (isCommit) => (isCommit ? trx.commit() : trx.rollback()).execute(),
        );
      },
      send: (sql) => kyselySql.raw(sql).execute(k),
    };
  },
  async "Sequelize without a callback"(url) {
    const sequelize = await sequelizeOn(url);
    return {
      async transaction(run) {
        const transaction = await sequelize.transaction();
        await transact(
          () => run((sql) => sequelize.query(sql, { transaction })),
          // Sequelize refuses a rollback after a failed commit.
          (isCommit) =>
            isCommit ? transaction.commit() : transaction.finished || transaction.rollback(),
        );
      },
      send: (sql) => sequelize.query(sql),
    };
  },
  async "TypeORM without a callback"(url) {
    const source = await new BalsaDataSource(url).initialize();
    onTestFinished(() => source.destroy());
    return {
      async transaction(run) {
        const runner = source.createQueryRunner();
        await runner.startTransaction();
        const end = (isCommit: boolean) =>
          isCommit ? runner.commitTransaction() : runner.rollbackTransaction();
        await transact(() => run((sql) => runner.query(sql)), end).finally(() => runner.release());
      },
      send: (sql) => source.query(sql),
    };
  },
};

/** The tools that run on an adapter, and decide on their own when to commit. */
export const ORMS: typeof TOOLS = {
  async "Prisma's client"(url) {
    const prisma = await prismaClient(url);
    return {
      transaction: (run) =>
        prisma.$transaction((tx: typeof prisma) => run(async (sql) => tx.$queryRawUnsafe(sql)), {
          timeout: 60_000,
        }),
      send: async (sql) => prisma.$queryRawUnsafe(sql),
    };
  },
  async Sequelize(url) {
    const sequelize = await sequelizeOn(url);
    return {
      transaction: (run) =>
        sequelize.transaction((transaction: object) =>
          run((sql) => sequelize.query(sql, { transaction })),
        ),
      send: (sql) => sequelize.query(sql),
    };
  },
  "Knex on sqlite3": (url) => onKnex(knexOnSqlite3(url)),
};
