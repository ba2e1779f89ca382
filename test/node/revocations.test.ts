/** Tests which certificates of removed members a node rejects. */

import { expect, test } from "vitest";
import { Revocations } from "../../src/node/membership/revocations.ts";
import { type Configuration, votersOnly } from "../../src/raft/entry.ts";
import {
  type ConfigurationChange,
  changeConfiguration,
  LEAVE_JOINT,
} from "../../src/raft/membership.ts";

function changed(base: Configuration, change: ConfigurationChange): Configuration {
  const result = changeConfiguration(base, change);
  if (result.kind === "invalid") throw new Error(result.reason);
  return result.configuration;
}

function revoked({ invited = 0, votesFrom = 0, vouched = 0 }) {
  let ids: readonly number[] = [];
  const configuration = { ...votersOnly([1, 2]), removed: [3, 4], index: 10 };
  const revocations = new Revocations({
    transport: {
      revoke(given) {
        ids = given;
      },
    },
    peers: { isInvited: (id) => id === invited },
    trust: { isVouchedFor: (id) => id === vouched },
    raft: { status: () => ({ configuration, commitIndex: 12 }) },
    identity: () => ({ votesFrom }),
  });
  revocations.sweep();
  return ids;
}

test("a configuration keeps a record of a removed member until its id is added again", () => {
  const steps = [{ kind: "remove", id: 3 }] as const;
  const without = changed(votersOnly([1, 2, 3]), { transition: "auto", steps });
  expect(without.removed).toEqual([3]);
  const added = changed(without, { transition: "auto", steps: [{ kind: "addLearner", id: 3 }] });
  expect(added.removed).toEqual([]);
});

test("an outgoing voter counts as removed only after the cluster leaves the joint configuration", () => {
  const steps = [{ kind: "remove", id: 3 }] as const;
  const joint = changed(votersOnly([1, 2, 3]), { transition: "explicit", steps });
  expect(joint.removed).toEqual([]);
  expect(changed(joint, LEAVE_JOINT).removed).toEqual([3]);
});

test("a removed member's certificate is revoked unless the member is being added again", () => {
  expect(revoked({})).toEqual([3, 4]);
  expect(revoked({ invited: 3 })).toEqual([4]);
});

test("a removed member's certificate is accepted once its id has been vouched for", () => {
  expect(revoked({ vouched: 4 })).toEqual([3]);
});

test("a new node revokes nothing while it applies the log from before it joined", () => {
  expect(revoked({ votesFrom: 13 })).toEqual([]);
});
