/** The schema and the operations of the service benchmark. Every system runs the same SQL. */

import { randomUUID } from "node:crypto";
import type { Kysely } from "kysely";

const TEXT = "x".repeat(100);
const BALANCE = 1_000_000_000;
const POSTS_PER_AUTHOR = 20;
const HOT_ACCOUNTS = 10;

export const GET_BALANCE = "SELECT balance FROM account WHERE id = ?";
export const DEBIT = "UPDATE account SET balance = balance - 1 WHERE id = ?";
export const CREDIT = "UPDATE account SET balance = balance + 1 WHERE id = ?";
export const RECORD = "INSERT INTO history (a, b) VALUES (?, ?)";

export interface Dataset {
  readonly accounts: number;
  readonly posts: number;
  /** The prefix of an account's name, and the body of a post. */
  readonly name: string;
  readonly body: string;
}

export const ORM_INSERT = "INSERT INTO comment (id, post, body) VALUES (?, ?, ?) RETURNING *";

export const SMALL: Dataset = { accounts: 10_000, posts: 200_000, name: "user", body: TEXT };

/**
 * Half accounts and half posts. Rows take 1 KiB each, because narrow rows would take ten times as
 * long to load.
 */
export function datasetOfSize(mib: number): Dataset {
  const rows = Math.ceil(mib / 2) * 1_000;
  return { accounts: rows, posts: rows, name: "x".repeat(950), body: "x".repeat(950) };
}

/** Authors are spread evenly over the accounts. */
function authorsOf({ accounts, posts }: Dataset) {
  const authors = posts / POSTS_PER_AUTHOR;
  return { authors, stride: accounts / authors };
}

/**
 * Returns the script that creates and fills the tables. `key` is the type of a generated primary
 * key.
 */
export function seedScript(data: Dataset, key: string): string {
  const { authors, stride } = authorsOf(data);
  const series = (last: number) =>
    `WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ${last})`;
  return `
    BEGIN;
    CREATE TABLE event (id ${key}, v TEXT);
    CREATE TABLE account (id ${key}, name TEXT, balance INT NOT NULL);
    CREATE TABLE history (id ${key}, a INT, b INT);
    CREATE TABLE post (id ${key}, author INT REFERENCES account (id), body TEXT, likes INT);
    CREATE TABLE comment (
      id TEXT PRIMARY KEY, post INT REFERENCES post (id) ON DELETE CASCADE, body TEXT, at TEXT DEFAULT CURRENT_TIMESTAMP
    );
    CREATE TABLE invoice (id ${key}, body TEXT, at TEXT DEFAULT CURRENT_TIMESTAMP);
    CREATE TABLE line (id ${key}, invoice INT REFERENCES invoice (id), body TEXT);
    INSERT INTO account (name, balance) ${series(data.accounts)} SELECT '${data.name}' || i, ${BALANCE} FROM n;
    INSERT INTO post (author, body, likes) ${series(data.posts)}
      SELECT (1 + i % ${authors}) * ${stride}, '${data.body}', 0 FROM n;
    CREATE INDEX by_author ON post (author, id);
    CREATE INDEX by_post ON comment (post);
    CREATE INDEX by_invoice ON line (invoice);
    COMMIT;
    ANALYZE account;
    ANALYZE post;`;
}

type Rows = readonly Record<string, unknown>[];
type Transfer = (from: number, to: number) => Promise<unknown>;

export interface Tables {
  account: { id: number; balance: number };
  history: { a: number; b: number };
}

export interface Session {
  all(sql: string, ...args: (string | number)[]): Promise<Rows>;
  run(sql: string, ...args: (string | number)[]): Promise<unknown>;
}

/** A running cluster with its client. */
export interface Driver extends Session {
  readonly version: string;
  /** The features that an older build lacks. */
  readonly lacks: readonly string[];
  /**
   * The ways to transfer money. A batch has only the three writes; the others first read and check
   * the balance.
   */
  readonly transfers: Record<"held" | "rows" | "kysely" | "procedure" | "batch", Transfer>;
  /** Runs `create` in a transaction that locks rows. */
  create(): Promise<unknown>;
  /** Returns the data directories, starting with the leader's. */
  directories(): Promise<string[]>;
  /** Waits until all replicas have applied every write. */
  caughtUp(): Promise<void>;
  /**
   * Does the maintenance that would otherwise start in the background, during another system's
   * turn.
   */
  maintain?(): Promise<void>;
}

export async function transfer(tx: Session, from: number, to: number): Promise<void> {
  const [account] = await tx.all(GET_BALANCE, from);
  checkFunds(account?.["balance"]);
  await tx.run(DEBIT, from);
  await tx.run(CREDIT, to);
  await tx.run(RECORD, from, to);
}

/** The statements of an ORM that creates a parent and its child. */
export async function create(tx: Session): Promise<void> {
  const [parent] = await tx.all("INSERT INTO invoice (body) VALUES (?) RETURNING id", TEXT);
  const child = "INSERT INTO line (invoice, body) VALUES (?, ?) RETURNING id";
  await tx.all(child, Number(parent?.["id"]), TEXT);
}

export async function kyselyTransfer(tx: Kysely<Tables>, from: number, to: number): Promise<void> {
  const add = (id: number, amount: number) =>
    tx
      .updateTable("account")
      .set((eb) => ({ balance: eb("balance", "+", amount) }))
      .where("id", "=", id)
      .execute();
  const [account] = await tx
    .selectFrom("account")
    .select("balance")
    .where("id", "=", from)
    .execute();
  checkFunds(account?.balance);
  await add(from, -1);
  await add(to, 1);
  await tx.insertInto("history").values({ a: from, b: to }).execute();
}

function checkFunds(balance: unknown): void {
  if (!(Number(balance) >= 1)) throw new Error("insufficient funds");
}

export type Operation = keyof ReturnType<typeof workloadsOn>["operations"];

const pick = (last: number) => 1 + Math.floor(Math.random() * last);

/**
 * Binds the operations to a cluster, and counts their effects so that `verify` can compare them
 * with the database.
 */
export function workloadsOn(db: Driver, data: Dataset) {
  const { authors, stride } = authorsOf(data);
  const done = { events: 0, comments: 0, likes: 0, transfers: 0, moved: 0, created: 0 };
  const expectRows = async (count: number, sql: string, ...args: (string | number)[]) => {
    const { length } = await db.all(sql, ...args);
    if (length !== count) throw new Error(`${length} rows instead of ${count}: ${sql}`);
  };
  const among = (accounts: number, send: Transfer) => async () => {
    const [a, b] = [pick(accounts), pick(accounts)];
    // Updating accounts in ascending order avoids deadlocks in PostgreSQL.
    await send(Math.min(a, b), Math.max(a, b));
    done.transfers += 1;
    done.moved += Math.abs(a - b);
  };
  const operations = {
    procedure: among(data.accounts, db.transfers.procedure),
    held: among(data.accounts, db.transfers.held),
    rows: among(data.accounts, db.transfers.rows),
    kysely: among(data.accounts, db.transfers.kysely),
    batch: among(data.accounts, db.transfers.batch),
    procedureHot: among(HOT_ACCOUNTS, db.transfers.procedure),
    heldHot: among(HOT_ACCOUNTS, db.transfers.held),
    rowsHot: among(HOT_ACCOUNTS, db.transfers.rows),
    async create() {
      await db.create();
      done.created += 1;
    },
    async insert() {
      await db.run("INSERT INTO event (v) VALUES (?)", TEXT);
      done.events += 1;
    },
    async ormInsert() {
      await expectRows(1, ORM_INSERT, randomUUID(), pick(data.posts), TEXT);
      done.comments += 1;
    },
    read: () => expectRows(1, "SELECT * FROM account WHERE id = ?", pick(data.accounts)),
    rows1000() {
      const sql = "SELECT * FROM post WHERE id >= ? ORDER BY id LIMIT 1000";
      return expectRows(1_000, sql, pick(data.posts - 999));
    },
    async page() {
      const user = pick(authors) * stride;
      const posts =
        "SELECT p.id, body, likes, name FROM post p JOIN account a ON a.id = author WHERE author = ? ORDER BY p.id DESC LIMIT 20";
      await expectRows(1, "SELECT * FROM account WHERE id = ?", user);
      await expectRows(POSTS_PER_AUTHOR, posts, user);
      await expectRows(1, "SELECT count(*) FROM post WHERE author = ?", user);
      if (pick(5) > 1) return;
      await db.run("UPDATE post SET likes = likes + 1 WHERE id = ?", pick(data.posts));
      done.likes += 1;
    },
  };
  /** @throws Error unless the database holds exactly the acknowledged writes */
  async function verify(): Promise<void> {
    const [found] = await db.all(`SELECT
      (SELECT count(*) FROM event) AS events, (SELECT count(*) FROM comment) AS comments,
      (SELECT sum(likes) FROM post) AS likes, (SELECT count(*) FROM history) AS transfers,
      (SELECT count(DISTINCT invoice) FROM line) AS created,
      sum(balance - ${BALANCE}) AS surplus, sum(CAST(balance - ${BALANCE} AS BIGINT) * id) AS moved FROM account`);
    for (const [what, expected] of Object.entries({ ...done, surplus: 0 })) {
      if (Number(found?.[what]) === expected) continue;
      throw new Error(`the database has ${found?.[what]} for "${what}" instead of ${expected}`);
    }
  }
  return { operations, verify };
}
