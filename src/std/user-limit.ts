/** Users without any usage are forgotten when the number of users reaches a multiple of this. */
const PRUNE_USERS = 1_024;

/**
 * A resource limit shared between users.
 * A single user may consume the entire limit. Once it is reached, users who are using at most an
 * eighth of the limit are still admitted, until the total reaches twice the limit.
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

  of(user: string): number {
    return this.#byUser.get(user)?.amount ?? 0;
  }

  /** Adds to a user's usage. Pass a negative amount to release it. */
  add(user: string, amount: number): void {
    this.#total += amount;
    const used = this.#byUser.get(user);
    if (used === undefined) this.#addUser(user, amount);
    else used.amount += amount;
  }

  #addUser(user: string, amount: number): void {
    if (this.#byUser.size % PRUNE_USERS === 0) {
      for (const [other, used] of this.#byUser) if (used.amount === 0) this.#byUser.delete(other);
    }
    this.#byUser.set(user, { amount });
  }

  /** Whether the user exceeds their share, or would exceed it after adding `more`. */
  isExceeded(user: string, more = 0): boolean {
    const total = this.#total + more;
    if (total <= this.#limit) return false;
    const used = this.of(user) + more;
    return used > this.#limit / 8 || total > 2 * this.#limit;
  }
}
