/**
 * What a database's earlier transactions have shown about its row locks. It decides when new ones
 * fall back to the database's lock (docs/decisions/writes.md#row-locks).
 */

/** How long new transactions lock the database, before they try row locks again. */
const FALLBACK_MS = 2_000;
/** The bounds of the balance. The fallback begins at the lower one. */
const BALANCE_MIN = -64;
const BALANCE_MAX = 256;
const TABLES_MAX = 1_000;

export class LockHistory {
  #updatedAfterRead = new Set<string>();
  /** The recent requests that have gained from row locks, minus those that have not. */
  #balance = 0;
  #fallbackUntilMs = Number.NEGATIVE_INFINITY;

  /** See `LockTableParts`. */
  get updatedAfterRead(): Set<string> {
    if (this.#updatedAfterRead.size > TABLES_MAX) this.#updatedAfterRead = new Set();
    return this.#updatedAfterRead;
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
