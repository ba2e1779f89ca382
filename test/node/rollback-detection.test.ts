import { describe, expect, it } from "vitest";
import { PeerDirectory } from "../../src/node/membership/peer-directory.ts";
import { RollbackDetection } from "../../src/node/membership/rollback-detection.ts";
import { idleStatus } from "../../src/node/node-status.ts";
import type { PeerHello } from "../../src/ports/transport.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import { heartbeat } from "../raft/raft-harness.ts";
import { FakeLog } from "./fakes.ts";

const ELECTION_MS = 1_000;

class Member {
  /** The reasons why this member has withdrawn from Raft. */
  readonly detected: string[] = [];
  isLogDistrusted = false;
  readonly log;
  readonly peers: PeerDirectory;
  readonly detection: RollbackDetection;

  constructor(id: number, writes: number, incarnation = `first ${id}`, clusterId = "cluster") {
    this.log = {
      identity: { ...new FakeLog().identity, nodeId: id, incarnation, clusterId },
      writes,
      distrust: () => {
        this.isLogDistrusted = true;
      },
    };
    this.peers = new PeerDirectory({ id, advertise: "", peers: new Map() }, () => {});
    this.peers.configure(votersOnly([1, 2, 3]));
    this.detection = new RollbackDetection({
      electionMs: ELECTION_MS,
      logger: { warn() {} },
      log: this.log,
      raft: { status: () => idleStatus(id, [1, 2, 3]) },
      peers: this.peers,
      withdraw: (reason) => this.detected.push(reason),
    });
  }

  greets(other: Member): Member {
    const { nodeId: id, clusterId, incarnation } = this.log.identity;
    const known = this.detection.known();
    other.detection.hello({ id, clusterId, incarnation, known } as PeerHello);
    return other;
  }

  receivesHeartbeats(fromMs: number, toMs: number, term: number): void {
    for (let atMs = fromMs; atMs <= toMs; atMs += 100)
      this.detection.received(heartbeat({ term }), atMs);
  }
}

/** Creates a node that has received a frame sent after node 2's tenth write. */
function witness(id = 1): Member {
  const member = new Member(id, 50);
  member.detection.peerReported(2, "first 2", 10);
  return member;
}

describe("detecting an outdated copy of a data directory", () => {
  it("a node is detected as an outdated copy if a peer has seen it report a higher write count", () => {
    expect(witness().greets(new Member(2, 9)).detected).toEqual([
      expect.stringContaining("its log has 9 writes, but node 1 has seen 10"),
    ]);
  });

  it.each([
    ["all its writes", new Member(2, 10)],
    ["more writes", new Member(2, 11)],
    ["a new directory", new Member(2, 0, "second")],
    ["another cluster's directory", new Member(2, 0, "first 2", "other")],
  ])("a node with %s is not treated as an outdated copy", (_, member) => {
    expect(witness().greets(member).detected).toEqual([]);
  });

  it("a hello from an outdated copy does not erase the evidence that it is outdated", () => {
    const copy = new Member(2, 9);
    expect(copy.greets(witness()).greets(copy).detected).toHaveLength(1);
  });

  it("evidence of an outdated copy survives a rolling restart of the other nodes", () => {
    const restarted = witness().greets(new Member(3, 50)).greets(new Member(1, 50));
    expect(restarted.greets(new Member(2, 9)).detected).toHaveLength(1);
  });

  it("a third node's record of an earlier directory does not overwrite the record of the current one", () => {
    const third = new Member(2, 5, "second").greets(new Member(3, 50));
    expect(
      witness()
        .greets(third)
        .greets(new Member(2, 4, "second")).detected,
    ).toHaveLength(1);
  });
});

describe("claims made by non-members", () => {
  it("a claim from a non-member has no effect except that the sender is ignored until it becomes a member", () => {
    const copy = witness(9).greets(new Member(2, 9));
    expect([copy.detected, copy.detection.ignores(9)]).toEqual([[], true]);
    copy.peers.configure(votersOnly([2, 3, 9]));
    copy.detection.sweep();
    expect(copy.detected).toHaveLength(1);
  });

  it("a claim from a member's previous incarnation is not accepted as evidence", () => {
    const copy = new Member(2, 9);
    const records = [{ id: 1, address: "", incarnation: "second", awaitsVote: false }];
    copy.peers.configure({ ...votersOnly([1, 2, 3]), records, index: 7 });
    expect(witness().greets(copy).detected).toEqual([]);
  });

  it("a member does not forward write counts reported by a non-member", () => {
    expect(witness(9).greets(new Member(3, 50)).greets(new Member(2, 9)).detected).toEqual([]);
  });
});

describe("the log of an outdated copy", () => {
  it("an outdated copy discards its log once a leader has been stable for three election timeouts", () => {
    const copy = witness().greets(new Member(2, 9));
    copy.receivesHeartbeats(0, 3 * ELECTION_MS, 5);
    expect(copy.isLogDistrusted).toBe(true);
  });

  it("an outdated copy keeps its log while leaders keep changing or pausing", () => {
    const copy = witness().greets(new Member(2, 9));
    copy.receivesHeartbeats(0, 2_000, 5);
    copy.receivesHeartbeats(2_100, 4_100, 6);
    copy.receivesHeartbeats(9_000, 11_000, 6);
    expect(copy.isLogDistrusted).toBe(false);
  });
});
