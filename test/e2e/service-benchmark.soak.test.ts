/**
 * Runs `make bench METRIC=service` with very short turns. PostgreSQL takes part only if it is
 * installed.
 */

import { expect, test } from "vitest";
import { WORKLOADS } from "../../cluster/bench/service/comparisons.ts";
import { runTestProgram } from "../support/runner/test-program.ts";

const QUICK = "--metric service --callers 2 --clusters 1 --rounds 1 --window 0.02 --warmup 0.02";
const bench = (args: string) =>
  runTestProgram("cluster/bench/main.ts", `${QUICK} ${args}`.split(" "));

test("the service benchmark runs and verifies every workload", async () => {
  const output = await bench(`--conditions large --mib 2 --workloads ${WORKLOADS}`);
  expect(output.match(/^\| .* \| 2 \| [\d,]+ \|/gm)).toHaveLength(WORKLOADS.length);
  expect(output).not.toContain("Balsa lacks");
});

test("the service benchmark's delays take effect", { tags: ["linux"] }, async () => {
  const output = await bench("--conditions network,disk --workloads insert");
  expect(output.match(/^Balsa: .* with the delay/gm)).toHaveLength(2);
});
