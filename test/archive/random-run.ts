/**
 * Makes random writes while injecting faults into the archiving nodes, then restores random
 * entries.
 */

import { expect } from "vitest";
import { readCoverage } from "../../src/archive/coverage.ts";
import type { ObjectStore } from "../../src/archive/store.ts";
import { randomOf } from "../support/runner/random.ts";
import { ArchivingCluster, type ArchivingNode } from "./harness.ts";

const STEPS = 60;

export interface RandomRun {
  readonly seed: number;
  /** Number of random entries to restore. */
  readonly restores: number;
  readonly store?: (dir: string) => ObjectStore;
}

export async function expectRandomRun({ seed, restores, store }: RandomRun): Promise<void> {
  const cluster = await ArchivingCluster.open(3, store);
  try {
    const random = randomOf(seed);
    const below = (count: number) => Math.floor(random() * count);
    cluster.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a INTEGER)");
    for (const node of cluster.nodes) failAtRandom(node, random);
    const calls: Promise<void>[] = [];
    for (let step = 0; step < STEPS; step += 1) {
      for (let count = below(4); count > 0; count -= 1) cluster.write(anyWrite(below));
      if (random() < 0.1) cluster.leader = 1 + below(3);
      const node = cluster.node(1 + below(3));
      if (random() < 0.1) node.isBehind = !node.isBehind;
      if (random() < 0.3) node.compact();
      if (random() < 0.2) calls.push(expectArchived(cluster, node));
      cluster.nowMs += below(4_000);
      // Run the archivers concurrently, so that their requests interleave.
      await Promise.all(cluster.nodes.map(({ archiver }) => archiver.tick()));
    }
    for (const node of cluster.nodes) {
      node.store.fault = () => {};
      node.isBehind = false;
    }
    const last = cluster.write("INSERT INTO t (a) VALUES (0)");
    await cluster.pass(300_000);
    await Promise.all(calls);
    const coverage = await cluster.verify();
    // Two nodes may start the archive at the same time, and one may be killed before it closes the
    // gap.
    for (const { reason } of coverage.gaps) expect(reason).toMatch(/archive begins/);
    expect(coverage.parts.at(-1)).toMatchObject({ last });
    expect(coverage.damaged).toEqual([]);
    const first = coverage.parts.at(-1)?.bases[0]?.index ?? 0;
    for (let count = 0; count < restores; count += 1) {
      const index = first + below(last - first + 1);
      const { digest } = await cluster.restore({ kind: "index", index });
      expect(digest, `entry ${index}`).toBe(cluster.digests.get(index));
    }
  } catch (error) {
    throw new Error(`seed ${seed}`, { cause: error });
  } finally {
    await cluster.close();
  }
}

/**
 * Calls `archived` for the newest entry. If the call succeeds, the archive must contain the entry.
 */
async function expectArchived(cluster: ArchivingCluster, { archiver }: ArchivingNode) {
  const index = cluster.writer.log.length;
  const isArchived = await archiver.archived(index, 1_000).then(
    () => true,
    () => false,
  );
  if (!isArchived) return;
  const { parts } = await readCoverage(cluster.archive);
  expect(parts.at(-1)?.last).toBeGreaterThanOrEqual(index);
}

function anyWrite(below: (count: number) => number): string {
  const kinds = [
    `INSERT INTO t (a) VALUES (${below(1_000)}), (random())`,
    `UPDATE t SET a = a + 1 WHERE id % 3 = ${below(3)} OR id = 1`,
    `DELETE FROM t WHERE id = (SELECT max(id) FROM t); INSERT INTO t (a) VALUES (${below(9)})`,
  ];
  return kinds[below(kinds.length)] ?? "";
}

/** Randomly fails requests, drops responses, and kills the node between requests. */
function failAtRandom(node: ArchivingNode, random: () => number): void {
  node.store.fault = (operation, stage) => {
    const chance = random();
    if (chance < 0.03) {
      node.restart();
      throw new Error("killed");
    }
    if (chance < 0.12) throw new Error(stage === "before" ? "503" : `no answer to ${operation}`);
  };
}
