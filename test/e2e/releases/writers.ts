/** Clients that keep writing during an upgrade. */

import { setTimeout as sleep } from "node:timers/promises";
import type { Database } from "../../../src/client/index.ts";
import { isSoak } from "../../support/runner/cases.ts";

const THROTTLE_MS = 100;
const INSERT = "INSERT INTO event (writer, n, noise) VALUES (?, ?, random())";

/** The writers pause after each write, which saves CPU time. */
let isThrottled = !isSoak;

/** Runs a step that must meet writes in progress. */
export function underFullLoad<T>(step: () => Promise<T>): Promise<T> {
  isThrottled = false;
  return step().finally(() => (isThrottled = !isSoak));
}

/**
 * Inserts the numbers from 0 until it is stopped or a write fails. Every fifth write is a
 * transaction.
 */
export function startWriter(db: Database, id: number) {
  const writer = { acknowledged: 0, isRunning: true, error: null as unknown };
  const write = async () => {
    for (; writer.isRunning; writer.acknowledged += 1) {
      if (isThrottled) await sleep(THROTTLE_MS);
      const n = writer.acknowledged;
      if (n % 5 > 0) await db.prepare(INSERT).run(id, n);
      else await db.transaction((tx) => tx.prepare(INSERT).run(id, n), { retries: 20 });
    }
  };
  const ended = write().catch((error: unknown) => {
    writer.error = error;
  });
  return Object.assign(writer, { ended });
}
