/** Runs random sequences of the documented operations on an installed cluster (test/README.md). */

import { expect, test } from "vitest";
import { InstalledCluster } from "../../support/clusters/installed-cluster.ts";
import { isSoak, seed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";
import { check } from "./checks.ts";
import { found, OPERATIONS } from "./operations.ts";
import { Operator } from "./operator.ts";

/** CI lists its steps, so that a new operation does not change what it covers. */
const FIXED = [
  { seed: 4, steps: ["changeExtension", "rotateSecrets", "recover"] },
  { seed: 5, steps: ["stopMachine", "removeSetting", "rebuild"] },
];
const SOAK_SEQUENCES = 10;
const SOAK_STEPS = 8;
const STEP_MS_MAX = 600_000;

function randomSequence(seed: number) {
  const [random, names] = [randomOf(seed), Object.keys(OPERATIONS)];
  const draw = () => `${names[Math.floor(random() * names.length)]}`;
  return { seed, steps: Array.from({ length: SOAK_STEPS }, draw) };
}

function sequences() {
  const given = process.env["BALSA_STEPS"];
  if (given) return [{ seed, steps: given.split(",") }];
  if (!isSoak) return FIXED;
  return Array.from({ length: SOAK_SEQUENCES }, (_, at) => randomSequence(100 * seed + at));
}

for (const { seed, steps } of sequences()) {
  const options = { timeout: STEP_MS_MAX * steps.length };
  test(`the operations of seed ${seed} lose no write or setting`, options, async (context) => {
    const site = await InstalledCluster.prepare();
    const operator = new Operator(site, seed);
    context.onTestFinished(async ({ task }) => {
      await operator.app.abandon();
      await site.remove();
      if (task.result?.state !== "fail") return;
      const diary = operator.diary.join("\n").replaceAll(`${site.home}/`, "");
      const repeat = `to repeat it: BALSA_SEED=${seed} BALSA_STEPS=${steps.join()}`;
      process.stderr.write(`${site.messages.slice(-8_000)}\n${diary}\n${repeat}\n`);
    });
    await found(operator);
    await check(operator);
    for (const step of steps) {
      operator.diary.push(step);
      await (OPERATIONS[step] ?? expect.unreachable(`no operation ${step}`))(operator);
      await check(operator);
    }
  });
}
