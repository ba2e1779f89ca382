/** Replaces leaders while clients read under their leases, without any other faults. */

import { expect, test } from "vitest";
import { simulate } from "./run.ts";

test("no lease outlasts the next election, even if the leader's or the client's clock stops", () => {
  const options = { engine: "model", kinds: ["depose"], faultsMs: 6_000 } as const;
  const counts = { leased: 0, frozen: 0 };
  for (let seed = 1; seed <= 8; seed += 1) {
    const { error, coverage } = simulate({ ...options, seed });
    expect(error).toBe("");
    counts.leased += coverage["reads under a lease"] ?? 0;
    counts.frozen += coverage["clocks frozen"] ?? 0;
  }
  expect(counts.leased).toBeGreaterThan(100);
  expect(counts.frozen).toBeGreaterThan(0);
});
