/** Tests which reports of terms confirm a leader's reads. */

import { expect, test } from "vitest";
import { Confirmations } from "../../src/client/call/confirmations.ts";

const QUORUM = { cluster: "ours", leader: 1, term: 5, index: 0, outgoing: [] as number[] };

function aQuorum(voters: number[], outgoing: number[] = []) {
  const confirmations = new Confirmations({ ...QUORUM, voters, outgoing });
  /** Begins a read, and returns a function that tells whether it is confirmed. */
  const read = () => {
    const { probe } = confirmations.ticket();
    return () => confirmations.isConfirmed(probe);
  };
  const report = (probe: number, node: number, term = 5, cluster = "ours") =>
    confirmations.count(probe, { cluster, node, term });
  return { read, report, probe: () => confirmations.startProbe() };
}

/** Whether a read is confirmed after these nodes have reported the leader's term. */
function isConfirmedBy(nodes: number[], voters: number[], outgoing: number[] = []): boolean {
  const { read, report, probe } = aQuorum(voters, outgoing);
  const isConfirmed = read();
  const number = probe();
  for (const node of nodes) report(number, node);
  return isConfirmed();
}

test("a read needs a majority, which includes the leader", () => {
  expect(isConfirmedBy([], [1])).toBe(true);
  expect(isConfirmedBy([], [1, 2])).toBe(false);
  expect(isConfirmedBy([3], [1, 2, 3])).toBe(true);
  expect(isConfirmedBy([3], [1, 2, 3, 4])).toBe(false);
  expect(isConfirmedBy([3, 5], [1, 2, 3, 4, 5])).toBe(true);
});

test.each([0, 4, 6])("a report of term %i does not confirm the leader of term 5", (term) => {
  const { read, report, probe } = aQuorum([1, 2, 3]);
  const isConfirmed = read();
  expect(report(probe(), 2, term)).toBe(false);
  expect(isConfirmed()).toBe(false);
});

test("a node of another cluster confirms nothing", () => {
  const { read, report, probe } = aQuorum([1, 2, 3]);
  const isConfirmed = read();
  expect(report(probe(), 2, 5, "theirs")).toBe(false);
  expect(isConfirmed()).toBe(false);
});

test("each node counts once, and so does the leader", () => {
  expect(isConfirmedBy([2, 2], [1, 2, 3, 4, 5])).toBe(false);
  expect(isConfirmedBy([1], [1, 2, 3])).toBe(false);
});

test("a node that is not a voter does not count, even if it leads", () => {
  expect(isConfirmedBy([4], [1, 2, 3])).toBe(false);
  expect(isConfirmedBy([2], [2, 3, 4])).toBe(false);
});

test("a joint configuration needs a majority of both halves", () => {
  expect(isConfirmedBy([4], [1, 2, 4], [1, 2, 3])).toBe(false);
  expect(isConfirmedBy([3], [1, 2, 4], [1, 2, 3])).toBe(false);
  expect(isConfirmedBy([], [1], [1, 2, 3])).toBe(false);
  expect(isConfirmedBy([3, 4], [1, 2, 4], [1, 2, 3])).toBe(true);
  expect(isConfirmedBy([2], [1, 2, 4], [1, 2, 3])).toBe(true);
});

test("a probe confirms only the reads that began before it was sent", () => {
  const { read, report, probe } = aQuorum([1, 2, 3, 4, 5]);
  const [early, first] = [read(), probe()];
  const [late, second] = [read(), probe()];
  report(second, 2);
  report(first, 2);
  report(first, 3);
  expect([early(), late()]).toEqual([true, false]);
  report(second, 4);
  expect([late(), read()()]).toEqual([true, false]);
});

test("a late report for an earlier probe does not count for a later one", () => {
  const { read, report, probe } = aQuorum([1, 2, 3, 4, 5]);
  const first = probe();
  const isConfirmed = read();
  const second = probe();
  report(first, 2);
  report(second, 3);
  expect(isConfirmed()).toBe(false);
});
