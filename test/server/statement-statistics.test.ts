import { expect, test } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { RequestCost } from "../../src/node/request-cost.ts";
import { StatementStatistics } from "../../src/server/metrics/statement-statistics.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";

test.each([
  [10, "INSERT INTO t VALUES (?)"],
  [100_000, "(large requests that were stopped)"],
])("a stopped insert of %d rows is counted as %s", (rows, text) => {
  const bytes = encodeBatch([{ sql: `INSERT INTO t VALUES ${"(1),".repeat(rows)}(1)` }]);
  const cost = Object.assign(new RequestCost(), { unmeasuredMs: 1_000 });
  const request = { kind: "batch", bytes, database: "main", cost, durationMs: 1_000 } as const;
  const stopped = failure("LIMIT_EXCEEDED", "too much memory");
  expect(new StatementStatistics(() => 0).record({ ...request, failure: stopped })).toBe(text);
});
