/** Tests that a node's processes together stay within the memory limit of their container. */

import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { childrenOf } from "../../support/clusters/process-tree.ts";

const MIB = 1024 * 1024;
const LIMIT_MIB = 512;
/**
 * Creating a cgroup needs privileges, so the node is only told of the limit, and the test measures
 * whether it is kept.
 */
const PRELOAD = `data:text/javascript,process.constrainedMemory=()=>${LIMIT_MIB * MIB}`;

/** A query that builds a string of this many MiB, and holds it while it counts. */
function large(mib: number): string {
  return `WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 300000)
    SELECT octet_length(group_concat(
      CASE WHEN x % 64 = 0 AND x <= ${mib * 1024} THEN printf('%.*c', 65536, 'x') END, '')) AS n FROM c`;
}

/** Returns the memory of a process that the kernel cannot reclaim, in MiB. */
function anonymousMib(pid: number): number {
  try {
    const status = readFileSync(`/proc/${pid}/status`, "utf8");
    return Number(/RssAnon:\s+(\d+)/.exec(status)?.[1] ?? 0) / 1024;
  } catch {
    return 0;
  }
}

test("with 512 MiB, eight large reads and a large write succeed without exceeding the limit together", async () => {
  await using cluster = await TestCluster.start({
    nodes: 1,
    args: ["--readers-min", "4", "--read-deadline-ms", "60000", "--write-deadline-ms", "60000"],
    env: { NODE_OPTIONS: `--import=${PRELOAD}` },
  });
  const pid = (await cluster.ready()).pid as number;
  const db = cluster.connect({ deadlineMs: 100_000 });
  let peakMib = 0;
  const sampler = setInterval(() => {
    const sum = [pid, ...childrenOf(pid)].reduce((mib, each) => mib + anonymousMib(each), 0);
    peakMib = Math.max(peakMib, sum);
  }, 20);
  const reads = Promise.all(Array.from({ length: 8 }, () => db.prepare(large(110)).get()));
  // On the same client, the write would wait for the reads.
  const write = cluster.connect({ deadlineMs: 100_000 }).exec(`CREATE TABLE t AS ${large(110)}`);
  const [rows] = await Promise.all([reads, write]).finally(() => clearInterval(sampler));
  expect(rows).toEqual(Array(8).fill({ n: 110 * MIB }));
  expect(peakMib).toBeGreaterThan(110);
  // The rest is for the programs' code, which the processes share.
  expect(peakMib).toBeLessThan(LIMIT_MIB - 40);
});
