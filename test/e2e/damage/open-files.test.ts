/** Tests a node that runs out of file descriptors. */

import { execFileSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { afterEach, expect, it } from "vitest";
import { FaultCluster } from "../../support/clusters/cluster.ts";
import { childrenOf } from "../../support/clusters/process-tree.ts";

const LIMIT_MS = 60_000;
let cluster: FaultCluster;

afterEach((context) => cluster?.finish(context));

/** Sets the process's limit on open files. A count of null restores the hard limit. */
function limitFiles(pid: number, count: number | null): void {
  const limit = ["--pid", `${pid}`, "--output", "HARD", "--noheadings", "--nofile"];
  const hard = execFileSync("prlimit", limit).toString().trim();
  execFileSync("prlimit", ["--pid", `${pid}`, `--nofile=${count ?? hard}:${hard}`]);
}

it("a leader that runs out of file descriptors transfers leadership, and recovers when the limit is raised", {
  tags: ["linux"],
}, async () => {
  cluster = await FaultCluster.start({ directConnections: true });
  const db = cluster.connect({ deadlineMs: 30_000 });
  await db.exec("CREATE TABLE item (id INTEGER PRIMARY KEY, content BLOB NOT NULL)");
  const write = async (count: number) => {
    const insert = db.prepare("INSERT INTO item(content) VALUES (?)");
    for (let at = 0; at < count; at += 1) await insert.run(Buffer.alloc(1024 * 1024, at));
  };
  const leader = await cluster.leader();
  const pids = cluster.ids.map((id) => cluster.pidOf(id));
  const pid = cluster.pidOf(leader) ?? 0;
  limitFiles(pid, readdirSync(`/proc/${pid}/fd`).length);
  // Write more than the current and the preallocated segment can hold.
  await write(50);
  expect(await cluster.leader()).not.toBe(leader);
  const children = childrenOf(pid);
  limitFiles(pid, 16);
  for (const child of children) process.kill(child, "SIGKILL");
  await cluster.until("its writer was not missed", LIMIT_MS, async () => {
    return cluster.logOf(leader).includes("the writer ran out of disk space") || null;
  });
  await write(2);
  limitFiles(pid, null);
  await cluster.recovered(LIMIT_MS);
  await cluster.caughtUp(LIMIT_MS);
  expect(await db.prepare("SELECT count(*) AS n FROM item").get()).toEqual({ n: 52 });
  expect(cluster.ids.map((id) => cluster.pidOf(id))).toEqual(pids);
  const [first, ...others] = await cluster.contents();
  for (const other of others) expect(other).toBe(first);
});
