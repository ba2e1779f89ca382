/** Tests when a node returns a waiting read to its client. */

import { expect, test } from "vitest";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { AdmissionControl } from "../../src/node/admission.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import { type PendingQuery, Reads, type ReadsParts } from "../../src/node/read/reads.ts";
import { Clock } from "./fakes.ts";

type Place = "gate" | "waiting" | "running";

/** Sends one read to a node that keeps it in the given place. */
function start(place: Place, maxWaitMs: number | undefined) {
  const clock = new Clock();
  const { environment } = clock;
  const node = { place, isOnLeader: true, canGrow: false, cancels: 0 };
  const returned: unknown[] = [];
  const held: PendingQuery[] = [];
  const pending = (isAtGate: boolean) =>
    held.filter(({ cancelled }) => !cancelled && isAtGate === (node.place === "gate"));
  const metrics = new NodeMetrics(environment);
  const admission = new AdmissionControl(DEFAULT_LIMITS);
  const reads = new Reads({
    ...{
      config: { readDeadlineMs: 60_000 },
      environment,
      metrics,
      admission,
      driver: { appliedIn: () => 0 },
    },
    gate: {
      admit(_call: unknown, read: PendingQuery) {
        held.push(read);
        if (place !== "gate") read.admit(0);
      },
      waiters: () => pending(true),
      get isOnLeader() {
        return node.isOnLeader;
      },
    },
    readers: {
      query: () => ({ cancel: () => (node.cancels += 1) }),
      queries: () => pending(false).map((sink) => ({ sink, state: node.place })),
      grow: () => node.canGrow,
    },
    refuseRead: () => null,
  } as unknown as ReadsParts);
  const call = { consistency: "session", atLeast: 0, maxStalenessMs: 0, timeoutMs: 0 } as const;
  const read = reads.query(
    { ...call, statement: Uint8Array.of(1), window: 0, maxWaitMs },
    { chunk() {}, failed: ({ facts }) => returned.push(facts["waitedFor"]) },
  );
  const advance = (ms: number) => {
    for (let spent = 0; spent < ms; spent += 10) clock.advance(10);
    return returned;
  };
  return { node, read, advance, metrics, admission };
}

test("a read that waits too long for a reader is returned, and does not count as a failure", () => {
  const { node, advance, metrics, admission } = start("waiting", 100);
  expect(advance(100)).toEqual([]);
  expect(advance(40)).toEqual(["reader"]);
  expect([node.cancels, admission.pending.reads, metrics.readsReturned]).toEqual([1, 0, 1]);
  expect([...metrics.failed.read.entries()]).toEqual([]);
});

test("a read without a limit is never returned", () => {
  expect(start("waiting", undefined).advance(1_000)).toEqual([]);
});

test("a running read is returned only if it has to wait for a reader again", () => {
  const { node, advance } = start("running", 20);
  expect(advance(1_000)).toEqual([]);
  node.place = "waiting";
  expect(advance(40)).toEqual(["reader"]);
});

test("a read is kept while the node is starting another reader", () => {
  const { node, advance } = start("waiting", 20);
  node.canGrow = true;
  expect(advance(1_000)).toEqual([]);
  node.canGrow = false;
  expect(advance(20)).toEqual(["reader"]);
});

test("a read is kept while its own client is applying backpressure", () => {
  const { read, advance } = start("waiting", 20);
  read.hold?.(true);
  expect(advance(1_000)).toEqual([]);
});

test("a read that waits for fresh data is returned by a follower, but not by the leader", () => {
  const { node, advance } = start("gate", 20);
  expect(advance(1_000)).toEqual([]);
  node.isOnLeader = false;
  expect(advance(40)).toEqual(["data"]);
});
