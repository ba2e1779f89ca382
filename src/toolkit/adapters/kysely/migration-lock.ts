/**
 * A lease that serializes migrations across application instances. The row in Kysely's lock table
 * stores its expiry time.
 */

import type { MigrationLockOptions } from "kysely";
import type { Database } from "../../../client/index.ts";
import { BalsaError } from "../../../model/errors.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import { clearTimeout, setInterval, sleep } from "../../../std/timers.ts";

/**
 * How long the lock outlives a crashed process. Must exceed the longest time for which another
 * write can delay a renewal.
 */
const LEASE_SECONDS = 60;
const RENEW_MS = 10_000;
const POLL_MS = 200;
const ATTEMPTS_MAX = 3_000;

export class MigrationLock {
  readonly #db: Database;
  /** The timer that renews the lease, or null if this instance does not hold the lock. */
  #renewal: NodeJS.Timeout | null = null;

  constructor(db: Database) {
    this.#db = db.with({ deadlineMs: LEASE_SECONDS * 1000 });
  }

  /**
   * Acquires the lock.
   * @throws BalsaError DEADLINE_EXCEEDED if another instance holds it for more than ten minutes
   */
  async acquire(lock: MigrationLockOptions): Promise<void> {
    const lease = `unixepoch() + ${LEASE_SECONDS}`;
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
      if (await this.#set(lock, lease, "is_locked < unixepoch()")) {
        // A failed renewal is harmless: the next one still comes before the lease expires.
        const renew = () => void this.#set(lock, lease, "is_locked > 0").catch(() => {});
        this.#renewal = setInterval(renew, RENEW_MS).unref();
        return;
      }
      await sleep(POLL_MS);
    }
    const message =
      "another instance has been migrating for ten minutes: try again when it has finished";
    throw new BalsaError("DEADLINE_EXCEEDED", message);
  }

  /** Releases the lock if it is held. Kysely calls this even if `acquire` failed. */
  async release(lock: MigrationLockOptions): Promise<void> {
    if (this.#renewal === null) return;
    clearTimeout(this.#renewal);
    this.#renewal = null;
    await this.#set(lock, "0", "true");
  }

  async #set(lock: MigrationLockOptions, value: string, condition: string): Promise<boolean> {
    const sql = `UPDATE ${quoteName(lock.lockTable)} SET is_locked = ${value} WHERE id = ? AND ${condition}`;
    return (await this.#db.prepare(sql).run(lock.lockRowId)).changes > 0;
  }
}
