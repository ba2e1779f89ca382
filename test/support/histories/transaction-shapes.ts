/**
 * Transactions as applications and ORMs write them, for the test and the benchmark of row locks.
 *
 * A shape must be able to run any number of times, and its results must depend only on the data.
 */

import { setTimeout } from "node:timers/promises";
import type { Row } from "../../../src/client/index.ts";
import { ROW_STEPS_MAX } from "../../../src/model/transaction-ends.ts";

/** Executes the statements of a shape. */
export interface ShapeSql {
  run(sql: string, ...args: unknown[]): Promise<Row[]>;
  /** Inserts a row whose `id` the database generates, and returns that id. */
  insert(table: string, row: { [column: string]: unknown }, onConflict?: string): Promise<number>;
}

/** Returns a random integer from 1 to `max`. */
export type RandomInteger = (max: number) => number;

export type Statements = (sql: ShapeSql, pick: RandomInteger) => Promise<unknown>;

export interface Shape {
  readonly transaction: Statements;
  /** Whether two transactions can write the same rows in opposite order, which aborts one. */
  readonly mayDeadlock?: true;
  /** Whether it has dozens of statements. */
  readonly isLong?: true;
  /** Replaces the requested number of callers. */
  readonly callers?: number;
  /** Replaces `PLAIN_WRITES`. */
  readonly plainWrites?: PlainWrites;
}

/** After every so many transactions, one client sends `count` writes at once. */
export interface PlainWrites {
  readonly every: number;
  readonly count: number;
  readonly write: Statements;
}

const ACCOUNTS = 1_000;
const PRODUCTS = 200;
const PURCHASES = 2_000;
const POSTS = 200;
const WORDS = 20;
/** The time that an application spends between two statements, for example on another service. */
const THINK_MS = 5;

const ID = "id INTEGER PRIMARY KEY AUTOINCREMENT";
const upTo = (count: number) =>
  `WITH RECURSIVE series (n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM series LIMIT ${count})`;

export const SCHEMA = `
  CREATE TABLE account (${ID}, balance INT DEFAULT 0, visits INT DEFAULT 0, reviews INT DEFAULT 0);
  CREATE TABLE product (${ID}, price INT);
  CREATE TABLE purchase (${ID}, account INT REFERENCES account, total INT);
  CREATE INDEX purchase_account ON purchase (account);
  CREATE TABLE item (
    ${ID}, purchase INT REFERENCES purchase ON DELETE CASCADE, product INT REFERENCES product
  );
  CREATE INDEX item_purchase ON item (purchase);
  CREATE TABLE counter (${ID}, value INT);
  CREATE TABLE label (${ID}, name TEXT UNIQUE, uses INT DEFAULT 1);
  CREATE TABLE cart (account INT, product INT, amount INT, PRIMARY KEY (account, product)) WITHOUT ROWID;
  CREATE TABLE booking (${ID}, room INT, day INT);
  CREATE INDEX booking_room ON booking (room, day);
  CREATE TABLE task (${ID}, priority INT, worker INT);
  CREATE INDEX task_waiting ON task (priority, id) WHERE worker IS NULL;
  CREATE TABLE event (${ID}, value INT);
  CREATE TABLE review (${ID}, account INT REFERENCES account);
  CREATE TRIGGER count_review AFTER INSERT ON review BEGIN
    UPDATE account SET reviews = reviews + 1 WHERE id = new.account;
  END;
  CREATE VIRTUAL TABLE post USING fts5(body);
  ${upTo(ACCOUNTS)} INSERT INTO account (id) SELECT n FROM series;
  ${upTo(PRODUCTS)} INSERT INTO product (price) SELECT n FROM series;
  ${upTo(PURCHASES)} INSERT INTO purchase (account, total) SELECT 1 + n % ${ACCOUNTS}, n FROM series;
  INSERT INTO item (purchase, product) SELECT id, 1 + id % ${PRODUCTS} FROM purchase;
  ${upTo(10)} INSERT INTO counter (value) SELECT 0 FROM series;
  ${upTo(100)} INSERT INTO task (priority) SELECT 1 + n % 3 FROM series;
  ${upTo(POSTS)} INSERT INTO post (body) SELECT 'word' || (1 + n % ${WORDS}) FROM series`;

/** Queries that together return all data. */
export const CONTENT = [
  ...Array.from(
    SCHEMA.matchAll(/CREATE TABLE (\w+)/g),
    ([, name]) => `SELECT * FROM ${name} ORDER BY 1, 2`,
  ),
  "SELECT rowid, body FROM post WHERE post MATCH 'word*' ORDER BY rowid",
];

const ADD_TO_TOTAL = "UPDATE purchase SET total = total + 1 WHERE id = ?";

const visit: Statements = (sql, pick) =>
  sql.run("UPDATE account SET visits = visits + 1 WHERE id = ?", pick(ACCOUNTS));

export const PLAIN_WRITES: PlainWrites = {
  every: 8,
  count: 1,
  write: (sql, pick) =>
    pick(2) === 1
      ? visit(sql, pick)
      : sql.insert("purchase", { account: pick(ACCOUNTS), total: 0 }),
};

/** Reads a row by its key, or returns an empty object. */
async function find(sql: ShapeSql, table: string, id: unknown): Promise<Row> {
  return (await sql.run(`SELECT * FROM ${table} WHERE id = ? LIMIT 1`, id))[0] ?? {};
}

/** Reads two of 100 accounts, and then writes their new balances. */
function transfer(order: (ids: number[]) => number[]): Statements {
  return async (sql, pick) => {
    const source = pick(100);
    const rows: Row[] = [];
    for (const id of order([source, 1 + ((source + pick(99) - 1) % 100)]))
      rows.push(await find(sql, "account", id));
    for (const { id, balance } of rows) {
      const changed = Number(balance) + (id === source ? -1 : 1);
      await sql.run("UPDATE account SET balance = ? WHERE id = ?", changed, id);
    }
  };
}

/** Inserts a purchase with three items, and returns its id. */
async function create(sql: ShapeSql, pick: RandomInteger): Promise<number> {
  const purchase = await sql.insert("purchase", { account: pick(ACCOUNTS), total: 0 });
  for (let n = 0; n < 3; n += 1) await sql.insert("item", { purchase, product: pick(PRODUCTS) });
  return purchase;
}

const createAndReload: Statements = async (sql, pick) => {
  const id = await create(sql, pick);
  const items = await sql.run("SELECT * FROM item WHERE purchase = ? ORDER BY id", id);
  await sql.run("UPDATE purchase SET total = ? WHERE id = ?", items.length, id);
};

/** Reads three of ten products, which nothing writes, in random order. */
async function readPrices(sql: ShapeSql, pick: RandomInteger): Promise<number> {
  let total = 0;
  for (let n = 0; n < 3; n += 1) total += Number((await find(sql, "product", pick(10)))["price"]);
  return total;
}

async function insertEvents(sql: ShapeSql, count: number, value: unknown): Promise<void> {
  for (let n = 0; n < count; n += 1) await sql.insert("event", { value });
}

const SHORT = {
  transfer: { transaction: transfer((ids) => ids), mayDeadlock: true },
  transferInKeyOrder: { transaction: transfer((ids) => ids.toSorted((a, b) => a - b)) },
  counter: {
    async transaction(sql, pick) {
      const { id, value } = await find(sql, "counter", pick(10));
      await sql.run("UPDATE counter SET value = ? WHERE id = ?", Number(value) + 1, id);
    },
  },
  hotCounterLast: {
    async transaction(sql, pick) {
      await create(sql, pick);
      await sql.run("UPDATE counter SET value = value + 1 WHERE id = 1 RETURNING value");
    },
  },
  create: { transaction: create },
  createAndReload: { transaction: createAndReload },
  getOrCreate: {
    async transaction(sql, pick) {
      const name = `tag ${pick(pick(2) === 1 ? 20 : 1e6)}`;
      const [found] = await sql.run("SELECT id FROM label WHERE name = ?", name);
      await sql.insert("event", { value: found?.["id"] ?? (await sql.insert("label", { name })) });
    },
  },
  upsert: {
    async transaction(sql, pick) {
      await find(sql, "account", pick(ACCOUNTS));
      const onConflict = "ON CONFLICT (name) DO UPDATE SET uses = uses + 1";
      await sql.insert("label", { name: `page ${pick(50)}` }, onConflict);
    },
  },
  upsertByCompositeKey: {
    async transaction(sql, pick) {
      const key = [pick(10), pick(5)];
      const [row] = await sql.run("SELECT * FROM cart WHERE account = ? AND product = ?", ...key);
      await sql.run(
        "INSERT INTO cart VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET amount = excluded.amount",
        ...key,
        Number(row?.["amount"] ?? 0) + 1,
      );
    },
  },
  uniqueInSavepoint: {
    async transaction(sql, pick) {
      await sql.run("SAVEPOINT attempt");
      await sql.insert("label", { name: `user ${pick(50)}` }).catch(async (error) => {
        if (error.code !== "SQLITE_CONSTRAINT_UNIQUE") throw error;
        await sql.run("ROLLBACK TO attempt");
      });
      await sql.run("RELEASE attempt");
      await visit(sql, pick);
    },
  },
  sharedReads: { transaction: readPrices },
  sharedReadsThenInsert: {
    async transaction(sql, pick) {
      await sql.insert("purchase", { account: pick(ACCOUNTS), total: await readPrices(sql, pick) });
    },
  },
  pageAndCount: {
    async transaction(sql, pick) {
      const account = pick(ACCOUNTS);
      await sql.run("SELECT * FROM purchase WHERE account = ? ORDER BY id LIMIT 10", account);
      await sql.run("SELECT count(*) FROM purchase WHERE account = ?", account);
    },
  },
  rangeThenInsert: {
    async transaction(sql, pick) {
      const [room, day] = [pick(50), pick(1_000)];
      const overlapping =
        "SELECT count(*) AS n FROM booking WHERE room = ? AND day BETWEEN ? AND ?";
      const [found] = await sql.run(overlapping, room, day - 7, day + 7);
      if (found?.["n"] === 0) await sql.insert("booking", { room, day });
    },
  },
  joinThenUpdate: {
    async transaction(sql, pick) {
      const id = pick(PURCHASES);
      const [row] = await sql.run(
        "SELECT total, visits FROM purchase JOIN account ON account.id = account WHERE purchase.id = ?",
        id,
      );
      await sql.run("UPDATE purchase SET total = ? WHERE id = ?", Number(row?.["total"]) + 1, id);
    },
  },
  queueClaim: {
    async transaction(sql, pick) {
      const next = "SELECT id FROM task WHERE worker IS NULL ORDER BY priority, id LIMIT 1";
      const [task] = await sql.run(next);
      await sql.run("UPDATE task SET worker = ? WHERE id = ?", pick(100), task?.["id"]);
      await sql.insert("task", { priority: pick(3) });
    },
  },
  cascade: {
    async transaction(sql, pick) {
      const { id, account } = await find(sql, "purchase", pick(PURCHASES));
      await sql.run("DELETE FROM purchase WHERE id = ?", id);
      await sql.run("INSERT INTO purchase VALUES (?, ?, 0)", id, account);
      await sql.insert("item", { purchase: id, product: pick(PRODUCTS) });
    },
  },
  trigger: {
    async transaction(sql, pick) {
      const { id } = await find(sql, "account", pick(ACCOUNTS));
      await sql.insert("review", { account: id });
      await find(sql, "account", id);
    },
  },
  fullText: {
    async transaction(sql, pick) {
      await sql.run("UPDATE post SET body = ? WHERE rowid = ?", `word${pick(WORDS)}`, pick(POSTS));
      const search = "SELECT rowid FROM post WHERE post MATCH ? ORDER BY rowid LIMIT 3";
      await sql.run(search, `word${pick(WORDS)}`);
    },
  },
} as const satisfies { [name: string]: Shape };

const MIXED: readonly Shape[] = Object.values(SHORT);

export const SHAPES: { readonly [name: string]: Shape } = {
  ...SHORT,
  mixed: {
    transaction: async (sql, pick) => MIXED[pick(MIXED.length) - 1]?.transaction(sql, pick),
    mayDeadlock: true,
  },
  createAndReloadBurst: { transaction: createAndReload, callers: 200 },
  plainWriteBurst: {
    async transaction(sql, pick) {
      const first = "SELECT id FROM purchase WHERE account = ? ORDER BY id LIMIT 1";
      const [purchase] = await sql.run(first, pick(ACCOUNTS));
      await setTimeout(THINK_MS);
      await sql.run(ADD_TO_TOTAL, purchase?.["id"]);
    },
    plainWrites: {
      every: 100,
      count: 200,
      write: (sql, pick) => sql.run(ADD_TO_TOTAL, pick(PURCHASES)),
    },
  },
  reportThenInserts: {
    async transaction(sql) {
      const report =
        "SELECT sum(a.price * b.price % 7) AS sum FROM product a, product b, (VALUES (1), (2), (3))";
      await insertEvents(sql, 30, (await sql.run(report))[0]?.["sum"]);
    },
    isLong: true,
  },
  /** It has more steps than row locks allow, so it takes the database's lock on the way. */
  escalation: {
    async transaction(sql, pick) {
      const { id, balance } = await find(sql, "account", pick(ACCOUNTS));
      await insertEvents(sql, ROW_STEPS_MAX, balance);
      await sql.run("UPDATE account SET balance = ? WHERE id = ?", Number(balance) + 1, id);
    },
    isLong: true,
  },
};
