/** Tests that a user cannot delay their own removal. */

import { expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { sideWritersOf } from "../../support/clusters/process-tree.ts";

const ENDLESS =
  "CREATE TABLE t AS WITH RECURSIVE c(x) AS (VALUES (1) UNION ALL SELECT x FROM c) SELECT count(*) FROM c";

test("an administrator is removed although their long-running statement holds the writer", async () => {
  await using cluster = await TestCluster.start({ nodes: 1, tls: true, directConnections: true });
  const { admin } = cluster;
  await admin.addUser("thief", "admin");
  const thief = cluster.connect({ token: await admin.addToken("thief") });
  const long = { longRunning: true, deadlineMs: 3_600_000 };
  const ended = thief.exec(ENDLESS, long).catch((error) => error.code);
  await cluster.until("the statement did not start", 30_000, async () => {
    const { requests } = await admin.activity();
    return (
      requests.find(({ sql, state }) => sql?.includes("RECURSIVE") && state === "running") ?? null
    );
  });
  await admin.removeUser("thief");
  expect(await ended).toBe("UNAUTHENTICATED");
});

test("a removed user's long write is stopped in its side writer", async () => {
  await using cluster = await TestCluster.start({ nodes: 1, tls: true, directConnections: true });
  const { admin } = cluster;
  await cluster.connect().databases.create("shop");
  await admin.addUser("thief", "admin");
  const thief = cluster.connect({ token: await admin.addToken("thief") }).database("shop");
  const long = { longRunning: true, deadlineMs: 3_600_000 };
  const ended = thief.exec(ENDLESS, long).catch((error) => error.code);
  const sideWriters = () => sideWritersOf(cluster.node(1).pid);
  await expect.poll(sideWriters).toHaveLength(1);
  await admin.removeUser("thief");
  expect(await ended).toBe("UNAUTHENTICATED");
  await expect.poll(sideWriters).toEqual([]);
});
