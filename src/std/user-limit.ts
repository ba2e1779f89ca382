/**
 * A limit that users share. One user may use all of it. Once it is reached, users that have at most an eighth of it are still
 * admitted, until the total is twice the limit.
 */
export class UserLimit {
  readonly #limit: number;
  readonly #byUser = new Map<string, number>();
  #total = 0;

  constructor(limit: number) {
    this.#limit = limit;
  }

  get total(): number {
    return this.#total;
  }

  /** A negative amount releases. */
  add(user: string, amount: number): void {
    this.#total += amount;
    const used = (this.#byUser.get(user) ?? 0) + amount;
    this.#byUser.set(user, used);
  }

  /** Whether the user is over its share, or would be with `more`. */
  isExceeded(user: string, more = 0): boolean {
    const total = this.#total + more;
    if (total <= this.#limit) return false;
    const used = (this.#byUser.get(user) ?? 0) + more;
    return used > this.#limit / 8 || total > 2 * this.#limit;
  }
}
