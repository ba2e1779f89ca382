import { expect, test } from "vitest";
import { successorId } from "../../src/model/cluster-id.ts";
import {
  OtherClusters,
  type OtherClustersParts,
} from "../../src/node/membership/other-clusters.ts";
import type { PeerHello } from "../../src/ports/transport.ts";

const OWN = "0123456789abcdef".repeat(2);
const SUCCESSOR = successorId(OWN, "f".repeat(16));

function meeting(
  clusterId: string,
  id = 1,
  given: Partial<OtherClustersParts> = {},
): OtherClusters {
  const parts = { id: 2, clusterId: () => OWN, isMember: (one: number) => one <= 3, changed() {} };
  const others = new OtherClusters({ ...parts, knowsMembers: () => true, ...given });
  others.reached({ id, clusterId, phase: "formed", address: "n:1" } as PeerHello);
  return others;
}

test("an unrelated cluster at a member's address is reported while it is connected, but does not stop the node", () => {
  const others = meeting("e".repeat(32));
  expect(others.problems()).toMatchObject([{ code: "TWO_CLUSTERS" }]);
  expect(others.unavailableReason).toBeNull();
  others.gone(1);
  expect(others.problems()).toEqual([]);
});

test("a node stops serving if balsa recover was run on a member, until that member's directory is wiped", () => {
  const others = meeting(SUCCESSOR);
  others.gone(1);
  expect(others.unavailableReason).toMatch(/balsa recover has replaced this cluster/);
  others.reached({ id: 1, clusterId: null, phase: "blank" } as PeerHello);
  expect([others.unavailableReason, others.problems()]).toEqual([null, []]);
});

test("a node that was removed and then recovered does not stop its former cluster", () => {
  expect(meeting(SUCCESSOR, 4).unavailableReason).toBeNull();
});

test.each([true, false])(
  "a recovered founder detected before Raft starts stops the node only if it is still a member (member: %s)",
  (isStillMember) => {
    let isStarted = false;
    const isMember = () => !isStarted || isStillMember;
    const others = meeting(SUCCESSOR, 3, { knowsMembers: () => isStarted, isMember });
    isStarted = true;
    others.sweep();
    expect(others.unavailableReason !== null).toBe(isStillMember);
  },
);
