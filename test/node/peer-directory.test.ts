/**
 * Tests which peers' messages are accepted when several data directories have used the same node
 * id.
 */

import { beforeEach, describe, expect, test } from "vitest";
import { PeerDirectory } from "../../src/node/membership/peer-directory.ts";
import { transportHandlers } from "../../src/node/membership/transport-handlers.ts";
import type { Identity } from "../../src/ports/log.ts";
import type { PeerHello } from "../../src/ports/transport.ts";
import type { Input } from "../../src/raft/effect.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import type { ContentReport, Finding } from "../../src/wire/generated/messages.ts";
import { heartbeat } from "../raft/raft-harness.ts";

const CLUSTER = "c".repeat(32);
const own = { clusterId: CLUSTER, phase: "formed" } as unknown as Identity;
const record = (id: number, incarnation: string) => {
  return { id, address: `n${id}:1`, incarnation, awaitsVote: false };
};

const trustIn = (trusts: (peer: number) => boolean) => {
  return { trusts, accepts: trusts, ask: () => true, peerReported() {} };
};

let dialed: ReadonlyMap<number, readonly string[]>;
let directory: PeerDirectory;

beforeEach(() => {
  dialed = new Map();
  const peers = new Map([1, 2, 3].map((id) => [id, `n${id}:1`]));
  directory = new PeerDirectory({ id: 1, advertise: "n1:1", peers }, (routes) => {
    dialed = routes;
  });
});

function hello(id: number, incarnation: string, given: Partial<PeerHello> = {}): PeerHello {
  const base = {
    phase: "formed",
    clusterId: CLUSTER,
    members: [1, 2, 3],
    seed: null,
    votesFrom: 0,
    engineVersion: "engine 1",
  } as const;
  return { ...base, id, incarnation, address: `n${id}:1`, ...given };
}

test("A12: messages from a node whose data directory has been replaced are dropped", () => {
  directory.hello(hello(2, "new"));
  directory.configure({
    ...votersOnly([1, 3]),
    learners: [2],
    records: [record(2, "new")],
    index: 9,
  });
  expect(directory.admits(2, "new", own)).toBe(true);
  // These are either delayed messages from the replaced directory or a sign that its process is
  // still running.
  expect(directory.admits(2, "old", own)).toBe(false);
  // Any directory is accepted for a member that has no record, as is the case when a cluster forms.
  expect(directory.admits(3, "any", own)).toBe(true);
});

test("a request's memory limit is the lowest limit among all members, including disconnected ones", () => {
  const MIB = 1024 * 1024;
  directory.hello(hello(2, "b", { memoryBytes: 300 * MIB }));
  directory.hello(hello(3, "c", { memoryBytes: 0 }));
  directory.hello(hello(4, "d", { memoryBytes: 1 }));
  directory.configure({ ...votersOnly([1, 2, 3]), index: 1 });
  expect(directory.leastMemoryBytes(512 * MIB)).toBe(300 * MIB);
  directory.gone(2);
  expect(directory.leastMemoryBytes(512 * MIB)).toBe(300 * MIB);
  expect(directory.leastMemoryBytes(200 * MIB)).toBe(200 * MIB);
});

test("messages from another cluster's nodes are dropped", () => {
  directory.hello(hello(2, "x", { clusterId: "d".repeat(32) }));
  expect(directory.admits(2, "x", own)).toBe(false);
  directory.hello(hello(2, "x", { clusterId: null, phase: "blank" }));
  expect(directory.admits(2, "x", own)).toBe(true);
});

test("A12: the Raft core resets its progress for a peer with a new incarnation", () => {
  const steps: Input[] = [];
  const raft = { step: (input: Input) => steps.push(input), status: () => ({ role: "follower" }) };
  const nothing = { hello: () => {}, form: () => {}, formResult: () => {}, disconnected: () => {} };
  const events = transportHandlers({
    rollbacks: { hello() {}, peerReported() {}, ignores: () => false },
    peers: directory,
    trust: trustIn(() => true),
    formation: nothing,
    failover: nothing,
    others: nothing,
    identity: () => own,
    raft,
    received: () => {},
    removed: () => {},
  } as unknown as Parameters<typeof transportHandlers>[0]);
  events.hello(hello(2, "old"));
  events.hello(hello(2, "old"));
  expect(steps).toEqual([]);
  events.hello(hello(2, "new"));
  expect(steps).toEqual([{ kind: "peerReset", peer: 2 }]);
  directory.configure({ ...votersOnly([1, 2, 3]), records: [record(2, "new")], index: 9 });
  const about = { clockMs: 0, lowSpace: false };
  events.messages(2, [heartbeat({ term: 5 })], { ...about, incarnation: "old" });
  expect(steps).toHaveLength(1);
  events.messages(2, [heartbeat({ term: 5 })], { ...about, incarnation: "new" });
  expect(steps).toHaveLength(2);
});

describe("a peer that is not a member", () => {
  /**
   * Returns the effects of frames from peer `from` on a node that trusts the members and `vouched`.
   */
  function effectsOf(from: number, vouched: number): string[] {
    const effects: string[] = [];
    const events = transportHandlers({
      rollbacks: { peerReported() {}, ignores: () => false },
      peers: directory,
      formation: { formResult() {}, taken: () => effects.push("taken") },
      trust: trustIn((peer) => directory.isMember(peer) || peer === vouched),
      identity: () => own,
      raft: { isStarted: true, step: () => effects.push("raft") },
      received() {},
      finding: () => effects.push("finding"),
      contentReport: () => effects.push("report"),
      removed: () => effects.push("removed"),
    } as unknown as Parameters<typeof transportHandlers>[0]);
    directory.configure(votersOnly([1, 2, 3]));
    const answer = { clusterId: CLUSTER, phase: "formed", removedAt: 99, votesFrom: 0 } as const;
    events.messages(from, [heartbeat({ term: 5 })], {
      clockMs: 0,
      lowSpace: false,
      incarnation: "a",
    });
    events.formResult(from, { ...answer, current: { index: 99, ids: [] } });
    events.finding(from, {} as Finding, "a");
    events.contentReport(from, {} as ContentReport, "a");
    events.removed(from, 99);
    events.taken(from, { address: "n:1", incarnation: "own" });
    return effects;
  }
  const FOLLOWING = ["raft", "removed", "finding", "report", "removed"];

  test("a node processes frames from members but ignores frames from untrusted ids", () => {
    expect(effectsOf(9, 0)).toEqual([]);
    expect(effectsOf(3, 0)).toEqual([...FOLLOWING, "taken"]);
  });

  test("a node accepts frames from a trusted non-member but does not discard its log", () => {
    expect(effectsOf(9, 9)).toEqual(FOLLOWING);
  });

  test("a hello that reuses a member's incarnation does not mark that member as replaced", () => {
    directory.configure(votersOnly([1, 2, 3]));
    directory.hello(hello(2, "b", { votesFrom: 30 }));
    directory.hello(hello(9, "b"));
    expect(directory.admits(2, "b", own)).toBe(true);
  });
});

test("only the latest incarnations of an id are kept", () => {
  for (let at = 0; at < 100; at++) directory.hello(hello(9, `${at}`));
  expect(["0", "90", "99"].map((one) => directory.knowsAdmission(9, one))).toEqual([
    false,
    false,
    true,
  ]);
});

test("what an untrusted id has reported is discarded when it disconnects", () => {
  const nothing = { forget() {}, gone() {}, disconnected() {}, step() {} };
  const events = transportHandlers({
    ...{
      rollbacks: nothing,
      formation: nothing,
      others: nothing,
      failover: nothing,
      raft: nothing,
    },
    peers: directory,
    trust: trustIn((peer) => peer === 4),
  } as unknown as Parameters<typeof transportHandlers>[0]);
  const kept = [2, 4, 9].map((id) => {
    directory.hello(hello(id, "a"));
    events.disconnected(id, "crashed");
    return [directory.knowsAdmission(id, "a"), directory.addressOf(id)];
  });
  expect(kept).toEqual([
    [true, "n2:1"],
    [true, "n4:1"],
    [false, null],
  ]);
});

test("A12: a disk that was replaced while its node was disconnected is detected", () => {
  expect(directory.hello(hello(2, "old"))).toBe(false);
  directory.gone(2);
  expect(directory.hello(hello(2, "new"))).toBe(true);
});

test("A12: a lagging node accepts an incarnation that was admitted after the latest configuration it knows of", () => {
  directory.configure({ ...votersOnly([1, 2, 3]), records: [record(2, "old")], index: 9 });
  directory.hello(hello(2, "old", { votesFrom: 5 }));
  directory.hello(hello(2, "unknown", { votesFrom: 9 }));
  expect(directory.admits(2, "unknown", own)).toBe(false);
  directory.hello(hello(2, "new", { phase: "blank", clusterId: null }));
  expect(directory.admits(2, "new", own)).toBe(false);
  directory.formResult(2, { clusterId: CLUSTER, phase: "formed", removedAt: 0, votesFrom: 12 });
  expect(directory.admits(2, "new", own)).toBe(true);
  // The replaced directory is now rejected, although the configuration still lists it.
  expect(directory.admits(2, "old", own)).toBe(false);
});

test("A12: an incarnation listed in the configuration is accepted even if its admission was never received", () => {
  directory.hello(hello(2, "first", { votesFrom: 5 }));
  directory.hello(hello(2, "second", { phase: "blank", clusterId: null }));
  expect(directory.admits(2, "second", own)).toBe(false);
  directory.configure({ ...votersOnly([1, 2, 3]), records: [record(2, "second")], index: 9 });
  expect(directory.admits(2, "second", own)).toBe(true);
  expect(directory.view(2)).not.toBeNull();
  expect(directory.admits(2, "first", own)).toBe(false);
  // It is accepted only until a directory with a later admission appears.
  directory.hello(hello(2, "third", { votesFrom: 12 }));
  expect(directory.admits(2, "second", own)).toBe(false);
});

test("A12: a node asks a peer with an unknown incarnation for proof of admission before accepting its messages", () => {
  const asked: number[] = [];
  const received: number[] = [];
  const formation = { ask: (peer: number) => asked.push(peer), formResult: () => {} };
  const events = transportHandlers({
    rollbacks: { hello() {}, peerReported() {}, ignores: () => false },
    peers: directory,
    trust: trustIn(() => true),
    formation,
    identity: () => own,
    raft: { step: () => {} },
    received: (from: number) => received.push(from),
  } as unknown as Parameters<typeof transportHandlers>[0]);
  directory.configure({ ...votersOnly([1, 2, 3]), records: [record(2, "old")], index: 9 });
  directory.hello(hello(2, "old", { votesFrom: 5 }));
  directory.hello(hello(2, "new", { phase: "blank", clusterId: null }));
  const send = (incarnation: string) =>
    events.messages(2, [heartbeat({ term: 5 })], { clockMs: 0, lowSpace: false, incarnation });
  send("new");
  expect({ asked, received }).toEqual({ asked: [2], received: [] });
  const answer = { clusterId: CLUSTER, phase: "formed", removedAt: 0, votesFrom: 12 } as const;
  events.formResult(2, answer);
  send("new");
  expect({ asked, received }).toEqual({ asked: [2], received: [2] });
  // The replaced directory was admitted earlier.
  send("old");
  expect({ asked, received }).toEqual({ asked: [2], received: [2] });
});

test("A12: if neither of two incarnations is on record, the more recently admitted one is accepted", () => {
  directory.configure(votersOnly([1, 2, 3]));
  directory.hello(hello(2, "founder"));
  expect(directory.admits(2, "founder", own)).toBe(true);
  directory.hello(hello(2, "later", { votesFrom: 30 }));
  expect(directory.admits(2, "later", own)).toBe(true);
  expect(directory.admits(2, "founder", own)).toBe(false);
  directory.hello(hello(2, "founder"));
  expect(directory.admits(2, "founder", own)).toBe(false);
  expect(directory.view(2)).toBeNull();
});

test("a peer that sends Raft messages is considered initialized, regardless of the phase in its hello", () => {
  directory.hello(hello(2, "a", { phase: "blank", clusterId: null }));
  directory.takesPart(2, "b", CLUSTER);
  expect(directory.view(2)).toMatchObject({ phase: "blank" });
  directory.takesPart(2, "a", CLUSTER);
  expect(directory.view(2)).toMatchObject({ phase: "formed", clusterId: CLUSTER });
});

test("a node dials members, invited nodes, and initialized peers that may have been removed", () => {
  expect([...dialed.keys()]).toEqual([]);
  directory.configure({ ...votersOnly([1, 2]), index: 4 });
  expect([...dialed.keys()]).toEqual([2]);
  directory.invite(7, "n7:1");
  expect(dialed.get(7)).toEqual(["n7:1"]);
  directory.hello(hello(3, "x"));
  expect([...dialed.keys()].sort()).toEqual([2, 3, 7]);
  directory.uninvite(7);
  directory.gone(3);
  expect([...dialed.keys()]).toEqual([2]);
});

describe("two processes with the same id", () => {
  const outranks = (given: Partial<PeerHello>, other: string) =>
    directory.outranks(hello(2, "claimant", given), other);

  test("a second process cannot take over the id of a connected process", () => {
    directory.hello(hello(2, "member"));
    expect(outranks({}, "member")).toBe(false);
    expect(outranks({ votesFrom: 1e9 }, "member")).toBe(false);
    expect(outranks({ phase: "blank", clusterId: null }, "member")).toBe(false);
  });

  test("a member with its original directory takes precedence over a node with the same id and an empty directory", () => {
    directory.hello(hello(2, "empty", { phase: "blank", clusterId: null }));
    expect(outranks({}, "empty")).toBe(true);
    expect(outranks({ phase: "blank", clusterId: null }, "empty")).toBe(false);
  });

  test("a node whose directory has been replaced gives up its id to its successor", () => {
    directory.configure({ ...votersOnly([1, 2, 3]), records: [record(2, "claimant")], index: 9 });
    directory.hello(hello(2, "old"));
    expect(outranks({}, "old")).toBe(true);
    expect(directory.outranks(hello(2, "old"), "claimant")).toBe(false);
  });
});

describe("a node's address", () => {
  beforeEach(() => directory.configure(votersOnly([1, 2, 3])));

  test("a peer's configured address is used as long as the peer is reachable there, even through a proxy", () => {
    directory.hello(hello(2, "a", { address: "behind:1" }));
    expect(dialed.get(2)).toEqual(["n2:1", "behind:1"]);
    directory.hello(hello(2, "a", { address: "behind:1" }), "n2:1");
    expect(dialed.get(2)).toEqual(["n2:1"]);
    expect(directory.movedTo(2)).toBeNull();
  });

  test("a peer's new address is used once the peer has been reached there", () => {
    directory.hello(hello(2, "a"), "n2:1");
    directory.hello(hello(2, "a", { address: "new:1" }));
    expect(dialed.get(2)).toEqual(["n2:1", "new:1"]);
    expect(directory.movedTo(2)).toBeNull();
    directory.hello(hello(2, "a", { address: "new:1" }), "new:1");
    expect(dialed.get(2)).toEqual(["new:1"]);
    expect(directory.routeTo(2)).toBe("new:1");
    expect(directory.movedTo(2)).toBe("new:1");
    const moved = { ...record(2, "a"), address: "new:1" };
    directory.configure({ ...votersOnly([1, 2, 3]), records: [moved], index: 9 });
    expect(directory.movedTo(2)).toBeNull();
  });

  test("the address of an unknown peer is taken from the configuration", () => {
    const moved = { ...record(2, "a"), address: "new:1" };
    directory.configure({ ...votersOnly([1, 2, 3]), records: [moved], index: 9 });
    expect(dialed.get(2)).toEqual(["n2:1", "new:1"]);
  });
});

test("a re-added node is dialed at its new address", () => {
  directory.hello(hello(7, "old"), "n7:1");
  directory.gone(7);
  directory.invite(7, "other:1");
  expect(dialed.get(7)).toEqual(["other:1"]);
});
