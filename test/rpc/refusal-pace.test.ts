/** Tests how long a stream is paused after its requests are refused. */

import { expect, test } from "vitest";
import { RefusalPace } from "../../src/rpc/sql/refusal-pace.ts";
import { DEFAULT_STREAM_BOUNDS } from "../../src/rpc/sql/stream-bounds.ts";

const paceOf = () => {
  return new RefusalPace({ ...DEFAULT_STREAM_BOUNDS, refusalsPerSecond: 1_000, restMs: 100 });
};

test("a stream's pause depends on the number of refusals across all streams", () => {
  const pace = paceOf();
  expect(pace.rest(10, 5_000)).toBe(10);
  expect(pace.rest(20, 5_000)).toBe(30);
  expect(pace.rest(5, 5_030)).toBe(5);
});

test("a period without refusals does not shorten later pauses", () => {
  const pace = paceOf();
  pace.rest(10, 5_000);
  expect(pace.rest(10, 60_000)).toBe(10);
});

test("a stream's pause never exceeds the configured maximum", () => {
  const pace = paceOf();
  expect(pace.rest(1_000_000, 5_000)).toBe(100);
  expect(pace.rest(50, 5_060)).toBe(90);
  expect(pace.rest(50, 5_060)).toBe(100);
});
