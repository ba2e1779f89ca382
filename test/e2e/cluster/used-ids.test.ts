/** Tests that a cluster remembers the node ids that it has used. */

import { expect, onTestFinished, test } from "vitest";
import { recoverNode } from "../../../src/server/recover-node.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

test("the highest id outlasts its member and balsa recover, and a later leader knows it", async () => {
  const cluster = await TestCluster.start({ nodes: 1, directConnections: true });
  onTestFinished(() => cluster.stop());
  const { admin } = cluster;
  expect((await admin.leader()).highestId).toBe(1);
  for (const id of [8, 9]) {
    const step = { kind: "add", id, address: `127.0.0.1:${id}`, learner: true } as const;
    await admin.changeMembers({ steps: [step], beforeStart: true });
  }
  await admin.changeMembers({ steps: [{ kind: "remove", id: 9 }] });
  expect((await admin.leader()).highestId).toBe(9);

  await cluster.stopNodes();
  await recoverNode(cluster.node(1).dir);
  cluster.node(1).start();
  await cluster.leader();
  const { id } = await cluster.add();
  await admin.transferLeadership(id);
  const { nodes } = await admin.status();
  const views = nodes.flatMap(({ status }) => status ?? []);
  const view = { highestId: 9, members: [{ id: 1 }, { id }] };
  expect(views).toMatchObject([view, view]);
});
