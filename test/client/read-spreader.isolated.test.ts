/** Tests when reads move to followers, using fake timers and fake connections. */

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { CallOwner } from "../../src/client/call/call.ts";
import {
  AllRowsCall,
  type ReadCall,
  type ReadTerms,
  RowStream,
} from "../../src/client/call/read-call.ts";
import type { Connection } from "../../src/client/connection/connection.ts";
import { ReadSpreader } from "../../src/client/routing/read-spreader.ts";
import type { Router } from "../../src/client/routing/router.ts";
import { type Failure, failure } from "../../src/model/errors.ts";

vi.mock("../../src/std/timers.ts", async (original) => ({
  ...(await original<object>()),
  performance: { now: () => Date.now() },
  setTimeout: (run: () => void, delayMs: number) => setTimeout(run, delayMs),
  clearTimeout: (timer: NodeJS.Timeout) => clearTimeout(timer),
}));

const BUSY = failure("UNAVAILABLE", "busy", "not-applied", { waitedFor: "reader" });
const BEHIND = failure("UNAVAILABLE", "behind", "not-applied", { waitedFor: "data" });

class FakeConnection {
  readonly address: string;
  readonly isOpenForCalls = true;
  readonly calls = new Set<ReadCall>();
  roundTripMs = 1;
  status: { leader: number; unavailableReason?: string } = { leader: 1 };
  probes = 0;

  constructor(address: string) {
    this.address = address;
  }

  get outstanding(): number {
    return this.calls.size;
  }

  requests = () => [...this.calls];
  drop = (call: ReadCall) => this.calls.delete(call);

  probe(timeoutMs: number, answer: (error: null, status: object | null) => void): void {
    this.probes += 1;
    const status = this.roundTripMs < timeoutMs ? this.status : null;
    setTimeout(() => answer(null, status), Math.min(this.roundTripMs, timeoutMs));
  }
}

let leader: FakeConnection;
let a: FakeConnection;
let b: FakeConnection;
let spreader: ReadSpreader;
let router: { leaderConnection: FakeConnection | null; isOnlyNode: boolean; followers(): unknown };

beforeEach(() => {
  vi.useFakeTimers();
  [leader, a, b] = [new FakeConnection("leader"), new FakeConnection("a"), new FakeConnection("b")];
  router = { leaderConnection: leader, isOnlyNode: false, followers: () => [a, b] };
  spreader = new ReadSpreader(router as unknown as Router, send);
});
afterEach(() => void vi.useRealTimers());

function send(call: ReadCall): ReadCall {
  call.connection = spreader.route(call, leader as unknown as Connection);
  nodeOf(call).calls.add(call);
  return call;
}

const nodeOf = (call: ReadCall) => call.connection as unknown as FakeConnection;
const termsOf = (deadlineMs: number, atLeast = 0) =>
  ({ now: Date.now(), deadlineMs, request: { consistency: "session", atLeast } }) as ReadTerms;
const read = (deadlineMs = 10_000, atLeast = 7) =>
  send(new AllRowsCall({ seenIndex: 7 } as CallOwner, termsOf(deadlineMs, atLeast), 1_000));
const fourReads = () => Array.from({ length: 4 }, () => nodeOf(read()).address).sort();

function refuse(call: ReadCall, why: Failure): boolean {
  nodeOf(call).drop(call);
  return spreader.refused(call, why, nodeOf(call).address);
}

/** Makes the leader return a read, and waits for the responses to the first probes. */
function makeLeaderBusy(waitMs = 1): void {
  refuse(read(), BUSY);
  vi.advanceTimersByTime(waitMs);
}

test("reads stay on the leader, and no node is probed, until the leader returns a read", () => {
  expect(Array.from({ length: 100 }, () => nodeOf(read()))).toEqual(Array(100).fill(leader));
  expect(a.probes + b.probes).toBe(0);
  makeLeaderBusy();
  expect(fourReads()).toEqual(["a", "a", "b", "b"]);
});

test("a read that reaches a busy leader before the client knows the leader moves to a follower", () => {
  router.leaderConnection = null;
  const call = read();
  expect(call.maxWaitMs).toBeDefined();
  router.leaderConnection = leader;
  refuse(call, BUSY);
  vi.advanceTimersByTime(1);
  refuse(call, BUSY);
  expect(nodeOf(call)).not.toBe(leader);
});

test.for([BUSY, BEHIND])("without a leader, a read is returned only once: $message", (why) => {
  router.leaderConnection = null;
  const call = read();
  expect(refuse(call, why)).toBe(true);
  expect(call.maxWaitMs).toBeUndefined();
});

test("reads go back to the leader and the probes stop once the leader is no longer busy", () => {
  makeLeaderBusy(1_000);
  expect(nodeOf(read())).toBe(leader);
  expect(vi.getTimerCount()).toBe(0);
});

test("a read stays on a busy leader if it waits for an index that the client has not seen", () => {
  makeLeaderBusy();
  expect(nodeOf(read(10_000, 8))).toBe(leader);
});

test("streams and reads with a short deadline wait on a busy leader without a limit", () => {
  makeLeaderBusy();
  for (const call of [read(500), send(new RowStream({} as CallOwner, termsOf(10_000), () => {}))])
    expect([nodeOf(call), call.maxWaitMs]).toEqual([leader, undefined]);
});

test.for<[string, Partial<FakeConnection>]>([
  ["is silent", { roundTripMs: Number.POSITIVE_INFINITY }],
  ["is far away", { roundTripMs: 60 }],
  ["has no leader", { status: { leader: 0 } }],
  ["is not serving", { status: { leader: 1, unavailableReason: "diverged" } }],
])("a follower that %s gets no reads", ([, fault]) => {
  Object.assign(a, fault);
  makeLeaderBusy(100);
  expect(fourReads()).toEqual(["b", "b", "b", "b"]);
});

test("a client that is far from all nodes still uses the followers", () => {
  for (const node of [leader, a, b]) node.roundTripMs = 100;
  makeLeaderBusy(100);
  expect(fourReads()).toEqual(["a", "a", "b", "b"]);
});

test("a slow read stays on a responsive follower, and moves once that follower falls silent", () => {
  makeLeaderBusy();
  const call = read();
  const follower = nodeOf(call);
  vi.advanceTimersByTime(5_000);
  expect(nodeOf(call)).toBe(follower);
  follower.roundTripMs = Number.POSITIVE_INFINITY;
  vi.advanceTimersByTime(410);
  expect([nodeOf(call), follower.outstanding]).toEqual([leader, 0]);
});

test.for([
  BUSY,
  BEHIND,
  failure("NOT_SERVING", "removed"),
  failure("INTERNAL", "bug"),
  failure("SQLITE_IOERR_READ", "disk error"),
  failure("SQLITE_CORRUPT", "corrupt"),
  failure("PROCESS_CRASHED", "crashed"),
  failure("OVERLOADED", "full"),
])("a read that both followers reject with '$message' goes to the leader", (why) => {
  makeLeaderBusy();
  const call = read();
  expect([refuse(call, why), refuse(call, why)]).toEqual([true, true]);
  expect(nodeOf(call)).toBe(leader);
  expect(refuse(call, why)).toBe(why === BUSY);
});

test.for<Failure["code"]>([
  "SQLITE_ERROR",
  "SQLITE_TOOBIG",
  "LIMIT_EXCEEDED",
  "REFUSED",
  "INVALID_ARGUMENT",
  "PERMISSION_DENIED",
  "CANCELLED",
  "DEADLINE_EXCEEDED",
])("a read that fails with %s is not sent again, and its follower stays in use", (code) => {
  makeLeaderBusy();
  const call = read();
  expect(refuse(call, failure(code, "failed"))).toBe(false);
  expect(fourReads()).toEqual(["a", "a", "b", "b"]);
});

test("a session read is linearizable only while it is on a follower", () => {
  makeLeaderBusy();
  const call = read();
  expect(call.body(Date.now())).toMatchObject({ consistency: "linearizable" });
  refuse(call, BUSY);
  refuse(call, BUSY);
  expect(call.body(Date.now())).toMatchObject({ consistency: "session" });
});

test("while all nodes are busy, a read backs off and then keeps its place on the leader", () => {
  const call = read();
  let attempts = 0;
  for (; call.maxWaitMs !== undefined && attempts < 100; attempts += 1) {
    vi.advanceTimersByTime(call.maxWaitMs);
    refuse(call, BUSY);
  }
  expect(nodeOf(call)).toBe(leader);
  expect(attempts).toBeLessThan(20);
  expect(Date.now() - call.startedAt).toBeLessThanOrEqual(call.deadlineMs / 5);
});
