/** Tests how the meter divides a request's time between its statements. */

import { performance } from "node:perf_hooks";
import { expect, onTestFinished, test, vi } from "vitest";
import { statementMeter } from "../../../../src/engine/shared/statement/statement-meter.ts";

/** Measures statements that take the given times, followed by `tailMs`. */
function measure(statements: readonly (readonly [sql: string, ms: number])[], tailMs: number) {
  let nowMs = 0;
  const clock = vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  onTestFinished(() => clock.mockRestore());
  statementMeter.begin(nowMs);
  for (const [sql, ms] of statements) {
    statementMeter.start(sql);
    statementMeter.compiled();
    nowMs += ms;
    statementMeter.succeeded();
  }
  const samples = statementMeter.end(nowMs + tailMs);
  return samples.map(({ text, totalMs, maxMs }) => [text, totalMs, maxMs]);
}

test("a single statement gets the whole time of its request", () => {
  expect(measure([["DELETE FROM t", 3]], 50)).toEqual([["DELETE FROM t", 53, 53]]);
});

test("the time after a batch's last statement goes to its costliest statement", () => {
  const batch = [
    ["DELETE FROM t", 2],
    ["UPDATE t SET n = n", 30],
    ["SELECT 1", 1],
  ] as const;
  expect(measure(batch, 50)).toEqual([
    ["DELETE FROM t", 2, 2],
    ["UPDATE t SET n = n", 80, 80],
    ["SELECT ?", 1, 1],
  ]);
});
