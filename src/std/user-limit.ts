/**
 * A limit that users share. One user may use all of it. Once it is reached, users that have at most an eighth of it are still
 * admitted, until the total is twice the limit.
 */
export class UserLimit {
  readonly #limit: number;
  readonly #byUser = new Map<string, { amount: number }>();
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
    const used = this.#byUser.get(user);
    if (used === undefined) this.#byUser.set(user, { amount });
    else used.amount += amount;
  }

  /** Whether the user is over its share, or would be with `more`. */
  isExceeded(user: string, more = 0): boolean {
    const total = this.#total + more;
    if (total <= this.#limit) return false;
    const used = (this.#byUser.get(user)?.amount ?? 0) + more;
    return used > this.#limit / 8 || total > 2 * this.#limit;
  }
}
