/** Runs the steps of a long scenario, which depend on each other, and counts them like tests. */

export type Step = (title: string, run: () => Promise<unknown>) => Promise<void>;

/** @returns whether all steps have passed */
export async function runSteps(
  scenario: (step: Step) => Promise<void>,
  explainFailure: () => Promise<unknown> = async () => {},
): Promise<boolean> {
  let [passed, failed] = [0, 0];
  const step: Step = async (title, run) => {
    const startMs = performance.now();
    console.log(`\n${title}`);
    await run();
    passed += 1;
    console.log(`  ok, ${Math.round((performance.now() - startMs) / 1_000)} s`);
  };
  await scenario(step).catch(async (error) => {
    failed += 1;
    console.log("  FAILED:", error);
    await explainFailure();
  });
  console.log(`\n${passed} passed, ${failed} failed`);
  return failed === 0;
}
