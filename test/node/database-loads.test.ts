import { expect, test } from "vitest";
import { DatabaseLoads } from "../../src/node/database-loads.ts";

test("a steady load has its true rate, and is forgotten a minute after it has ended", () => {
  const loads = new DatabaseLoads();
  for (let nowMs = 0; nowMs < 100_000; nowMs += 250) loads.add("a", nowMs % 1_000 === 0, nowMs);
  expect(loads.list(100_000)).toEqual([{ name: "a", readsPerMinute: 180, writesPerMinute: 60 }]);
  expect(loads.list(160_000)).toEqual([]);
});

test("requests for any number of names take bounded memory", () => {
  const loads = new DatabaseLoads();
  for (let name = 0; name < 21_000; name += 1) loads.add(`${name}`, false, 0);
  expect(loads.list(0)).toHaveLength(20_000);
});
