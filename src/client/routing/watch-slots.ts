/**
 * Limits the queries of a client's watches that run at once, so that they leave room for its other
 * calls.
 */

import { MAIN } from "../../model/databases.ts";
import { Semaphore } from "../../std/semaphore.ts";

export class WatchSlots {
  readonly #all: Semaphore;
  /**
   * A named database gets only half of the slots, so that its slow queries cannot stop the watches
   * of the others.
   */
  readonly #share: number;
  readonly #named = new Map<string, { readonly slots: Semaphore; users: number }>();

  constructor(count: number) {
    this.#all = new Semaphore(count);
    this.#share = Math.ceil(count / 2);
  }

  /** Resolves when a slot is free. The caller must call `release` afterwards. */
  async acquire(database: string): Promise<void> {
    if (database !== MAIN) {
      const own = this.#named.get(database) ?? { slots: new Semaphore(this.#share), users: 0 };
      this.#named.set(database, own);
      own.users += 1;
      await own.slots.acquire();
    }
    await this.#all.acquire();
  }

  release(database: string): void {
    this.#all.release();
    const own = this.#named.get(database);
    own?.slots.release();
    if (own !== undefined && --own.users === 0) this.#named.delete(database);
  }
}
