/** Tests how durations are assigned to histogram buckets. */

import fc from "fast-check";
import { expect, test } from "vitest";
import { BUCKET_BOUNDS_MS, Histogram } from "../../src/std/metrics.ts";

function bucketOf(durationMs: number): number {
  const histogram = new Histogram();
  histogram.observe(durationMs);
  expect(histogram.counts.reduce((sum, count) => sum + count)).toBe(1);
  return histogram.counts.indexOf(1);
}

test("a duration is counted in the first bucket whose bound it does not exceed", () => {
  const expected = (durationMs: number) => {
    const at = BUCKET_BOUNDS_MS.findIndex((bound) => durationMs <= bound);
    return at < 0 ? BUCKET_BOUNDS_MS.length : at;
  };
  const bounds = BUCKET_BOUNDS_MS.flatMap((bound) => [bound - 1e-9, bound, bound + 1e-9]);
  for (const durationMs of [-1, 0, ...bounds, 1e12]) {
    expect(bucketOf(durationMs)).toBe(expected(durationMs));
  }
  fc.assert(
    fc.property(fc.double({ min: 0, max: 20_000, noNaN: true }), (durationMs) => {
      expect(bucketOf(durationMs)).toBe(expected(durationMs));
    }),
  );
});
