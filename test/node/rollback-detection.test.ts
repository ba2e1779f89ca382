import { describe, expect, it } from "vitest";
import { RollbackDetection } from "../../src/node/membership/rollback-detection.ts";
import { idleStatus } from "../../src/node/node-status.ts";
import type { PeerHello } from "../../src/ports/transport.ts";
import { FakeLog } from "./fakes.ts";

class Member {
  readonly detected: string[] = [];
  readonly log;
  readonly detection: RollbackDetection;

  constructor(id: number, writes: number, incarnation = `first ${id}`, clusterId = "cluster") {
    this.log = {
      identity: { ...new FakeLog().identity, nodeId: id, incarnation, clusterId },
      writes,
      distrust: (message: string) => this.detected.push(message),
    };
    this.detection = new RollbackDetection({
      log: this.log,
      raft: { status: () => idleStatus(id, [1, 2, 3]), stop() {} },
    });
  }

  greets(other: Member): Member {
    const { nodeId: id, clusterId } = this.log.identity;
    other.detection.hello({ id, clusterId, known: this.detection.known() } as PeerHello);
    return other;
  }
}

/** Node 1, which has received a frame after the tenth write of node 2. */
function witness(): Member {
  const member = new Member(1, 50);
  member.detection.peerReported(2, "first 2", 10);
  return member;
}

describe("the detection of older copies", () => {
  it("a node with fewer writes than a peer has seen is an older copy", () => {
    expect(witness().greets(new Member(2, 9)).detected).toEqual([
      expect.stringContaining("its log has 9 writes, but node 1 knows of 10"),
    ]);
  });

  it.each([
    ["all its writes", new Member(2, 10)],
    ["more writes", new Member(2, 11)],
    ["a new directory", new Member(2, 0, "second")],
    ["another cluster's directory", new Member(2, 0, "first 2", "other")],
  ])("a node with %s is no older copy", (_, member) => {
    expect(witness().greets(member).detected).toEqual([]);
  });

  it("the copy's own hello does not erase the proof", () => {
    const copy = new Member(2, 9);
    expect(copy.greets(witness()).greets(copy).detected).toHaveLength(1);
  });

  it("the proof survives a rolling restart of the other nodes", () => {
    const restarted = witness().greets(new Member(3, 50)).greets(new Member(1, 50));
    expect(restarted.greets(new Member(2, 9)).detected).toHaveLength(1);
  });

  it("a third node's knowledge of an earlier directory does not replace that of the current one", () => {
    const third = new Member(2, 5, "second").greets(new Member(3, 50));
    expect(
      witness()
        .greets(third)
        .greets(new Member(2, 4, "second")).detected,
    ).toHaveLength(1);
  });
});
