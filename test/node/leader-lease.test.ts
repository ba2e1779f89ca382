/** Tests when the leader answers a read without a round, under a lease or for a probing client. */

import { expect, test } from "vitest";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { AdmissionControl } from "../../src/node/admission.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import { ReadGate } from "../../src/node/read/read-gate.ts";
import { Reads, type ReadsParts } from "../../src/node/read/reads.ts";
import type { QuerySink } from "../../src/ports/engine.ts";
import type { QueryCall, ServedBy } from "../../src/ports/node-service.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import { Clock } from "./fakes.ts";

const VOTERS = votersOnly([1, 2, 3]);
const READ = {
  statement: Uint8Array.of(1),
  consistency: "linearizable",
  atLeast: 0,
  maxStalenessMs: 0,
  timeoutMs: 0,
  window: 0,
} as const;

function aLeader(readLease = true) {
  const clock = new Clock();
  const { environment } = clock;
  const status = { id: 1, role: "leader", currentTerm: 2, commitIndex: 5, configuration: VOTERS };
  const rounds: number[] = [];
  const driver = {
    appliedIn: (): number => driver.applied,
    applied: 5,
    readable: 5,
    revealed: 0,
    isApplyingLongWrite: false,
    completeThrough: () => Infinity,
    demand() {},
    demandCommitted() {},
    recordRead: () => 0,
  };
  const readIndex = (context: number) => {
    rounds.push(context);
    return "accepted" as const;
  };
  const raft = { status: () => ({ ...status }) as RaftStatus, readIndex };
  const config = { electionMs: 500, readLease };
  const gate = new ReadGate({ environment, config, raft, driver, clusterId: () => "ours" });
  const reads = new Reads({
    ...{
      id: 1,
      config: { readDeadlineMs: 1_000 },
      environment,
      gate,
      driver,
      refuseRead: () => null,
    },
    metrics: new NodeMetrics(environment),
    admission: new AdmissionControl(DEFAULT_LIMITS),
    readers: {
      query: (_sql: unknown, _limits: unknown, sink: QuerySink) =>
        sink.chunk(new Uint8Array(0), true, driver.applied),
    },
  } as unknown as ReadsParts);
  /** Sends a read. `served` is set once it has been answered. */
  const read = (lease?: number, more: Partial<QueryCall> = {}) => {
    const answer: { served?: ServedBy } = {};
    const chunk = (_rows: Uint8Array, _done: boolean, served: ServedBy) => {
      answer.served = served;
    };
    reads.query({ ...READ, lease, ...more }, { chunk, failed() {} });
    clock.advance(0);
    return answer;
  };
  const confirm = () =>
    gate.readStates(rounds.splice(0).map((context) => ({ context, index: status.commitIndex })));
  /** Sends a read, confirms its round after `during`, and returns its lease. */
  const acquire = (during = () => {}) => {
    const answer = read();
    during();
    confirm();
    expect(answer.served).toBeDefined();
    return answer.served?.lease;
  };
  /** Sends a read that names a quorum. */
  const probed = (quorumTerm: number, quorumIndex = 0) =>
    read(undefined, { quorumTerm, quorumIndex });
  /** Asks for the quorum, and confirms the round after `during`. */
  const askQuorum = (during = () => {}) => {
    const answer = probed(0);
    during();
    confirm();
    return answer.served?.quorum;
  };
  return { clock, status, rounds, driver, gate, read, confirm, acquire, probed, askQuorum };
}

test("a read that names the lease needs no round, and any other read does", () => {
  const { rounds, read, acquire } = aLeader();
  const lease = acquire() ?? 0;
  expect(read(lease).served).toMatchObject({ index: 5 });
  expect(rounds).toEqual([]);
  expect([read(), read(lease + 1)]).toEqual([{}, {}]);
});

test("a leased read waits until the current commit index is applied", () => {
  const { status, rounds, driver, gate, read, acquire } = aLeader();
  const lease = acquire();
  status.commitIndex = 6;
  const answer = read(lease);
  expect({ answer, rounds }).toEqual({ answer: {}, rounds: [] });
  Object.assign(driver, { applied: 6, readable: 6 });
  gate.applied(6);
  expect(answer.served).toMatchObject({ index: 6 });
});

test("the lease ends 27 ms after its round began, and a leased read extends nothing", () => {
  const { clock, gate, read, confirm, acquire } = aLeader();
  const lease = acquire(() => clock.advance(10));
  clock.advance(16.9);
  expect(read(lease).served).toMatchObject({ lease: undefined });
  expect(gate.ageMs()).toBeCloseTo(26.9);
  clock.advance(0.2);
  const late = read(lease);
  expect(late).toEqual({});
  confirm();
  expect(late.served).toMatchObject({ lease });
});

test("a round for one client keeps the lease of another valid", () => {
  const { status, driver, read, acquire } = aLeader();
  const lease = acquire();
  status.commitIndex = 6;
  driver.readable = 6;
  acquire();
  expect(read(lease).served).toBeDefined();
});

const CHANGES = Object.entries({
  "the leader steps down": { role: "follower" },
  "the leader is elected again": { currentTerm: 4, commitIndex: 7 },
  "the members change": { configuration: { ...VOTERS, index: 7 }, commitIndex: 7 },
});

test.each(CHANGES)("a lease ends for good when %s", (_, change) => {
  const { status, driver, read, confirm, acquire } = aLeader();
  const lease = acquire();
  driver.readable = 7;
  Object.assign(status, change);
  expect(read(lease)).toEqual({});
  confirm();
  expect(read(lease)).toEqual({});
});

test.each(CHANGES)("a round grants no lease if %s before it is confirmed", (_, change) => {
  const { status, driver, acquire } = aLeader();
  driver.readable = 7;
  expect(acquire(() => Object.assign(status, change))).toBeUndefined();
});

test("a follower grants no lease", () => {
  const { status, acquire } = aLeader();
  status.role = "follower";
  expect(acquire()).toBeUndefined();
});

test("a leader whose lease is turned off neither grants nor accepts one", () => {
  const { read, acquire } = aLeader(false);
  expect(acquire()).toBeUndefined();
  expect(read(5)).toEqual({});
});

test("a lease is not used while an open transaction has seen an uncommitted entry", () => {
  const { driver, status, rounds, read, acquire } = aLeader();
  const lease = acquire();
  driver.revealed = status.commitIndex;
  expect(read(lease).served).toBeDefined();
  driver.revealed += 1;
  expect(read(lease).served).toBeUndefined();
  expect(rounds).toHaveLength(1);
});

test("a read that names the leader's quorum needs no round, however old the last one is", () => {
  const { clock, rounds, gate, probed, askQuorum } = aLeader(false);
  const quorum = { cluster: "ours", leader: 1, term: 2, index: 0, voters: [1, 2, 3], outgoing: [] };
  expect(askQuorum()).toEqual(quorum);
  clock.advance(60_000);
  expect(probed(2).served).toMatchObject({ index: 5, quorum: undefined });
  expect(rounds).toEqual([]);
  expect(gate.ageMs()).toBe(60_000);
});

test("a leader describes its quorum only on request, and not if it grants leases", () => {
  const { read, confirm } = aLeader(false);
  const answer = read();
  confirm();
  expect(answer.served).toMatchObject({ quorum: undefined });
  expect(aLeader(true).askQuorum()).toBeUndefined();
});

test("a leader needs a round before its first commit in a term, even if a client names that term", () => {
  const { status, probed, askQuorum } = aLeader(false);
  expect(probed(2)).toEqual({});
  askQuorum();
  status.currentTerm = 4;
  expect(probed(4)).toEqual({});
});

test.each(CHANGES)("a quorum ends for good when %s", (_, change) => {
  const { status, driver, confirm, probed, askQuorum } = aLeader(false);
  askQuorum();
  driver.readable = 7;
  Object.assign(status, change);
  expect(probed(2)).toEqual({});
  confirm();
  expect(probed(2)).toEqual({});
});

test.each(CHANGES)("a round describes no quorum if %s before it is confirmed", (_, change) => {
  const { status, driver, askQuorum } = aLeader(false);
  driver.readable = 7;
  expect(askQuorum(() => Object.assign(status, change))).toBeUndefined();
});

test("a probed read waits for the commit index, and for what an open transaction has seen", () => {
  const { status, rounds, driver, gate, probed, askQuorum } = aLeader(false);
  askQuorum();
  status.commitIndex = 6;
  const answer = probed(2);
  expect({ answer, rounds }).toEqual({ answer: {}, rounds: [] });
  Object.assign(driver, { applied: 6, readable: 6, revealed: 7 });
  gate.applied(6);
  expect(answer.served).toMatchObject({ index: 6 });
  expect(probed(2)).toEqual({});
  expect(rounds).toHaveLength(1);
});
