import { expect, test } from "vitest";
import { PendingResults } from "../../src/libsql/pending-results.ts";

test("only large results are rejected while other requests are using all the available capacity", async () => {
  const results = new PendingResults();
  const large = "x".repeat(32 * 1024 * 1024);
  const keepOne = (result: string) => results.during(async (keep) => keep(result).length);
  await results.during(async (keep) => {
    for (let count = 0; count < 4; count += 1) keep(large);
    await expect(keepOne(large)).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
    expect(await keepOne("{}")).toBe(2);
  });
  expect(await keepOne(large)).toBe(large.length);
});
