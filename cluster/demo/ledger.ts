/** Concurrent writers that record which of their numbered rows were acknowledged. */

import { BalsaError, type Database } from "balsa";

/** The table has no UNIQUE constraint, so that duplicate writes are visible. */
export const LEDGER = `CREATE TABLE ledger (
  id INTEGER PRIMARY KEY,
  writer INTEGER NOT NULL,
  seq INTEGER NOT NULL,
  at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP,
  random INTEGER NOT NULL DEFAULT (random())
)`;

export class Writers {
  /** Acknowledged row numbers of each writer. */
  readonly acknowledged: number[][];
  /** Row numbers with an unknown outcome. */
  readonly unknown: Set<number>[];
  /** The number of writes that failed without taking effect. */
  refused = 0;
  count = 0;
  readonly #db: Database;
  #running: Promise<unknown> = Promise.resolve();
  #stopping = false;
  #lastAt = 0;
  #gapMs = 0;

  constructor(db: Database, writers: number) {
    this.#db = db;
    this.acknowledged = Array.from({ length: writers }, () => []);
    this.unknown = Array.from({ length: writers }, () => new Set());
  }

  start(): void {
    this.#lastAt = performance.now();
    this.#running = Promise.all(this.acknowledged.map((_, writer) => this.#write(writer)));
  }

  /** Resets the measurement of the longest gap between acknowledgements. */
  resetGap(): void {
    this.#gapMs = 0;
  }

  get gapMs(): number {
    return this.#gapMs;
  }

  /** Resolves when each writer has finished its current row. */
  async stop(): Promise<void> {
    this.#stopping = true;
    this.#gapMs = Math.max(this.#gapMs, performance.now() - this.#lastAt);
    await this.#running;
  }

  async #write(writer: number): Promise<void> {
    const insert = this.#db.prepare("INSERT INTO ledger (writer, seq) VALUES (?, ?)");
    for (let seq = 1; !this.#stopping; seq++) {
      try {
        await insert.run(writer, seq);
        this.#acknowledge(writer, seq);
      } catch (error) {
        if (!(error instanceof BalsaError)) throw error;
        if (error.outcome === "unknown") this.unknown[writer]?.add(seq);
        else this.refused++;
      }
    }
  }

  #acknowledge(writer: number, seq: number): void {
    const now = performance.now();
    this.#gapMs = Math.max(this.#gapMs, now - this.#lastAt);
    this.#lastAt = now;
    this.acknowledged[writer]?.push(seq);
    this.count++;
  }
}
