import { expect, test } from "vitest";
import { WarmUp } from "../../../../src/engine/supervisor/readers/warm-up.ts";

function afterReading(warmUp: WarmUp, wasSlow: boolean, nowMs: number): boolean {
  for (let at = 0; at < 100; at += 1) warmUp.answered(`t${at}`, wasSlow, nowMs);
  return warmUp.isInProgress(nowMs);
}

test("a reader warms up while it reads new databases, and again after they have been idle", () => {
  const warmUp = new WarmUp();
  const states = [0, 1, 610_000, 2_000_000].map((nowMs) => afterReading(warmUp, false, nowMs));
  expect(states).toEqual([true, false, false, true]);
});

test("a reader whose queries are slow is not warming up", () => {
  expect(afterReading(new WarmUp(), true, 0)).toBe(false);
  const stuck = new WarmUp();
  afterReading(stuck, false, 0);
  expect(stuck.isInProgress(1_000)).toBe(false);
});
