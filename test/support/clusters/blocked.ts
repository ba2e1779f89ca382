/** Inspects the requests of a test cluster, and waits for its locks to be in a certain state. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { Activity, Database, Transaction } from "../../../src/client/index.ts";
import type { TestCluster } from "../../../src/testing/cluster.ts";

/**
 * Lists the active requests without the nodes' own, such as a check of the planner statistics,
 * which can arrive at any time and waits for locks like any other write.
 */
export async function clientRequests({ admin }: TestCluster): Promise<Activity[]> {
  return (await admin.activity()).requests.filter(({ client }) => client !== undefined);
}

/** Resolves with a request that waits for an idle transaction, and with that transaction. */
export function untilBlocked(cluster: TestCluster): Promise<[waiter: Activity, holder: Activity]> {
  return cluster.until("no request was blocked", 30_000, async () => {
    const requests = await clientRequests(cluster);
    const holder = requests.find(({ state, blocks }) => state === "idle" && blocks > 0);
    const waiter = requests.find(({ blockedBy }) => blockedBy === holder?.id);
    return holder && waiter ? [waiter, holder] : null;
  });
}

/**
 * Undoes the contention of earlier tests, after which new transactions would lock the database. It
 * waits until they lock rows again, and sends enough steps that a few waits do not change that.
 */
export async function endFallback(cluster: TestCluster, db: Database): Promise<void> {
  const outside = AsyncLocalStorage.snapshot();
  const locking = { locking: "rows" } as const;
  const read = (tx: Transaction) => tx.exec("SELECT 1");
  const overlaps = async (tx: Transaction) => {
    await read(tx);
    await outside(() => db.with({ deadlineMs: 200 }).transaction(read, locking));
    return true;
  };
  await cluster.until("transactions did not lock rows", 30_000, () =>
    db.transaction(overlaps, locking).catch(() => null),
  );
  await Promise.all(Array.from({ length: 40 }, () => db.transaction(read, locking)));
}
