/**
 * Tests that hostile SQL has the same effects on followers as on the leader, however the log
 * entries are batched.
 */

import { expect, test } from "vitest";
import { cases, seed as firstSeed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";
import { Directory, Divergence, follow, InvalidRequest, Leader } from "../determinism/cluster.ts";
import { Coverage, type Part, type Step } from "../determinism/plan.ts";
import { quickAttack } from "./attacks.ts";

const RUNS = cases(60, 1);
const REQUESTS = 300;

function makeStep(random: () => number): Step {
  const statement = () => ({ sql: quickAttack(random) });
  const way = random();
  if (way < 0.1) return { kind: "commit" };
  if (way < 0.2)
    return { kind: "script", sql: `${statement().sql};${statement().sql}`, covers: [] };
  if (way < 0.35) {
    const run = (): Part => ({ kind: "run", statements: [statement()], covers: [] });
    return { kind: "transaction", parts: [run(), run(), run()], commits: random() < 0.7 };
  }
  const statements = way < 0.5 ? [statement(), statement(), statement()] : [statement()];
  const continuesOnError = statements.length > 1 && random() < 0.5;
  return {
    kind: "request",
    statements,
    session: random() < 0.5,
    continuesOnError,
    dtMs: 1,
    covers: [],
  };
}

function play(leader: Leader, step: Step): void {
  try {
    leader.play(step);
  } catch (error) {
    if (!(error instanceof InvalidRequest)) throw error;
  }
}

/** Returns the number of entries in the log. */
function run(seed: number): number {
  const random = randomOf(seed);
  const directory = new Directory();
  const coverage = new Coverage();
  const leader = new Leader({ seed, steps: [] }, directory, coverage);
  try {
    for (let at = 0; at < REQUESTS; at += 1) play(leader, makeStep(random));
    leader.commit();
    for (const entriesMax of [1, 7, 1_000]) {
      const life = { seed: seed + entriesMax, entriesMax, restarts: 2, reseeds: 0 };
      const options = { preparedStatements: 500, autoVacuum: "none" } as const;
      follow(leader.log, { ...life, ...options }, directory, coverage);
    }
    return leader.log.length;
  } catch (error) {
    const how = error instanceof Divergence ? "diverged" : "failed";
    throw new Error(`seed ${seed} ${how}: ${(error as Error).message}`, { cause: error });
  } finally {
    leader.close();
    directory.remove();
  }
}

test("hostile statements have the same effects on followers as on the leader", () => {
  let entries = 0;
  for (let at = 0; at < RUNS; at += 1) entries += run(firstSeed * 1_000 + at);
  expect(entries).toBeGreaterThan(RUNS * 20);
}, 3_600_000);
