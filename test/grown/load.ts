/** The steady load of `make grown` on one database: about 35 writes and 35 reads per second. */

import { AssertionError, deepStrictEqual } from "node:assert";
import { setTimeout as sleep } from "node:timers/promises";
import { BalsaError, type Database } from "../../src/client/index.ts";
import type { Query, Shop } from "./shop.ts";

/** A heavier load leaves a small machine little time for the steps. */
const PAUSE_MS = 50;
/** A scan of all visits can miss its deadline while the disk is deleting a copy of the database. */
const CHECK_ROWS = 10_000;

export const OTHER = "other";

export interface LoadFigures {
  /** The longest times without a success, so that a wait includes the attempts that failed. */
  readMs: number;
  writeMs: number;
  /** The error code of each failed request. */
  readonly failures: string[];
}

export function queryOf(db: Database): Query {
  return (sql) => db.prepare(sql).raw().all();
}

/**
 * Creates another customer's database, which has only visits, and starts a load on it.
 * @param replicated waits until all nodes have the table, which a stale read needs
 */
export async function loadOther(db: Database, replicated: () => Promise<void>): Promise<Load> {
  await db.databases.create(OTHER);
  const other = db.database(OTHER);
  await other.exec("CREATE TABLE visit (id INTEGER PRIMARY KEY, order_id INTEGER)");
  await replicated();
  const read = async (query: Query) => void (await query("SELECT max(id) FROM visit"));
  return new Load(other, { randomOrder: () => 1, read });
}

export class Load {
  /** The ids of the visits that the cluster has acknowledged. */
  readonly acknowledged: number[] = [];
  #figures: LoadFigures = { readMs: 0, writeMs: 0, failures: [] };
  /** For each client, when its latest successful request began. */
  readonly #servedAtMs: number[] = [];
  readonly #clients: Promise<void>[];
  #wrong: unknown = null;
  #isStopped = false;

  constructor(db: Database, shop: Pick<Shop, "randomOrder" | "read">) {
    let visits = 0;
    const insert = db.prepare("INSERT INTO visit VALUES (?, ?)");
    const write = async () => {
      const id = ++visits;
      await insert.run(id, shop.randomOrder());
      this.acknowledged.push(id);
    };
    const readLatest = async () => {
      const id = this.acknowledged.at(-1);
      if (id === undefined) return;
      const rows = await queryOf(db)(`SELECT id FROM visit WHERE id = ${id}`);
      deepStrictEqual(rows, [[id]], `a read has missed the acknowledged visit ${id}`);
    };
    const stale = queryOf(db.with({ consistency: "stale" }));
    this.#clients = [
      this.#repeat("writeMs", write),
      this.#repeat("writeMs", write),
      this.#repeat("readMs", readLatest),
      this.#repeat("readMs", () => shop.read(stale)),
    ];
  }

  async #repeat(figure: "readMs" | "writeMs", request: () => Promise<void>): Promise<void> {
    const client = this.#servedAtMs.push(0) - 1;
    for (let sinceMs: number | null = null; !this.#isStopped; await sleep(PAUSE_MS)) {
      const startMs = performance.now();
      sinceMs ??= startMs;
      try {
        await request();
        this.#figures[figure] = Math.max(this.#figures[figure], performance.now() - sinceMs);
        this.#servedAtMs[client] = startMs;
        sinceMs = null;
      } catch (error) {
        // An SQL error, such as a missing table, is a wrong result too.
        if (error instanceof BalsaError) this.#figures.failures.push(error.code);
        else this.#wrong ??= error;
      }
    }
  }

  /** Whether each client has been served since this time, or has seen a wrong result. */
  isServedSince(timeMs: number): boolean {
    return this.#wrong !== null || this.#servedAtMs.every((atMs) => atMs >= timeMs);
  }

  /** Returns the figures since the last call. @throws the first wrong result */
  takeFigures(): LoadFigures {
    if (this.#wrong !== null) throw this.#wrong;
    const figures = this.#figures;
    this.#figures = { readMs: 0, writeMs: 0, failures: [] };
    return figures;
  }

  /** Checks that a database has the first `count` acknowledged writes. @throws AssertionError */
  async requireWrites(query: Query, count = this.acknowledged.length): Promise<void> {
    const found = new Set<unknown>();
    const last = this.acknowledged.reduce((max, id) => Math.max(max, id), 0);
    for (let from = 0; from <= last; from += CHECK_ROWS) {
      const range = `BETWEEN ${from} AND ${from + CHECK_ROWS - 1}`;
      for (const id of (await query(`SELECT id FROM visit WHERE id ${range}`)).flat())
        found.add(id);
    }
    const missing = this.acknowledged.slice(0, count).filter((id) => !found.has(id));
    if (missing.length === 0) return;
    const message = `${missing.length} acknowledged writes are missing, such as visit ${missing[0]}`;
    throw new AssertionError({ message });
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#clients);
  }
}
