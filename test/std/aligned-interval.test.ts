import { expect, test } from "vitest";
import { alignedDelayMs } from "../../src/std/aligned-interval.ts";

test.each([
  [5_000, 1_000],
  [5_003, 997],
  [5_850, 150],
  [5_999, 1_001],
])("at %i ms, a timer of one second waits %i ms", (wallMs, delayMs) => {
  expect(alignedDelayMs(wallMs, 1_000)).toBe(delayMs);
});
