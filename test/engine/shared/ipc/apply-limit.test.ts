import { expect, test } from "vitest";
import { ApplyLimit } from "../../../../src/engine/shared/ipc/apply-limit.ts";

test("an entry may take longer the longer it took on its leader", () => {
  for (const [leaderMs, cpuMsMax] of [
    [0, 5_000],
    [60_000, 1_205_000],
  ] as const) {
    const limit = new ApplyLimit(100);
    const check = (cpuMs: number) => limit.check([7, 1, leaderMs], 9_000 + cpuMs, 0);
    expect([check(0), check(cpuMsMax)]).toEqual([null, null]);
    expect(check(cpuMsMax + 1)).toContain(`log entry 7 took more than ${cpuMsMax} ms`);
  }
});

test("an entry may add twice the memory of a write", () => {
  const limit = new ApplyLimit(100);
  const check = (bytes: number) => limit.check([7, 1, 0], 0, bytes);
  expect([check(500), check(700)]).toEqual([null, null]);
  expect(check(701)).toContain("200 bytes of memory");
});

test("neither earlier entries nor other work count against an entry", () => {
  const limit = new ApplyLimit(100);
  for (const [at, index] of [0, 0, 1, 2, 0, 2].entries())
    expect(limit.check([index, 1, 0], at * 6_000, at * 300)).toBeNull();
});
