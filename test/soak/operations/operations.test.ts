/** Runs random sequences of the documented operations on an installed cluster (test/README.md). */

import { expect, test } from "vitest";
import { isSoak, seed } from "../../support/cases.ts";
import { InstalledCluster } from "../../support/installed-cluster.ts";
import { randomOf } from "../../support/random.ts";
import { check } from "./checks.ts";
import { found, OPERATIONS } from "./operations.ts";
import { Operator } from "./operator.ts";

const FIXED_SEEDS = [1, 2];
const SOAK_SEEDS = Array.from({ length: 10 }, (_, at) => 100 * seed + at);
const STEP_MS_MAX = 600_000;

function sequenceOf(seed: number) {
  const [random, names] = [randomOf(seed), Object.keys(OPERATIONS)];
  const draw = () => `${names[Math.floor(random() * names.length)]}`;
  return { seed, steps: Array.from({ length: isSoak ? 8 : 3 }, draw) };
}

const given = process.env["BALSA_STEPS"]?.split(",");
const sequences = given
  ? [{ seed, steps: given }]
  : (isSoak ? SOAK_SEEDS : FIXED_SEEDS).map(sequenceOf);

test("the sequences in CI include a rotation of all secrets and a change of extensions", () => {
  expect(FIXED_SEEDS.flatMap((one) => sequenceOf(one).steps)).toEqual(
    expect.arrayContaining(["rotateSecrets", "changeExtension"]),
  );
});

for (const { seed, steps } of sequences) {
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
