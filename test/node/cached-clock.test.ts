/** Tests the clock that is read once per turn of the event loop. */

import { expect, test } from "vitest";
import { CachedClock } from "../../src/node/time/cached-clock.ts";
import type { Environment } from "../../src/ports/environment.ts";

test("a cached clock changes only between turns of the event loop", () => {
  let nowMs = 10;
  const turns: (() => void)[] = [];
  const environment = { monotonicMs: () => nowMs, defer: (run: () => void) => turns.push(run) };
  const clock = new CachedClock(environment as unknown as Environment);
  expect(clock.nowMs()).toBe(10);
  nowMs = 20;
  expect(clock.nowMs()).toBe(10);
  for (const turn of turns.splice(0)) turn();
  expect(clock.nowMs()).toBe(20);
  expect(turns).toHaveLength(1);
});
