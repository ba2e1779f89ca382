/**
 * Tests a disk that fails one write or sync of a node's log. The node halts and refuses to restart
 * with a log that may be incomplete. The other nodes continue, and no acknowledged write is lost.
 */

import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { afterEach, describe, expect, it } from "vitest";
import { FaultCluster } from "../../support/clusters/cluster.ts";
import { Load } from "../../support/histories/load.ts";
import { isSoak } from "../../support/runner/cases.ts";

const MAIN = fileURLToPath(new URL("../../../dist/cli/main.js", import.meta.url));
const LIMIT_MS = 60_000;
let cluster: FaultCluster;

afterEach((context) => cluster?.finish(context));

function markerOf(id: number): string {
  return join(cluster.dirOf(id), "log", "poisoned.json");
}

/** Makes the node behave as if the machine had rebooted. */
function restartMachine(id: number): void {
  const marker = JSON.parse(readFileSync(markerOf(id), "utf8"));
  writeFileSync(markerOf(id), JSON.stringify({ ...marker, bootId: "an earlier one" }));
}

/** Runs `balsa serve` on the node's directory and returns its output and exit status. */
function startByHand(id: number): { status: number | null; stderr: string } {
  const address = "127.0.0.1:4999";
  const given = ["--id", `${id}`, "--dir", cluster.dirOf(id), "--peers", `${id}=${address}`];
  try {
    execFileSync(process.execPath, [MAIN, "serve", ...given, "--listen", address], {
      stdio: "pipe",
      timeout: LIMIT_MS,
    });
    return { status: 0, stderr: "" };
  } catch (error) {
    const { status, stderr } = error as { status: number | null; stderr: Buffer };
    return { status, stderr: stderr.toString() };
  }
}

/** Writes more data than one log segment holds, unless node 1 halts first. */
async function fillSegments(): Promise<void> {
  const db = cluster.connect({ deadlineMs: LIMIT_MS });
  await db.exec("CREATE TABLE filling (content BLOB NOT NULL)");
  const insert = db.prepare("INSERT INTO filling VALUES (?)");
  for (let count = 0; count < 20 && cluster.isRunning(1); count += 1)
    await insert.run(Buffer.alloc(1024 * 1024, count));
}

describe("a failed disk", { tags: ["power-cut"], timeout: 300_000 }, () => {
  const ways: readonly [string, string, "machine" | "node"][] = [
    ["write to a segment", "dsync:*node1/log/*.wal@1", "machine"],
    ["sync of a new segment", "fdatasync:*node1/log/*.wal.new@1", "node"],
  ];

  it.for(isSoak ? ways : ways.slice(1))(
    "a node halts on the first failed %s",
    async ([, failing, restarted]) => {
      const powerCut = { realSync: false, fail: [failing], failOnDemand: true };
      cluster = await FaultCluster.start({ powerCut, directConnections: true });
      const load = new Load(cluster, { paceMs: isSoak ? 5 : 200 });
      await load.start();
      await load.progress(50);
      cluster.power?.startFailing();
      await fillSegments();
      await cluster.until("node 1 did not halt", LIMIT_MS, async () => {
        return cluster.isRunning(1) ? null : true;
      });
      cluster.power?.stopFailing();
      await load.progress(50);
      await load.stop();
      expect(cluster.logOf(1)).toMatch(/^balsa: node 1 has halted: LOG_POISONED: .*EIO.*runbooks/m);
      expect(JSON.parse(readFileSync(markerOf(1), "utf8"))).toMatchObject({ kind: "failed" });
      const { status, stderr } = startByHand(1);
      expect(status).toBe(1);
      expect(stderr).toMatch(/^balsa: LOG_POISONED: .*EIO.*runbooks\.md#a-disk-fails$/m);
      if (restarted === "machine") restartMachine(1);
      await cluster.restart(1);
      await cluster.recovered();
      await load.readAll();
      load.expectLinearizable();
      await cluster.caughtUp();
      // Without a reboot, the node discarded its log and was readmitted. After a reboot, it kept
      // its log.
      const kept = readdirSync(cluster.dirOf(1)).filter((name) => name.startsWith("log.damaged"));
      expect(kept).toHaveLength(restarted === "node" ? 1 : 0);
      const [first, ...others] = await cluster.contents();
      for (const other of others) expect(other).toBe(first);
    },
  );
});
