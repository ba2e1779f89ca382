/** Tests that a cluster refreshes its planner statistics by itself. */

import { expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/command.ts";

const WAIT_MS = 60_000;
const SCHEMA = `
  CREATE TABLE event (id INTEGER PRIMARY KEY, account, at, archived);
  CREATE INDEX by_account ON event (account, at DESC); CREATE INDEX by_archived ON event (archived)`;
const FILL = `
  WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 20000)
  INSERT INTO event SELECT NULL, i % 2000, i, 0 FROM n`;
const QUERY = "SELECT id FROM event WHERE account = 7 AND archived = 0";

/** The order of the rows shows which index a read has used. */
async function usesAccounts(db: Database): Promise<boolean> {
  const [first, second] = await db.prepare(QUERY).all();
  return Number(first?.["id"]) > Number(second?.["id"]);
}

function untilRefreshed(cluster: Pick<TestCluster, "until">, db: Database): Promise<true> {
  return cluster.until("the plan did not change", WAIT_MS, async () => {
    return (await usesAccounts(db)) || null;
  });
}

test("every node gets new statistics after a table has grown, unless auto_analyze is off", async () => {
  const cluster = await TestCluster.start({ nodes: 2, directConnections: true });
  onTestFinished(() => cluster.stop());
  const db = cluster.connect({ deadlineMs: WAIT_MS });
  await db.databases.create("manual");
  const manual = db.database("manual");
  const at = ["--database", "manual", "--endpoints", cluster.endpoints.join()];
  expect((await balsa("setting", "auto_analyze", "off", ...at)).code).toBe(0);
  for (const each of [manual, db]) await each.exec(`${SCHEMA}; ${FILL}`);
  for (const { id } of cluster.nodes)
    await untilRefreshed(cluster, cluster.connectTo(id).with({ consistency: "session" }));
  expect(await usesAccounts(manual)).toBe(false);

  // A copy has the setting of its source.
  await db.databases.create("kept", { from: "manual" });
  expect((await balsa("setting", "auto_analyze", "on", ...at)).code).toBe(0);
  await db.databases.create("imported", { from: "manual" });
  await untilRefreshed(cluster, db.database("imported"));
  expect(await usesAccounts(db.database("kept"))).toBe(false);

  expect(await db.database("kept").prepare("PRAGMA optimize").all()).toEqual([]);
  expect(await usesAccounts(db.database("kept"))).toBe(true);
  await cluster.assertIdentical();
}, 180_000);
