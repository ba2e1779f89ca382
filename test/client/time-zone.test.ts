import { afterEach, expect, test, vi } from "vitest";
import { isOutsideUtc } from "../../src/client/core/time-zone.ts";

afterEach(() => void vi.unstubAllEnvs());

test.each([
  ["UTC", false],
  ["UTC0", false],
  ["Etc/GMT", false],
  ["Africa/Abidjan", false],
  ["Europe/London", true],
  ["Africa/Sao_Tome", true],
  ["Asia/Tokyo", true],
  ["<+09>-9", true],
])("a process with TZ=%s is outside UTC: %s", (zone, expected) => {
  vi.stubEnv("TZ", zone);
  expect(isOutsideUtc()).toBe(expected);
});
