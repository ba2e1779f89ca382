/**
 * What a database's earlier transactions have shown about its row locks. It predicts which reads
 * lead to writes, and decides when new transactions fall back to the database's lock
 * (docs/decisions/writes.md#row-locks).
 */

import type { Lock } from "./lock-set.ts";

/** How long new transactions lock the database, before they try row locks again. */
const FALLBACK_MS = 2_000;
/** The bounds of the balance. The fallback begins at the lower one. */
const BALANCE_MIN = -64;
const BALANCE_MAX = 256;
/** A set that reaches this size starts again. */
const REMEMBERED_MAX = 1_000;

export class LockHistory {
  /** The tables in which transactions have written what they had read. */
  readonly #updatedAfterRead = new Set<string>();
  /** The keys in those tables whose last holder only read them. */
  readonly #onlyRead = new Set<string>();
  /** The recent requests that have gained from row locks, minus those that have not. */
  #balance = 0;
  #fallbackUntilMs = Number.NEGATIVE_INFINITY;

  /** Whether a transaction that reads this key is likely to write it too. */
  mayBeWritten(key: string, table: string): boolean {
    return this.#updatedAfterRead.has(table) && !this.#onlyRead.has(key);
  }

  /** Records that a transaction writes something that it has read. */
  upgraded(table: string): void {
    remember(this.#updatedAfterRead, table);
  }

  /** Records a lock that a transaction had at its end. */
  released(key: string, { mode, table, writes }: Lock): void {
    if (writes) this.#onlyRead.delete(key);
    else if (mode !== "intent" && this.#updatedAfterRead.has(table)) remember(this.#onlyRead, key);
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

function remember(set: Set<string>, name: string): void {
  if (set.size >= REMEMBERED_MAX) set.clear();
  set.add(name);
}
