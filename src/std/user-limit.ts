/**
 * A resource limit shared between users.
 * A single user may consume the entire limit. Once it is reached, users who are using at most an eighth of the limit are
 * still admitted, until the total reaches twice the limit.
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

  /** Adds to a user's usage. Pass a negative amount to release it. */
  add(user: string, amount: number): void {
    this.#total += amount;
    const used = this.#byUser.get(user);
    if (used === undefined) this.#byUser.set(user, { amount });
    else used.amount += amount;
  }

  /** Whether the user exceeds their share, or would exceed it after adding `more`. */
  isExceeded(user: string, more = 0): boolean {
    const total = this.#total + more;
    if (total <= this.#limit) return false;
    const used = (this.#byUser.get(user)?.amount ?? 0) + more;
    return used > this.#limit / 8 || total > 2 * this.#limit;
  }
}
