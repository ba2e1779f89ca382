/** Tests that session reads see an adapter's earlier writes, whichever of its clients made them. */

import { createRequire } from "node:module";
import { join } from "node:path";
import { promisify } from "node:util";
import knex from "knex";
import { afterAll, beforeAll, expect, it } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { FileRoutes } from "../../../src/toolkit/register/files.ts";
import { redirectBetterSqlite3 } from "../../../src/toolkit/register/knex.ts";

/** Opens a connection, runs a query on it, and closes it. */
type Send = (text: string) => Promise<unknown>;

let cluster: TestCluster;
/** Names only a follower that lags behind, so a new client reads there. */
let url: string;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 3, args: ["--election-ms", "5000"] });
  await cluster.connect().exec("CREATE TABLE counter (n); INSERT INTO counter VALUES (0)");
  await cluster.caughtUp();
  const follower = cluster.node(((await cluster.leader()).id % 3) + 1);
  await cluster.slow({ to: follower.id, delayMs: 300 });
  url = `balsa://${follower.endpoint}?consistency=session`;
});
afterAll(() => cluster.stop());

const ADAPTERS: { readonly [name: string]: () => Send } = {
  "balsa/sqlite3": () => {
    sqlite3.useCluster("counter.db", url);
    return async (text) => {
      const db = new sqlite3.Database("counter.db");
      const rows = new Promise((resolve, reject) =>
        db.all(text, (error: unknown, found: object[]) => (error ? reject(error) : resolve(found))),
      );
      return rows.finally(promisify(db.close.bind(db)));
    };
  },
  TypeORM: () => {
    const source = new BalsaDataSource({ url });
    return async (text) => (await source.initialize()).query(text).finally(() => source.destroy());
  },
  Prisma: () => {
    const factory = new PrismaBalsa(url);
    return async (sql) => {
      const adapter = await factory.connect();
      const result = adapter.queryRaw({ sql, args: [], argTypes: [] });
      return (await result.finally(() => adapter.dispose())).rows;
    };
  },
  "Knex with the preload": () => {
    class Dialect extends createRequire(import.meta.url)("knex/lib/dialects/better-sqlite3") {}
    const filename = join(cluster.dir, "counter.db");
    const routes = new FileRoutes({ BALSA_URL: url, BALSA_FILES: `${filename}=main` });
    const redirect = () => ({ ...routes.redirect(filename), prepare: async () => {} });
    redirectBetterSqlite3(Dialect.prototype as never, { redirect } as never);
    return (text) => {
      const k = knex({
        client: Dialect as never,
        connection: { filename },
        useNullAsDefault: true,
      });
      return k.raw(text).finally(() => k.destroy());
    };
  },
};

it.each(Object.entries(ADAPTERS))(
  "in %s, a session read sees the write of a connection that has closed",
  async (_, open) => {
    const send = open();
    const written = await send("UPDATE counter SET n = n + 1 RETURNING n");
    expect(written).toHaveLength(1);
    expect(await send("SELECT n FROM counter")).toEqual(written);
  },
);
