/**
 * What a database's earlier transactions have shown about its row locks. It predicts which reads
 * lead to writes, and decides when new transactions fall back to the database's lock
 * (docs/decisions/writes.md#row-locks).
 */

import { UNLIKELY } from "./lock-order.ts";
import type { Lock } from "./lock-set.ts";

/** How long new transactions lock the database, before they try row locks again. */
const FALLBACK_MS = 2_000;
/** The bounds of the balance. The fallback begins at the lower one. */
const BALANCE_MIN = -64;
const BALANCE_MAX = 256;
/** The number of tables, and of keys, that are remembered. */
const REMEMBERED_MAX = 2_000;
/** The weight of the latest read in the moving average of its table. */
const WEIGHT = 1 / 8;

export class LockHistory {
  /** For each table, the share of recent reads whose transaction then wrote what it had read. */
  readonly #writeRates = new Map<string, number>();
  /** For each key, whether its last reader then wrote it. The oldest keys come first. */
  readonly #wasWritten = new Map<string, boolean>();
  /** The recent requests that have gained from row locks, minus those that have not. */
  #balance = 0;
  #fallbackUntilMs = Number.NEGATIVE_INFINITY;

  /** Estimates how likely a transaction that reads this key is to write it too, from 0 to 1. */
  writeRate(key: string, table: string): number {
    const wasWritten = this.#wasWritten.get(key);
    if (wasWritten === true) return 1;
    const rate = this.#writeRates.get(table) ?? 0;
    // Among keys that were only read, their tables decide.
    return wasWritten === false ? rate * UNLIKELY : rate;
  }

  /** Records that a transaction writes something that it has read. */
  upgraded(key: string, table: string): void {
    const rate = this.#writeRates.get(table) ?? 0;
    this.#writeRates.set(table, rate + (1 - rate) * WEIGHT);
    this.#remember(key, true);
    if (this.#writeRates.size > REMEMBERED_MAX) this.#writeRates.clear();
  }

  /** Records a lock that a transaction had at its end. */
  released(key: string, { mode, table, writes }: Lock): void {
    if (mode === "intent" || writes) return;
    const rate = this.#writeRates.get(table);
    if (rate !== undefined) this.#writeRates.set(table, rate * (1 - WEIGHT));
    this.#remember(key, false);
  }

  #remember(key: string, wasWritten: boolean): void {
    const keys = this.#wasWritten;
    if (keys.set(key, wasWritten).size <= REMEMBERED_MAX) return;
    for (const old of [...keys.keys()].slice(0, REMEMBERED_MAX / 2)) keys.delete(old);
  }

  isFallingBack(timeMs: number): boolean {
    return timeMs < this.#fallbackUntilMs;
  }

  /** Counts a step that the database's lock could have delayed. */
  gained(): void {
    this.#balance = Math.min(BALANCE_MAX, this.#balance + 1);
  }

  /** Counts requests that would have cost less with the database's lock. */
  lost(count: number, timeMs: number): void {
    this.#balance -= count;
    if (this.#balance > BALANCE_MIN) return;
    this.#balance = 0;
    this.#fallbackUntilMs = timeMs + FALLBACK_MS;
  }
}
