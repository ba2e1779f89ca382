/** Deadlines and ticks use the monotonic clock. */

import { afterEach, expect, test, vi } from "vitest";
import { realEnvironment } from "../../src/node/time/environment.ts";

afterEach(() => void vi.useRealTimers());

test("F7: changing the wall clock does not affect deadlines", () => {
  const before = realEnvironment.monotonicMs();
  vi.useFakeTimers({ toFake: ["Date"] });
  for (const wallMs of [0, 4_102_444_800_000]) {
    vi.setSystemTime(wallMs);
    expect(realEnvironment.wallMs()).toBe(wallMs);
    const passed = realEnvironment.monotonicMs() - before;
    expect(passed).toBeGreaterThanOrEqual(0);
    expect(passed).toBeLessThan(3_600_000);
  }
});
