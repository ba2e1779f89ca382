/** A mover that can be killed, and a load that checks every result, for the tests of shards. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import type { Database } from "balsa";
import type { MoveProgress, ShardAdmin } from "balsa/shards";
import { expect, onTestFinished } from "vitest";
import { isSoak } from "../../support/runner/cases.ts";

export const LEDGER = "CREATE TABLE ledger (id INTEGER PRIMARY KEY, n INTEGER)";
/** The pause between the writes of one caller, which leaves CPU time for the move. */
const PACE_MS = isSoak ? 0 : 100;

/** Starts a move in another process, which dies just before the given step. */
export async function killMoverAt(
  step: MoveProgress["step"],
  url: string,
  database: string,
  to: string,
  maxPauseMs = 60_000,
): Promise<void> {
  const program = `
    import { ShardAdmin } from "balsa/shards";
    const onProgress = ({ step }) => step === "${step}" && process.kill(process.pid, "SIGKILL");
    const admin = new ShardAdmin(process.argv[1], { deadlineMs: 60000 });
    await admin.move("${database}", "${to}", { onProgress, maxPauseMs: ${maxPauseMs} }).finally(() => admin.close());`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", program, url], {
    stdio: "inherit",
  });
  expect(await once(child, "exit")).toEqual([null, "SIGKILL"]);
}

export async function ownersOf(admin: ShardAdmin, database: string): Promise<string[]> {
  const { shards } = await admin.status();
  return shards.filter(({ databases }) => databases?.includes(database)).map(({ name }) => name);
}

/**
 * Appends to the ledger with plain writes and both kinds of transaction, and checks that reads see
 * each write.
 */
export class LedgerLoad {
  readonly #db: Database;
  readonly #acknowledged: number[] = [];
  readonly #errors: unknown[] = [];
  readonly #running: Promise<unknown>;
  #next = 0;
  #isStopped = false;

  constructor(db: Database) {
    this.#db = db;
    const insert = (n: number) => (on: Pick<Database, "sql">) =>
      on.sql`INSERT INTO ledger (n) VALUES (${n})`.run();
    this.#running = Promise.all([
      this.#repeat((n) => insert(n)(db), db.with({ consistency: "session" })),
      this.#repeat((n) => db.transaction(insert(n), { retries: 20 }), db),
      this.#repeat((n) => db.transaction(insert(n), { retries: 20, locking: "rows" }), db),
    ]).catch((error) => this.#errors.push(error));
    onTestFinished(() => {
      this.#isStopped = true;
    });
  }

  async #repeat(write: (n: number) => Promise<unknown>, reader: Database): Promise<void> {
    while (!this.#isStopped) {
      const n = this.#next++;
      await write(n);
      const count = this.#acknowledged.push(n);
      expect(
        (await reader.sql`SELECT max(id) AS id FROM ledger`.get())?.["id"],
      ).toBeGreaterThanOrEqual(count);
      await sleep(PACE_MS);
    }
  }

  /** Waits until more writes have succeeded. */
  async progress(): Promise<void> {
    const target = this.#acknowledged.length + 9;
    await expect
      .poll(() => this.#errors.length > 0 || this.#acknowledged.length >= target)
      .toBe(true);
    expect(this.#errors).toEqual([]);
  }

  /** Checks that no call has failed, and that each write took effect once. */
  async finish(): Promise<void> {
    await this.progress();
    this.#isStopped = true;
    await this.#running;
    expect(this.#errors).toEqual([]);
    const stored = (await this.#db.sql`SELECT n FROM ledger ORDER BY n`.raw()).flat();
    expect(stored).toEqual(this.#acknowledged.sort((one, other) => one - other));
  }
}
