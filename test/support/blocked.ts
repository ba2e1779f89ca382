/** Waits for a request that is blocked on a test cluster. */

import type { Activity } from "../../src/client/index.ts";
import type { TestCluster } from "../../src/testing/cluster.ts";

/** Resolves with a request that waits for an idle transaction, and with that transaction. */
export function untilBlocked(cluster: TestCluster): Promise<[waiter: Activity, holder: Activity]> {
  return cluster.until("no request was blocked", 30_000, async () => {
    const { requests } = await cluster.admin.activity();
    const holder = requests.find(({ state, blocks }) => state === "idle" && blocks > 0);
    const waiter = requests.find(({ blockedBy }) => blockedBy === holder?.id);
    return holder && waiter ? [waiter, holder] : null;
  });
}
