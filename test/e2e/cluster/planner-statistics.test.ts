/** Tests that a cluster refreshes its planner statistics by itself. */

import { expect, onTestFinished, test } from "vitest";
import { ClusterAdmin, connect, type Database } from "../../../src/client/index.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/command.ts";
import { unpackProgram } from "../../releases/stored-data.ts";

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

test("0.3.0 applies PRAGMA optimize, and automatic refreshes wait until no member runs it", async () => {
  const dir = unpackProgram("0.3.0");
  onTestFinished(() => removeDirectory(dir));
  const old: typeof import("../../../src/testing/index.ts") = await import(
    `${dir}/dist/testing/index.js`
  );
  const cluster = await old.TestCluster.start({ nodes: 2, directConnections: true });
  const { endpoints } = cluster;
  const admin = new ClusterAdmin({ endpoints, deadlineMs: WAIT_MS });
  const db = connect({ endpoints, deadlineMs: WAIT_MS });
  onTestFinished(async () => {
    await Promise.all([db.close({ deadlineMs: 0 }), admin.close()]);
    await cluster.stop();
  });
  const upgrade = async (id: number) => {
    await cluster.node(id).stop();
    cluster.nodes[id - 1] = new NodeProcess(cluster.node(id).options);
    cluster.node(id).start();
    await cluster.caughtUp();
    await cluster.until("node 1 does not lead", WAIT_MS, () =>
      admin.transferLeadership(1).catch(() => null),
    );
  };
  await upgrade(1);
  await expect(admin.set("auto_analyze", "off")).rejects.toThrow(/until every member .* 0\.4\.0/);
  await db.databases.create("waiting");
  const waiting = db.database("waiting");
  for (const each of [waiting, db]) await each.exec(`${SCHEMA}; ${FILL}`);
  await db.exec("PRAGMA optimize");
  await db.exec(`CREATE TABLE copy AS ${QUERY}`);
  const verified = await balsa("verify", "--endpoints", endpoints.join());
  expect(verified.code, verified.out + verified.err).toBe(0);
  expect(await usesAccounts(waiting)).toBe(false);

  await upgrade(2);
  await untilRefreshed(cluster, waiting);
  expect(cluster.logTail(10_000)).not.toMatch(/diverg/);
}, 180_000);
