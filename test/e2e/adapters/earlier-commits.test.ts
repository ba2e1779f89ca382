/**
 * Tests that a read on another connection sees all earlier commits while a transaction holds the
 * write lock, although transactions can start before those commits have been replicated.
 */

import { createRequire } from "node:module";
import { join } from "node:path";
import { createClient } from "@libsql/client";
import Sqlite from "better-sqlite3";
import { sql as drizzleSql } from "drizzle-orm";
import knex from "knex";
import { Kysely, sql } from "kysely";
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from "vitest";
import { connector } from "../../../src/client/database/database.ts";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { redirectBetterSqlite3 } from "../../../src/toolkit/register/knex.ts";

type Send = (text: string) => Promise<unknown>;
type Body = (send: Send) => Promise<unknown>;
/** Runs the body in a transaction, on a connection of its own. */
type Transact = (body: Body) => Promise<unknown>;

const CALLERS = 3;
const DEPOSITS = 8;
const SCHEMA = `CREATE TABLE account (balance); INSERT INTO account VALUES (0);
  CREATE TABLE receipt (amount)`;
/** Only a short statement that the writer has seen before runs ahead of earlier commits. */
const TAKE_LOCK = "INSERT INTO receipt VALUES (1)";
const READ = "SELECT balance FROM account";

let cluster: TestCluster;
let admin: Database;
let other: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 3, args: ["--election-ms", "2000"] });
  admin = cluster.connect();
  await admin.exec(SCHEMA);
  await admin.prepare(TAKE_LOCK).run();
  other = cluster.connect();
  new Sqlite(join(cluster.dir, "bank.db")).exec(`PRAGMA journal_mode = WAL; ${SCHEMA}`).close();
  sqlite3.useCluster("bank.db", { endpoints: cluster.endpoints, consistency: "session" });
  sqlite3.useCluster("rows.db", { endpoints: cluster.endpoints, locking: "rows" });
});
afterAll(() => cluster.stop());

/** Makes concurrent deposits that read the balance outside their transactions. */
async function lostDeposits(
  transact: Transact,
  read: () => Promise<unknown>,
  total = readOn(admin),
): Promise<number> {
  const before = Number(await total());
  const body: Body = async (send) =>
    send(`UPDATE account SET balance = ${Number(await read()) + 1}`);
  const caller = async () => {
    for (let count = 0; count < DEPOSITS; count += 1) await transact(body);
  };
  await Promise.all(Array.from({ length: CALLERS }, caller));
  return before + CALLERS * DEPOSITS - Number(await total());
}

function readOn(db: Database): () => Promise<unknown> {
  return () => db.prepare(READ).pluck().get();
}

/** Takes the lock with a write, as a deferred transaction does. */
function afterWrite(transact: Transact): Transact {
  return (body) => transact((send) => send(TAKE_LOCK).then(() => body(send)));
}

function openSqlite3(name = "bank.db"): Send {
  const db = new sqlite3.Database(name);
  onTestFinished(() => new Promise<void>((resolve) => db.close(() => resolve())));
  return (text) =>
    new Promise((resolve, reject) => {
      db.all(text, (error: unknown, rows: object[]) =>
        error ? reject(error) : resolve(Object.values(rows[0] ?? {})[0]),
      );
    });
}

/** Opens a plain SQLite file. A busy timeout would block the lock's holder too, so this retries. */
function openFile(): Send {
  const db = new Sqlite(join(cluster.dir, "bank.db"), { timeout: 0 });
  onTestFinished(() => void db.close());
  return async (text) => {
    for (let attempt = 0; ; attempt += 1) {
      await null;
      try {
        return text === READ ? db.prepare(text).pluck().get() : db.exec(text);
      } catch (error) {
        if ((error as { code?: string }).code !== "SQLITE_BUSY" || attempt > 10_000) throw error;
      }
    }
  };
}

function begunWith(begin: string, open: () => Send): Transact {
  return async (body) => {
    const send = open();
    // A transaction without foreign keys waits for earlier commits anyway.
    await send("PRAGMA foreign_keys = ON");
    await send(begin);
    await body(send);
    await send("COMMIT");
  };
}

/** Opens a client once for each test. */
function perTest<T>(open: () => T): () => T {
  let opened: T | null = null;
  return () => {
    onTestFinished(() => {
      opened = null;
    });
    opened ??= open();
    return opened;
  };
}

const openTypeorm = perTest(async () => {
  const source = await new BalsaDataSource({ endpoints: cluster.endpoints }).initialize();
  onTestFinished(() => source.destroy());
  return source;
});

const openPrisma = perTest(async () => {
  const adapter = await new PrismaBalsa({ endpoints: cluster.endpoints }).connect();
  onTestFinished(() => adapter.dispose());
  return adapter;
});

const openClient = perTest(() => cluster.connect());

const openKnex = perTest(() => {
  const k = knex({ client: knexClient(cluster.connect()) });
  onTestFinished(() => k.destroy());
  return k;
});

const openPreloaded = perTest(() => {
  class Dialect extends createRequire(import.meta.url)("knex/lib/dialects/better-sqlite3") {}
  const connect = connector({ endpoints: cluster.endpoints });
  const redirect = () => ({ connect, prepare: async () => {} });
  redirectBetterSqlite3(Dialect.prototype as never, { redirect } as never);
  const connection = { filename: "bank.db" };
  const k = knex({ client: Dialect as never, connection, useNullAsDefault: true });
  onTestFinished(() => k.destroy());
  return k;
});

const openKysely = perTest(() => {
  const db = new Kysely({ dialect: new BalsaDialect({ database: cluster.connect() }) });
  onTestFinished(() => db.destroy());
  return db;
});

function onLibsql(mode: "write" | "deferred"): Transact {
  return async (body) => {
    const client = createClient({ url: `http://${cluster.endpoints[0]}` });
    onTestFinished(() => client.close());
    const tx = await client.transaction(mode);
    await body((text) => tx.execute(text));
    await tx.commit();
  };
}

const WAYS: { readonly [name: string]: Transact } = {
  "db.transaction": afterWrite((body) =>
    openClient().transaction((tx) => body((text) => tx.prepare(text).run())),
  ),
  "balsa/sqlite3": afterWrite(begunWith("BEGIN", openSqlite3)),
  "Knex with a callback": afterWrite((body) =>
    openKnex().transaction((trx) => body(async (text) => trx.raw(text))),
  ),
  "Knex without a callback": afterWrite(async (body) => {
    const trx = await openKnex().transaction();
    await body(async (text) => trx.raw(text));
    await trx.commit();
  }),
  "Kysely with a callback": afterWrite((body) =>
    openKysely()
      .transaction()
      .execute((trx) => body((text) => sql.raw(text).execute(trx))),
  ),
  "Kysely without a callback": afterWrite(async (body) => {
    const trx = await openKysely().startTransaction().execute();
    await body((text) => sql.raw(text).execute(trx));
    await trx.commit().execute();
  }),
  Drizzle: afterWrite((body) =>
    drizzle(openClient()).transaction((tx) => body(async (text) => tx.run(drizzleSql.raw(text)))),
  ),
  "Drizzle with the behavior immediate": (body) =>
    drizzle(openClient()).transaction((tx) => body(async (text) => tx.run(drizzleSql.raw(text))), {
      behavior: "immediate",
    }),
  TypeORM: afterWrite(async (body) => {
    const source = await openTypeorm();
    await source.transaction((tx) => body((text) => tx.query(text)));
  }),
  Prisma: afterWrite(async (body) => {
    const adapter = await openPrisma();
    // The adapter recognizes an interactive transaction by the names of Prisma's functions.
    const start = async () => {
      await null;
      return await adapter.startTransaction();
    };
    const engine = { transaction: async () => await start() };
    async function _transactionWithCallback() {
      const tx = await engine.transaction();
      await body((text) => tx.executeRaw({ sql: text, args: [], argTypes: [] }));
      await tx.commit();
    }
    await _transactionWithCallback();
  }),
  "Knex with the preload": afterWrite((body) =>
    openPreloaded().transaction((trx) => body(async (text) => trx.raw(text))),
  ),
  "a deferred libSQL transaction": afterWrite(onLibsql("deferred")),
  "a libSQL write transaction": afterWrite(onLibsql("write")),
};

it.each(Object.entries(WAYS))(
  "a second client sees all earlier commits while %s holds the lock",
  async (_, transact) => expect(await lostDeposits(transact, readOn(other))).toBe(0),
);

it("the outer client's session reads see all earlier commits inside db.transaction", async () => {
  const db = cluster.connect({ consistency: "session" });
  const transact: Transact = (body) =>
    db.transaction((tx) => body((text) => tx.prepare(text).run()));
  expect(await lostDeposits(transact, readOn(db))).toBe(0);
});

describe.each([
  ["a SQLite file", openFile, () => openFile()(READ)],
  ["session reads of balsa/sqlite3", openSqlite3, () => readOn(admin)()],
])("with %s", (_, open, total) => {
  it.each([
    ["BEGIN IMMEDIATE", begunWith("BEGIN IMMEDIATE", open)],
    ["a transaction's first write", afterWrite(begunWith("BEGIN", open))],
  ])("a second connection sees all earlier commits after %s", async (_, transact) => {
    const shared = open();
    expect(await lostDeposits(transact, () => shared(READ), total)).toBe(0);
  });
});

it.each([
  ["after BEGIN IMMEDIATE", "bank.db", ["BEGIN IMMEDIATE", TAKE_LOCK]],
  ["after BEGIN", "bank.db", ["BEGIN", TAKE_LOCK]],
  ["with row locks", "rows.db", ["BEGIN", READ]],
])(
  "in balsa/sqlite3, a write that holds up a read of the transaction %s fails with SQLITE_BUSY",
  async (_, name, first) => {
    const [send, shared] = [openSqlite3(name), openSqlite3(name)];
    const before = Number(await shared(READ));
    for (const text of first) await send(text);
    const write = shared("UPDATE account SET balance = -1").catch(({ code }) => code);
    await send(`UPDATE account SET balance = ${Number(await shared(READ)) + 1}`);
    // A write that holds up nothing waits for the commit.
    await Promise.all([shared("UPDATE account SET balance = balance + 1"), send("COMMIT")]);
    expect([await write, await shared(READ)]).toEqual(["SQLITE_BUSY", before + 2]);
  },
);

it("in balsa/sqlite3, writes and reads continue after the node ends a forgotten transaction", async () => {
  const [forgotten, shared] = [openSqlite3(), openSqlite3()];
  for (const text of ["BEGIN", TAKE_LOCK]) await forgotten(text);
  await Promise.all([shared(TAKE_LOCK), shared(TAKE_LOCK)]);
  await expect(Promise.all([shared(TAKE_LOCK), shared(READ)])).resolves.toHaveLength(2);
});
