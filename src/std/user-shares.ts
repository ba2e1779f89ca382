/**
 * Divides a limit among users. A user may exceed an equal share only while the total is within the limit.
 * So a single user can use everything, and cannot lock out another. With n users the total stays below limit × (1 + ln n).
 */
export class UserShares {
  readonly #limit: number;
  /** Only users that hold something. */
  readonly #held = new Map<string, number>();
  #total = 0;

  constructor(limit: number) {
    this.#limit = limit;
  }

  /** Whether the user may take this amount in addition to what it holds. */
  allows(user: string, amount: number): boolean {
    if (this.#total + amount <= this.#limit) return true;
    const users = this.#held.size + (this.#held.has(user) ? 0 : 1);
    return (this.#held.get(user) ?? 0) + amount <= this.#limit / users;
  }

  add(user: string, amount: number): void {
    const held = (this.#held.get(user) ?? 0) + amount;
    this.#total += amount;
    if (held === 0) this.#held.delete(user);
    else this.#held.set(user, held);
  }

  release(user: string, amount: number): void {
    this.add(user, -amount);
  }
}
