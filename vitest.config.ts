/** The test projects; test/README.md says what each contains and which command runs it. */

import { defineConfig, type TestUserConfig } from "vitest/config";
import { ALLOWED_SKIPS } from "./test/support/allowed-skips.ts";
import { FAILED_SOAKS } from "./test/support/failed-seeds.ts";

/** These run one file at a time, because a cluster under load keeps two cores busy. */
function serial(name: string, include: string[], more: TestUserConfig = {}) {
  return { extends: true, test: { name, include, fileParallelism: false, ...more } } as const;
}

/** Random tests have ten times as many cases in the soak. */
const SOAK_TIMEOUT_MS = 600_000;

/** Files that make sense only with new seeds, or that take hours. */
const SOAK_ONLY = ["test/soak/simulator.test.ts", "test/soak/mutants/mutants.test.ts"];

export default defineConfig({
  test: {
    reporters: [process.env["BALSA_REPORTER"] ?? "default", "junit", "./test/support/reporter.ts"],
    outputFile: { junit: "build/junit.xml" },
    silent: "passed-only",
    allowOnly: false,
    tags: ALLOWED_SKIPS,
    pool: "forks",
    // Some unit tests start SQLite processes of their own.
    maxWorkers: 2,
    testTimeout: process.env["BALSA_SOAK"] === "1" ? SOAK_TIMEOUT_MS : 120_000,
    hookTimeout: 60_000,
    expect: { poll: { timeout: 30_000 } },
    setupFiles: ["./test/support/cases.ts"],
    coverage: {
      include: ["src/**/*.ts"],
      exclude: ["src/wire/generated/**"],
      reporter: ["text-summary", "html"],
      reportsDirectory: "build/coverage",
    },
    projects: [
      {
        extends: true,
        test: {
          name: "unit",
          include: ["test/**/*.test.ts"],
          exclude: ["test/{smoke,e2e,soak}/**"],
        },
      },
      { extends: true, test: { name: "smoke", include: ["test/smoke/**/*.test.ts"] } },
      serial("e2e", ["test/{e2e,soak}/**/*.test.ts"], { exclude: SOAK_ONLY }),
      ...FAILED_SOAKS.map(({ file, seed }) => {
        const env = { BALSA_SOAK: "1", BALSA_SEED: `${seed}` };
        return serial(`e2e ${file} ${seed}`, [file], { env, testTimeout: SOAK_TIMEOUT_MS });
      }),
      serial("soak", SOAK_ONLY),
    ],
  },
});
