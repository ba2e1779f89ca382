/** Runs the tile example, and the jobs benchmark with tiny sizes. */

import { expect, test } from "vitest";
import { runTestProgram } from "../../support/runner/test-program.ts";

test("the tile example stores each tile once while workers and the leader are killed", async () => {
  const output = await runTestProgram("cluster/examples/tiles/main.ts");
  expect(output.match(/killed the/g)).toHaveLength(4);
  expect(output).toContain("0 tiles missing, 0 stored twice");
});

test("the jobs benchmark measures an empty queue and one with a backlog", async () => {
  const args = "--metric jobs --callers 4 --entries 20 --rows 50 --windows 1 --no-postgres";
  const output = await runTestProgram("cluster/bench/main.ts", args.split(" "));
  expect(output.match(/"backlog":\d+/g)).toEqual(['"backlog":0', '"backlog":50']);
});
