/**
 * Clients that transfer money between a few accounts in transactions with both kinds of locking.
 * serializability.ts checks their results.
 */

import { setTimeout as pause } from "node:timers/promises";
import {
  BalsaError,
  type Database,
  type Transaction,
  type TransactionOptions,
} from "../../../src/client/index.ts";
import type { FaultCluster } from "../clusters/cluster.ts";
import { randomOf } from "../runner/random.ts";
import { type BankOperation, checkSerializable, type Transfer } from "./serializability.ts";

const ACCOUNTS = 4;
const BALANCE = 1_000;
const CLIENTS = 9;
/** The longest that a client pauses before a commit or between two operations. */
const PACE_MS = 10;

const SCHEMA = `
  DROP TABLE IF EXISTS account;
  DROP TABLE IF EXISTS transfer;
  DROP TABLE IF EXISTS commit_order;
  CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance >= 0));
  CREATE TABLE transfer (id TEXT, source, target, amount);
  CREATE TABLE commit_order (id TEXT);
`;
const PLACE = "SELECT count(*) AS place FROM commit_order";
const ALL = `SELECT id, balance, (${PLACE}) AS place FROM account`;

/** Thrown by a transfer's callback if the balance is too low. */
class TooPoor extends Error {}

type Running = { -readonly [name in keyof BankOperation]: BankOperation[name] } & {
  readonly seen: Map<number, number>;
};

export class Bank {
  /** The number of operations with each result. */
  readonly results = new Map<string, number>();
  /** The number of acknowledged transfers. */
  transferred = 0;
  readonly #cluster: FaultCluster;
  readonly #random: () => number;
  readonly #operations: BankOperation[] = [];
  /** Errors that must not occur, whatever faults are injected. */
  readonly #anomalies: string[] = [];
  #loops: Promise<void>[] = [];
  #isOver = false;

  constructor(cluster: FaultCluster, seed: number) {
    this.#cluster = cluster;
    this.#random = randomOf(seed);
  }

  async start(): Promise<void> {
    const db = this.#cluster.connect();
    await db.exec(SCHEMA);
    const accounts = Array.from({ length: ACCOUNTS }, (_, id) => {
      return { sql: "INSERT INTO account VALUES (?, ?)", args: [id, BALANCE] };
    });
    await db.batch(accounts);
    this.#loops = Array.from({ length: CLIENTS }, (_, client) => this.#work(client));
  }

  /** Resolves when `count` more transfers have been acknowledged. */
  async progress(count: number): Promise<void> {
    const goal = this.transferred + count;
    const isReached = async () => this.transferred >= goal || null;
    await this.#cluster.until(`fewer than ${count} transfers`, 240_000, isReached);
  }

  /** Stops the clients and checks everything that they have observed. */
  async finish(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#loops);
    const db = this.#cluster.connect({ deadlineMs: 30_000 });
    await this.#run("at the end", (operation) => look(db, operation));
    if (this.#anomalies.length > 0) throw new Error(this.#anomalies.slice(0, 10).join("\n"));
    const inOrder = `SELECT t.rowid AS rowid, t.* FROM transfer t LEFT JOIN commit_order c USING (id)
      ORDER BY c.rowid`;
    const transfers = await db.prepare<Transfer>(inOrder).all();
    const balances = Array.from({ length: ACCOUNTS }, () => BALANCE);
    checkSerializable(balances, this.#operations, transfers);
  }

  /**
   * A third of the clients lock the database, a third lock rows, and a third lock rows and are
   * connected to only one node.
   */
  async #work(client: number): Promise<void> {
    const { ids } = this.#cluster;
    const only =
      client % 3 === 2 ? { only: ids[Math.floor(client / 3) % ids.length] as number } : {};
    const times = { deadlineMs: 2_500, connectTimeoutMs: 500, silenceMs: 500 };
    const db = this.#cluster.connect({ ...times, ...only });
    const options = client % 3 === 0 ? {} : ({ locking: "rows", retries: 10 } as const);
    for (let count = 0; !this.#isOver; count += 1) {
      await this.#run(`${client}.${count}`, (operation) => {
        const choice = this.#random();
        if (choice < 0.1) return look(db, operation);
        if (choice < 0.2) return db.transaction((tx) => look(tx, operation), options);
        return this.#transfer(db, operation, options);
      });
      await pause(this.#random() * PACE_MS);
    }
  }

  async #transfer(db: Database, operation: Running, options: TransactionOptions): Promise<void> {
    const source = Math.floor(this.#random() * ACCOUNTS);
    const target = (source + 1 + Math.floor(this.#random() * (ACCOUNTS - 1))) % ACCOUNTS;
    const amount = 1 + Math.floor(this.#random() * BALANCE);
    const inserted = await db.transaction(async (tx) => {
      operation.seen.clear();
      operation.place = null;
      operation.rowid = null;
      const before = await balanceOf(tx, source, operation);
      if (before < amount) {
        operation.place = await placeOf(tx);
        throw new TooPoor();
      }
      const write = tx.prepare("UPDATE account SET balance = ? WHERE id = ?");
      await write.run(before - amount, source);
      await write.run((await balanceOf(tx, target, operation)) + amount, target);
      const insert = "INSERT INTO transfer(id, source, target, amount) VALUES (?, ?, ?, ?)";
      const result = await tx.prepare(insert).run(operation.id, source, target, amount);
      // If the callback does not read the rowid, a replay may change it.
      if (this.#random() < 0.2) operation.rowid = Number(result.lastInsertRowid);
      // Leave time for a conflict to arise before the commit.
      await pause(this.#random() * PACE_MS);
      // Reserved rowids commit out of order. This form of INSERT cannot reserve one.
      await tx.prepare("INSERT INTO commit_order SELECT ?").run(operation.id);
      return result;
    }, options);
    operation.rowid ??= Number(inserted.lastInsertRowid);
    this.transferred += 1;
  }

  async #run(id: string, run: (operation: Running) => Promise<void>): Promise<void> {
    const operation: Running = {
      id,
      seen: new Map(),
      place: null,
      rowid: null,
      invokedAt: performance.now(),
      returnedAt: Number.POSITIVE_INFINITY,
      outcome: "unknown",
    };
    this.#operations.push(operation);
    let result = "applied";
    try {
      await run(operation);
      operation.outcome = "applied";
    } catch (error) {
      if (error instanceof TooPoor) {
        operation.outcome = "applied";
        result = "too poor";
      } else if (error instanceof BalsaError && !UNEXPECTED.has(error.code)) {
        operation.outcome = error.outcome;
        result = `${error.code} ${error.outcome}`;
      } else this.#anomalies.push(`${id}: ${error}`);
    }
    if (operation.outcome !== "unknown") operation.returnedAt = performance.now();
    this.results.set(result, (this.results.get(result) ?? 0) + 1);
  }
}

const UNEXPECTED = new Set(["INTERNAL", "PROTOCOL", "INVALID_ARGUMENT", "REFUSED"]);

/** Reads all accounts. */
async function look(on: Database | Transaction, operation: Running): Promise<void> {
  operation.seen.clear();
  for (const row of await on.prepare(ALL).all()) {
    operation.seen.set(Number(row["id"]), Number(row["balance"]));
    operation.place = Number(row["place"]);
  }
}

async function balanceOf(tx: Transaction, id: number, operation: Running): Promise<number> {
  const row = await tx.prepare("SELECT balance FROM account WHERE id = ?").get(id);
  const balance = Number(row?.["balance"]);
  operation.seen.set(id, balance);
  return balance;
}

async function placeOf(tx: Transaction): Promise<number> {
  return Number((await tx.prepare(PLACE).get())?.["place"]);
}
