/** Tests restoring the Raft core from a node's disk. */

import { describe, expect, test } from "vitest";
import { checkOptions } from "../../src/node/config.ts";
import { restoreRaft } from "../../src/node/consensus/restore-raft.ts";
import type { EngineState } from "../../src/ports/engine.ts";
import type { Identity } from "../../src/ports/log.ts";
import { type Configuration, votersOnly } from "../../src/raft/entry.ts";
import { Clock, EMPTY_STATE, FakeLog } from "./fakes.ts";

const config = checkOptions(
  {
    id: 1,
    dir: "-",
    peers: new Map([1, 2, 3].map((id) => [id, `n${id}:1`])),
    advertise: "n1:1",
  },
  "test",
);

/** A log with entries 1 to 3, all in term 1. */
class ShortLog extends FakeLog {
  override readonly hardState = { currentTerm: 1, votedFor: 0, commitIndex: 3 };
  override readonly terms = [0, 1, 1, 1];
}

function open(state: Partial<EngineState>, identity: Partial<Identity> = {}) {
  const whole = { ...EMPTY_STATE, appliedIndex: 3, appliedTerm: 1, ...state };
  const self = { members: [1, 2, 3], votesFrom: 0, ...identity } as unknown as Identity;
  return restoreRaft(config, self, new ShortLog(), whole as EngineState, new Clock().environment);
}

const later: Configuration = { ...votersOnly([1, 4, 5]), index: 2 };

describe("restoring the Raft core", () => {
  test("C3: the membership is read from the database file, not from the list of founders", () => {
    expect(open({}).status().configuration).toEqual(votersOnly([1, 2, 3]));
    expect(open({ configuration: later }).status().configuration).toEqual(later);
  });

  test("A12: a readmitted node does not campaign until it knows that its admission is committed", () => {
    const admitted = open({}, { votesFrom: 9 });
    admitted.step({ kind: "campaign" });
    expect(admitted.status().role).toBe("follower");
    const known = open({}, { votesFrom: 3 });
    known.step({ kind: "campaign" });
    expect(known.status().role).toBe("preCandidate");
  });

  test.each([
    ["is ahead of the log", 4, 1],
    ["disagrees with the log's term", 3, 2],
  ])("a database that %s is rejected at startup", (_how, appliedIndex, appliedTerm) => {
    expect(() => open({ appliedIndex, appliedTerm })).toThrow(/do not belong together/);
  });
});
