/** Tests the checks that a read request must pass before it is admitted. */

import { expect, test } from "vitest";
import type { Failure } from "../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { AdmissionControl } from "../../src/node/admission.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import type { Waiter } from "../../src/node/read/read-gate.ts";
import { Reads, type ReadsParts } from "../../src/node/read/reads.ts";
import type { QuerySink } from "../../src/ports/engine.ts";
import type { Environment } from "../../src/ports/environment.ts";

test("an empty query is rejected, because it would needlessly hold a snapshot on a reader", () => {
  let admitted = 0;
  const deferred: (() => void)[] = [];
  const environment = { monotonicMs: () => 0, defer: (run: () => void) => deferred.push(run) };
  const metrics = new NodeMetrics(environment as unknown as Environment);
  const parts = {
    id: 1,
    config: { readDeadlineMs: 1_000 },
    environment,
    metrics,
    admission: new AdmissionControl({ ...DEFAULT_LIMITS, pendingReads: 1 }),
    gate: { admit: () => (admitted += 1) },
    refuseRead: () => null,
  } as unknown as ReadsParts;
  const reads = new Reads(parts);
  const failures: Failure[] = [];
  const ask = (statement: Uint8Array) => {
    const call = { statement, consistency: "stale", atLeast: 0, maxStalenessMs: 0 } as const;
    const sink = { chunk() {}, failed: (failure: Failure) => void failures.push(failure) };
    reads.query({ ...call, timeoutMs: 0, window: 0 }, sink);
    for (const run of deferred.splice(0)) run();
  };
  ask(new Uint8Array(0));
  expect(failures).toMatchObject([{ code: "INVALID_ARGUMENT", outcome: "not-applied" }]);
  expect(admitted).toBe(0);
  // The rejected query no longer counts towards the limit.
  ask(Uint8Array.of(1));
  expect(admitted).toBe(1);
});

test("a read fails if a repair replaced the database with an older one after the read was admitted", () => {
  const environment = { monotonicMs: () => 0, defer: () => {} };
  const sinks: QuerySink[] = [];
  const reads = new Reads({
    config: { readDeadlineMs: 1_000 },
    environment,
    metrics: new NodeMetrics(environment as unknown as Environment),
    admission: new AdmissionControl(DEFAULT_LIMITS),
    gate: { admit: (_call: unknown, waiter: Waiter) => waiter.admit(0) },
    readers: {
      query: (_statement: unknown, _limits: unknown, sink: QuerySink) => void sinks.push(sink),
    },
    driver: { appliedIn: () => 7 },
    refuseRead: () => null,
  } as unknown as ReadsParts);
  const seen: unknown[] = [];
  for (const index of [6, 7, 8]) {
    const call = {
      statement: Uint8Array.of(1),
      consistency: "stale",
      atLeast: 0,
      maxStalenessMs: 0,
    } as const;
    reads.query(
      { ...call, timeoutMs: 0, window: 0 },
      {
        chunk: (_rows, _done, served) => seen.push(served.index),
        failed: ({ code }) => seen.push(code),
      },
    );
    sinks.at(-1)?.chunk(new Uint8Array(0), true, index);
  }
  expect(seen).toEqual(["UNAVAILABLE", 7, 8]);
});
