/** Three Balsa nodes, one of which runs in this process and serves its session reads. */

import { join } from "node:path";
import type { EmbeddedNode } from "../../../src/embedded/index.ts";
import type { TestCluster } from "../../../src/testing/index.ts";

export type EmbeddedRole = "leader" | "follower";

/** Moves a node of the cluster into this process. */
export async function embed(
  root: string,
  cluster: TestCluster,
  role: EmbeddedRole,
  procedures?: string,
): Promise<EmbeddedNode> {
  const { openNode }: typeof import("../../../src/embedded/index.ts") = await import(
    join(root, "dist/embedded/index.js")
  );
  const { id, dir, endpoint: listen } = cluster.node(3);
  await cluster.node(id).stop();
  const peers = new Map(cluster.nodes.map((node) => [node.id, node.endpoint]));
  const node = await openNode({
    id,
    dir,
    listen,
    peers,
    procedures,
    localReads: true,
    logLevel: "error",
  });
  await node.db.ready();
  await cluster.voter(id);
  await cluster.admin.transferLeadership(role === "leader" ? id : 1);
  return node;
}
