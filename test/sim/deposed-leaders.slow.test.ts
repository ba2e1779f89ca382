/** Replaces leaders while clients read from them without a round, and injects no other faults. */

import { expect, test } from "vitest";
import { Coverage } from "./coverage.ts";
import { simulate } from "./run.ts";

function depose(readLease: boolean, seeds: number): Coverage {
  const options = { engine: "model", kinds: ["depose"], faultsMs: 6_000, readLease } as const;
  const total = new Coverage();
  for (let seed = 1; seed <= seeds; seed += 1) {
    const { error, coverage } = simulate({ ...options, seed });
    expect(error).toBe("");
    total.merge(coverage);
  }
  expect(total.of("clocks frozen")).toBeGreaterThan(0);
  return total;
}

test("no lease outlasts the next election, even if the leader's or the client's clock stops", () => {
  expect(depose(true, 8).of("reads under a lease")).toBeGreaterThan(100);
});

test("a client confirms no deposed leader, whatever the clocks and the members do", () => {
  const coverage = depose(false, 12);
  expect(coverage.of("reads confirmed by a client")).toBeGreaterThan(100);
  expect(coverage.of("deposed leaders caught")).toBeGreaterThan(100);
  expect(coverage.of("reads confirmed by joint voters")).toBeGreaterThan(0);
  expect(coverage.of("wall clock jumps")).toBeGreaterThan(0);
});
