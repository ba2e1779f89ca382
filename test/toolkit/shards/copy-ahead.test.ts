import { expect, onTestFinished, test, vi } from "vitest";
import { performance } from "../../../src/std/timers.ts";
import { copyAhead } from "../../../src/toolkit/shards/copy-ahead.ts";

const whole = (ms: number) => ({ ms, facts: {} });
const changes = (ms: number) => ({ ms, facts: { changedBytes: 1 } });

test.for([
  ["after a short round", [whole(100), changes(2_000), changes(400)]],
  ["when the rounds no longer shrink", [whole(9_000), changes(2_000), changes(2_100)]],
  [
    "only after the changes that follow a second whole file",
    [whole(9_000), changes(1_000), whole(9_000), changes(2_000), changes(100)],
  ],
  ["if the source keeps losing its copy", [whole(9_000), whole(9_000), whole(9_000)]],
] as const)("a move pauses writes %s", async ([, rounds]) => {
  let [nowMs, count] = [0, 0];
  const clock = vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  onTestFinished(() => clock.mockRestore());
  await copyAhead(async () => {
    const { ms, facts } = rounds[count++] ?? changes(0);
    nowMs += ms;
    return facts;
  });
  expect(count).toBe(rounds.length);
});
