/**
 * A node whose log has an entry from a newer build asks for an upgrade, and does not report
 * divergence.
 */

import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { openLog } from "../../../src/log/open-log.ts";
import type { EntryKind } from "../../../src/raft/entry.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/command.ts";

const ADVICE = /newer version of Balsa .*upgrade Balsa/;
const DIVERGENCE = /diverg|differ|corrupt|damaged/i;

/**
 * Starts a single node after appending an entry to its log. The node commits the entry once it
 * leads.
 */
async function startWithEntry(kind: EntryKind, hex: string) {
  const cluster = await TestCluster.start({ nodes: 1 });
  onTestFinished(() => cluster.stop());
  const node = cluster.node(1);
  await cluster.connect().exec("CREATE TABLE t (n)");
  await node.stop();

  const log = openLog({ dir: join(node.dir, "log"), nodeId: 1 });
  const index = log.lastIndex() + 1;
  const entry = { index, term: log.term(index - 1), kind, payload: Buffer.from(hex, "hex") };
  await new Promise<void>((resolve) => log.append(null, [entry], resolve));
  await new Promise<void>((resolve) => log.close(resolve));

  const dump = await balsa("log", "dump", node.dir, "--from", `${index}`);
  expect(dump).toMatchObject({ code: 1, out: expect.stringMatching(ADVICE) });
  node.start();
  return { cluster, node, index };
}

test.for([
  // Version 6, with the empty field 30 as its action.
  ["an unknown action", "0806f20100"],
  // Version 99, with an action that this build knows.
  ["a required field that it does not know", "08636200"],
] as const)("a node stops serving when it encounters %s", async ([, hex]) => {
  const { cluster, node, index } = await startWithEntry("command", hex);
  const status = await cluster.until("the node did not ask for an upgrade", 60_000, async () => {
    const found = (await cluster.status()).nodes[0]?.status;
    return found && ADVICE.test(found.unavailableReason ?? "") ? found : null;
  });
  expect(status.appliedIndex).toBe(index - 1);
  const metrics = await (await fetch(`http://${node.endpoint}/metrics`)).text();
  expect(metrics).toMatch(/^balsa_digest_mismatches_total\S* 0$/m);
  await node.stop();
  expect(node.logTail(100)).toMatch(ADVICE);
  expect(node.logTail(100)).not.toMatch(DIVERGENCE);
});

test("a node exits when it encounters a membership change in an unknown format", async () => {
  const { node } = await startWithEntry("configuration", "6300");
  expect(await node.exited).toMatch(/^exit status [^0]/);
  expect(node.logTail(100)).toMatch(ADVICE);
  expect(node.logTail(100)).not.toMatch(DIVERGENCE);
});
