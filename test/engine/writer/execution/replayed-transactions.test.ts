/**
 * Tests that a further attempt of a lost transaction gets the times and random values of the
 * earlier one.
 */

import { expect, test } from "vitest";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { decodeBatchResult } from "../../../../src/wire/result-codec.ts";
import { contextOf, encodeReplay } from "../../../../src/wire/transaction-codec.ts";
import { expectAgreement, leaderWith } from "../../support/agreement.ts";
import type { TestLeader } from "../../support/engine-harness.ts";

const NOW = "INSERT INTO event VALUES (unixepoch('subsec') * 1000) RETURNING v";
const STEPS = ["SELECT 1 AS v", NOW, "INSERT INTO event VALUES (random()) RETURNING v", NOW];

function resultOf(outcome: ExecuteOutcome): Uint8Array {
  if (outcome.kind !== "answer") throw new Error(`the step ended with ${outcome.kind}`);
  return outcome.result;
}

/** Runs the steps a second apart, and returns their values and the batch that replays them. */
function attempt(leader: TestLeader, batch: Uint8Array = new Uint8Array(0)) {
  leader.commit();
  leader.begin(batch);
  const results = STEPS.map((sql) => {
    leader.timeMs += 1_000;
    return resultOf(leader.step(sql));
  });
  const contexts = results.map(contextOf);
  const seed = contexts.at(-1)?.seed ?? new Uint8Array(0);
  const replayAt = (times: number[]) => encodeReplay({ seed, stepTimesMs: times, stepRowids: [] });
  return {
    contexts,
    values: results.map((result) => decodeBatchResult(result, "auto")[0]?.rows[0]?.["v"]),
    replay: replayAt(contexts.map((context) => context?.timeMs ?? 0)),
    replayAt,
  };
}

function lostAttempt() {
  const leader = leaderWith("CREATE TABLE event(v)");
  const lost = attempt(leader);
  leader.transact("rollback");
  return { leader, lost };
}

test("every replay returns the same times and random values, and followers store them too", () => {
  const { leader, lost } = lostAttempt();
  expect(lost.contexts[0]).toBeNull();
  expect(attempt(leader, lost.replay).values).toEqual(lost.values);
  leader.transact("rollback");
  expect(attempt(leader, lost.replay).values).toEqual(lost.values);
  expect(leader.transact("commit").kind).toBe("proposal");
  expectAgreement(leader);
});

test("a replay does not use a time before one that another write has stored", () => {
  const { leader, lost } = lostAttempt();
  const storedMs = leader.timeMs;
  leader.run(NOW);
  expect(attempt(leader, lost.replay).values[1]).toBe(storedMs);
});

test("a replay cannot move the clock forward", () => {
  const { leader, lost } = lostAttempt();
  const beganMs = leader.timeMs;
  const future = lost.replayAt(STEPS.map(() => beganMs + 86_400_000));
  expect(attempt(leader, future).values[3]).toBe(beganMs);
});

test("a replay does not open if its sequence number has committed", () => {
  const leader = leaderWith("CREATE TABLE event(v)");
  const numbers = { session: leader.openSession(), sequence: 1 };
  leader.transact("begin", numbers);
  leader.step(NOW);
  leader.transact("commit");
  const replay = encodeReplay({ seed: new Uint8Array(0), stepTimesMs: [], stepRowids: [] });
  expect(leader.begin(replay, numbers)).toMatchObject({ failure: { code: "SEQUENCE_EXPIRED" } });
});
