/**
 * Tests that `?locking=rows` runs each ORM's transactions without aborts, and how those
 * transactions wait, deadlock and survive a failover.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { eq } from "drizzle-orm";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import knex from "knex";
import { type Generated, Kysely } from "kysely";
import { EntitySchema } from "typeorm";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { connect, type Database, type Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { drizzle } from "../../../src/toolkit/adapters/drizzle/index.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { PrismaBalsa } from "../../../src/toolkit/adapters/prisma/index.ts";
import { BalsaDataSource } from "../../../src/toolkit/adapters/typeorm/index.ts";
import { endFallback, untilBlocked } from "../../support/clusters/blocked.ts";
import { cases } from "../../support/runner/cases.ts";
import { gate } from "../../support/runner/gate.ts";
import { randomOf } from "../../support/runner/random.ts";

const ACCOUNTS = 10;
const CALLERS = 16;
const PATIENT = { deadlineMs: 60_000, idleMs: 30_000, silenceMs: 10_000 };
const ADD = "UPDATE account SET balance = balance + 1 WHERE id = ?";

let cluster: TestCluster;
let url: string;
/** A client that locks rows. */
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  url = `${cluster.url}?locking=rows&${new URLSearchParams(PATIENT as never)}`;
  db = connect(url);
  await db.exec(`
    CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
    CREATE TABLE parent (
      id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, at TEXT DEFAULT CURRENT_TIMESTAMP
    );
    CREATE TABLE child (id INTEGER PRIMARY KEY, parent INTEGER REFERENCES parent, name TEXT)`);
});
afterAll(async () => {
  await db?.close();
  await cluster?.stop();
});
beforeEach(async () => {
  const accounts = Array.from({ length: ACCOUNTS }, (_, at) => `(${at + 1}, 0)`);
  await db.exec(`DELETE FROM child; DELETE FROM parent; REPLACE INTO account VALUES ${accounts}`);
  await endFallback(cluster, db);
});

const balances = () => db.prepare("SELECT balance FROM account").pluck<number>().all();

type Change = readonly [id: number, amount: number];

interface Orm {
  /** Reads each account and writes its new balance, in one transaction. */
  transfer(changes: Iterable<Change> | AsyncIterable<Change>): Promise<unknown>;
  /** Creates a parent and its child in one transaction, and returns their ids. */
  create(name: string): Promise<readonly unknown[]>;
}

function onDrizzle(): Orm {
  const id = () => integer().primaryKey();
  const account = sqliteTable("account", { id: id(), balance: integer().notNull() });
  const parent = sqliteTable("parent", { id: id(), name: text() });
  const child = sqliteTable("child", { id: id(), parent: integer(), name: text() });
  const client = connect(url);
  onTestFinished(() => client.close());
  const orm = drizzle(client);
  return {
    transfer: (changes) =>
      orm.transaction(async (tx) => {
        for await (const [key, amount] of changes) {
          const [row] = await tx.select().from(account).where(eq(account.id, key));
          const balance = Number(row?.balance) + amount;
          await tx.update(account).set({ balance }).where(eq(account.id, key));
        }
      }),
    create: (name) =>
      orm.transaction(async (tx) => {
        const [first] = await tx.insert(parent).values({ name }).returning();
        const [second] = await tx.insert(child).values({ parent: first?.id, name }).returning();
        return [first?.id, second?.id];
      }),
  };
}

function onKysely(): Orm {
  const orm = new Kysely<{
    account: { id: number; balance: number };
    parent: { id: Generated<number>; name: string };
    child: { id: Generated<number>; parent: number; name: string };
  }>({ dialect: new BalsaDialect({ database: connect(url) }) });
  onTestFinished(() => orm.destroy());
  return {
    transfer: (changes) =>
      orm.transaction().execute(async (tx) => {
        for await (const [id, amount] of changes) {
          const [row] = await tx.selectFrom("account").selectAll().where("id", "=", id).execute();
          const balance = Number(row?.balance) + amount;
          await tx.updateTable("account").set({ balance }).where("id", "=", id).execute();
        }
      }),
    create: (name) =>
      orm.transaction().execute(async (tx) => {
        const insert = tx.insertInto("parent").values({ name }).returningAll();
        const { id } = await insert.executeTakeFirstOrThrow();
        const [second] = await tx.insertInto("child").values({ parent: id, name }).execute();
        return [id, Number(second?.insertId)];
      }),
  };
}

function onKnex(): Orm {
  const orm = knex({ client: knexClient(connect(url)) });
  onTestFinished(() => orm.destroy());
  return {
    transfer: (changes) =>
      orm.transaction(async (tx) => {
        for await (const [id, amount] of changes) {
          const { balance } = await tx("account").where({ id }).first();
          await tx("account")
            .where({ id })
            .update({ balance: balance + amount });
        }
      }),
    create: (name) =>
      orm.transaction(async (tx) => {
        const [{ id }] = await tx("parent").insert({ name }).returning("id");
        return [id, ...(await tx("child").insert({ parent: id, name }))];
      }),
  };
}

/** Sends the adapter the statements that Prisma's client generates. */
async function onPrisma(): Promise<Orm> {
  const adapter = await new PrismaBalsa(url).connect();
  onTestFinished(() => adapter.dispose());
  type Query = (sql: string, ...args: (string | number)[]) => Promise<number>;
  const transaction = async <T>(run: (query: Query) => Promise<T>) => {
    const tx = await adapter.startTransaction();
    const result = await run(async (sql, ...args) => {
      const argTypes = args.map((arg) => {
        return { scalarType: typeof arg === "number" ? "int" : "string", arity: "scalar" } as const;
      });
      return Number((await tx.queryRaw({ sql, args, argTypes })).rows[0]?.[0]);
    });
    await tx.commit();
    return result;
  };
  const byId = (table: string) => `WHERE (\`main\`.\`${table}\`.\`id\` = ? AND 1=1)`;
  const find = (table: string, column: string) =>
    `SELECT \`main\`.\`${table}\`.\`${column}\` FROM \`main\`.\`${table}\` ${byId(table)} LIMIT ? OFFSET ?`;
  const returning = "RETURNING `id` AS `id`";
  return {
    transfer: (changes) =>
      transaction(async (query) => {
        for await (const [id, amount] of changes) {
          const balance = (await query(find("account", "balance"), id, 1, 0)) + amount;
          const update = `UPDATE \`main\`.\`account\` SET \`balance\` = ? ${byId("account")}`;
          await query(`${update} ${returning}`, balance, id);
        }
      }),
    create: (name) =>
      transaction(async (query) => {
        const id = await query(
          `INSERT INTO \`main\`.\`parent\` (\`name\`) VALUES (?) ${returning}`,
          name,
        );
        const insert = "INSERT INTO `main`.`child` (`parent`, `name`) VALUES (?,?)";
        const child = await query(`${insert} ${returning}`, id, name);
        return [await query(find("parent", "id"), id, 1, 0), child];
      }),
  };
}

async function onTypeorm(): Promise<Orm> {
  const id = { type: Number, primary: true, generated: true } as const;
  const name = { type: String };
  const at = { type: String, default: () => "CURRENT_TIMESTAMP" };
  const entities = [
    new EntitySchema({ name: "account", columns: { id, balance: { type: Number } } }),
    new EntitySchema({ name: "parent", columns: { id, name, at } }),
    new EntitySchema({ name: "child", columns: { id, name, parent: { type: Number } } }),
  ];
  const source = await new BalsaDataSource(url, { entities }).initialize();
  onTestFinished(() => source.destroy());
  type Entity = { id: number; balance: number; name: string; parent: number };
  return {
    transfer: (changes) =>
      source.transaction(async (manager) => {
        const accounts = manager.getRepository<Entity>("account");
        for await (const [key, amount] of changes) {
          const { balance } = await accounts.findOneByOrFail({ id: key });
          await accounts.update({ id: key }, { balance: balance + amount });
        }
      }),
    create: (text) =>
      source.transaction(async (manager) => {
        const first = await manager.getRepository<Entity>("parent").save({ name: text });
        const values = { name: text, parent: first.id };
        return [first.id, (await manager.getRepository<Entity>("child").save(values)).id];
      }),
  };
}

const ORMS = [
  ["Drizzle", onDrizzle],
  ["Kysely", onKysely],
  ["Knex", onKnex],
  ["Prisma", onPrisma],
  ["TypeORM", onTypeorm],
] as const;

test.each(ORMS)("%s keeps two transactions on different rows open at once", async (_name, open) => {
  const orm = await open();
  const gates = [gate(), gate()];
  async function* changes(at: number): AsyncIterable<Change> {
    yield [1 + at, 1];
    gates[at]?.open();
    await gates[1 - at]?.opened;
    yield [3 + at, 2];
  }
  await Promise.all([orm.transfer(changes(0)), orm.transfer(changes(1))]);
  expect((await balances()).slice(0, 4)).toEqual([1, 1, 2, 2]);
});

test("an immediate transaction of Drizzle locks the database", async () => {
  const write = AsyncLocalStorage.bind(() => db.prepare(ADD).run(2));
  let other: Promise<unknown> | undefined;
  const run = async (tx: Pick<ReturnType<typeof drizzle>, "run">) => {
    await tx.run("UPDATE account SET balance = 1 WHERE id = 1");
    other = write();
    await untilBlocked(cluster);
  };
  const client = connect(url);
  onTestFinished(() => client.close());
  await drizzle(client).transaction(run, { behavior: "immediate", locking: undefined });
  await other;
  expect((await balances()).slice(0, 2)).toEqual([1, 1]);
});

test("TypeORM rolls back the calls that have joined a transaction, and no others", async () => {
  const source = await new BalsaDataSource(url).initialize();
  onTestFinished(() => source.destroy());
  const [hasWritten, mayFail] = [gate(), gate()];
  const failed = source.transaction(async () => {
    await source.query(ADD, [1]);
    hasWritten.open();
    await mayFail.opened;
    throw new Error("undo");
  });
  await hasWritten.opened;
  await source.query(ADD, [2]);
  mayFail.open();
  await expect(failed).rejects.toThrow("undo");
  expect((await balances()).slice(0, 2)).toEqual([0, 1]);
  // Migrations turn the keys off before their transaction begins.
  await source.query("PRAGMA foreign_keys = OFF");
  await source.transaction((manager) => manager.query("INSERT INTO child (parent) VALUES (99)"));
  await source.query("PRAGMA foreign_keys = ON");
  const orphan = source.query("INSERT INTO child (parent) VALUES (99)");
  await expect(orphan).rejects.toThrow("FOREIGN KEY");
});

test.each(ORMS)(
  "%s aborts no transfer on ordered keys and no create, with 16 callers and no retries",
  async (_name, open) => {
    const orm = await open();
    const random = randomOf(1);
    const expected = Array<number>(ACCOUNTS).fill(0);
    const created: Record<string, unknown> = {};
    let left = cases(10_000, 200);
    const call = async (count: number) => {
      if (count % 2 === 0) {
        created[`n${count}`] = await orm.create(`n${count}`);
        return;
      }
      const [from = 0, to = 0] = [0, 0].map(() => Math.floor(random() * ACCOUNTS)).sort();
      await orm.transfer([
        [from + 1, -1],
        [to + 1, 1],
      ]);
      expected[from] = Number(expected[from]) - 1;
      expected[to] = Number(expected[to]) + 1;
    };
    const work = async () => {
      while (left > 0) await call(left--);
    };
    await Promise.all(Array.from({ length: CALLERS }, work));
    const rows = await db.sql`SELECT p.name, p.id AS parent, c.id AS child FROM parent p
      JOIN child c ON c.parent = p.id AND c.name = p.name`.all();
    const found = Object.fromEntries(
      rows.map(({ name, parent, child }) => [name, [parent, child]]),
    );
    expect([await balances(), found]).toEqual([expected, created]);
  },
  cases(600_000, 60_000),
);

describe("a transaction that locks rows", () => {
  /** Runs a call as if another request had made it. */
  const outside = AsyncLocalStorage.snapshot();
  const add = (on: Database | Transaction, id: number) => on.prepare(ADD).run(id);

  test("commits while its client's writes wait for it, and those keep their order", async () => {
    let writes: Promise<unknown>[] = [];
    await db.transaction(async (tx) => {
      await add(tx, 1);
      await outside(() => add(db, 2));
      const times10 = "UPDATE account SET balance = balance * 10 WHERE id = ?";
      const copy = "UPDATE account SET balance = ? WHERE id = 3";
      writes = outside(() => [
        db.batch([1, 3].map((id) => ({ sql: times10, args: [id] }))),
        db.prepare(copy).run(7),
        db.transaction((other) => add(other, 3), { locking: "database" }),
      ]);
      const [, holder] = await untilBlocked(cluster);
      expect(holder).toMatchObject({ kind: "transaction", sql: ADD.replace("1", "?") });
    });
    await Promise.all(writes);
    expect((await balances()).slice(0, 3)).toEqual([10, 1, 8]);
  });

  test.each([0, 1])("is aborted by a deadlock, unless it has retries (%i)", async (retries) => {
    const gates = [gate(), gate()];
    const cross = (at: number) => async (tx: Transaction) => {
      await tx.prepare("SELECT * FROM account WHERE id = ?").get(1 + at);
      await add(tx, 1 + at);
      gates[at]?.open();
      await gates[1 - at]?.opened;
      await add(tx, 2 - at);
    };
    const ends = await Promise.allSettled(
      [0, 1].map((at) => db.transaction(cross(at), { retries })),
    );
    const deadlock = {
      reason: { code: "TRANSACTION_ABORTED", facts: { reason: "deadlock", table: "account" } },
    };
    expect(ends.filter(({ status }) => status === "rejected")).toMatchObject(
      retries ? [] : [deadlock],
    );
    expect((await balances()).slice(0, 2)).toEqual([1 + retries, 1 + retries]);
  });

  test("releases its locks when its client is gone", async () => {
    const [doomed, isLocked, isOver] = [connect(url), gate(), gate()];
    const lost = doomed.transaction(async (tx) => {
      await add(tx, 1);
      isLocked.open();
      await isOver.opened;
    });
    await isLocked.opened;
    const write = db.prepare(ADD).run(1);
    await untilBlocked(cluster);
    await doomed.close({ deadlineMs: 0 });
    await write;
    isOver.open();
    await expect(lost).rejects.toMatchObject({ outcome: "not-applied" });
    expect((await balances())[0]).toBe(1);
  });

  test("runs once and commits beside others that grow too long, even with several parts", async () => {
    let runs = 0;
    const fill = (id: number) => async (tx: Transaction) => {
      runs += 1;
      for (let count = 0; count < 60; count += 1) await add(tx, id);
      const insert = tx.prepare("INSERT INTO child (name) VALUES (?)");
      if (id === 1) for (const _ of [1, 2, 3]) await insert.run("x".repeat(600_000));
    };
    await Promise.all([1, 2, 3].map((id) => db.transaction(fill(id))));
    expect([runs, (await balances()).slice(0, 3)]).toEqual([3, [60, 60, 60]]);
  });

  test("keeps its ids and times through a failover, as do the others that are open", async () => {
    const [gates, isKilled] = [[gate(), gate(), gate()], gate()];
    const create = (at: number) => async (tx: Transaction) => {
      const row = await tx.sql`INSERT INTO parent (name) VALUES (${at}) RETURNING *`.get();
      gates[at]?.open();
      await isKilled.opened;
      await tx.sql`INSERT INTO child (parent) VALUES (${Number(row?.["id"])})`.run();
      // No replay may find that a later id has been used.
      replayed[at]?.open();
      await Promise.all(replayed.map(({ opened }) => opened));
      return row;
    };
    const replayed = [gate(), gate(), gate()];
    const created = [0, 1, 2].map((at) => db.transaction(create(at)));
    await Promise.all(gates.map(({ opened }) => opened));
    const killed = await cluster.killLeader();
    isKilled.open();
    const rows = await Promise.all(created);
    expect(await db.sql`SELECT * FROM parent ORDER BY name`.all()).toEqual(rows);
    killed.start();
    await cluster.assertIdentical();
  });
});
