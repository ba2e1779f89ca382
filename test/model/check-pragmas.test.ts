import { expect, test } from "vitest";
import { NO_EFFECT, withoutChecks } from "../../src/model/check-pragmas.ts";

test("only the checks of a script that writes are removed", () => {
  const insert = "INSERT INTO t VALUES ('PRAGMA quick_check; ')";
  expect(withoutChecks(`${insert}; pragma main."Quick_Check"(t);`)).toBe(
    `${insert}\n;${NO_EFFECT}`,
  );
  for (const sql of [insert, "PRAGMA integrity_check; SELECT 1; PRAGMA foreign_keys"])
    expect(withoutChecks(sql)).toBe(sql);
});
