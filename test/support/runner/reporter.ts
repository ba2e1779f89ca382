/**
 * Fails the run if a test is retried, or skipped for a reason not in allowed-skips.ts.
 * Prints the slowest files, the failed tests, and `N passed, N failed` last.
 */

import type { Reporter, TestCase, TestModule, Vitest } from "vitest/node";
import { ALLOWED_SKIPS } from "./allowed-skips.ts";

const SLOWEST_FILES = 10;

export default class SkipReporter implements Reporter {
  /** `vitest -t NAME` skips all other tests. */
  #isFiltered = false;
  #summary = "";

  onInit(vitest: Vitest): void {
    this.#isFiltered = vitest.config.testNamePattern !== undefined;
    // Print the summary after the output of all other reporters.
    vitest.onClose(() => console.log(this.#summary));
  }

  onTestRunEnd(modules: readonly TestModule[], unhandledErrors: readonly unknown[]): void {
    const tests = modules.flatMap((module) => [...module.children.allTests()]);
    const withState = (state: string) => tests.filter((test) => test.result().state === state);
    const skipped = withState("skipped");
    const unexpected = this.#isFiltered ? [] : skipped.filter((test) => !reasonToSkip(test));
    const reasons = skipped.flatMap((test) => reasonToSkip(test) ?? []);
    for (const reason of new Set(reasons)) {
      console.log(`skipped ${reasons.filter((each) => each === reason).length}: ${reason}`);
    }
    for (const { module, fullName } of unexpected) {
      console.log(`did not run: ${module.relativeModuleId} > ${fullName}`);
    }
    const excused = withState("passed").filter(
      (test) => test.options.fails || test.diagnostic()?.retryCount,
    );
    for (const { module, fullName } of excused) {
      console.log(`passed only by retry or test.fails: ${module.relativeModuleId} > ${fullName}`);
    }
    const passed = withState("passed").length - excused.length;
    const allowed = skipped.length - unexpected.length;
    // A file fails without a failed test if it does not load, or if a hook fails.
    const failedFiles = modules.filter((module) => module.state() === "failed").length;
    const failed = Math.max(tests.length - passed - allowed, failedFiles) + unhandledErrors.length;
    if (failed > 0) process.exitCode = 1;
    const counts = `${passed} passed, ${failed} failed${allowed > 0 ? `, ${allowed} skipped` : ""}`;
    const failures = withState("failed").map(
      ({ module, fullName }) => `failed: ${module.relativeModuleId} > ${fullName}`,
    );
    const files = modules.length > 1 ? slowest(modules) : [];
    this.#summary = [...files, ...failures, counts].join("\n");
  }
}

/** The time of a file includes its imports and hooks. */
function slowest(modules: readonly TestModule[]): string[] {
  const files = modules.map((module) => {
    const { collectDuration, duration } = module.diagnostic();
    return { name: module.relativeModuleId, seconds: (collectDuration + duration) / 1_000 };
  });
  const lines = files
    .sort((one, other) => other.seconds - one.seconds)
    .slice(0, SLOWEST_FILES)
    .map(({ name, seconds }) => `${seconds.toFixed(1).padStart(7)} s  ${name}`);
  return ["slowest files:", ...lines];
}

function reasonToSkip({ tags }: TestCase): string | undefined {
  return ALLOWED_SKIPS.find(({ name, skip }) => skip && tags.includes(name))?.description;
}
