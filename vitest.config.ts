/** The test projects; test/README.md says what each contains and which command runs it. */

import { defineConfig } from "vitest/config";
import { ALLOWED_SKIPS } from "./test/support/allowed-skips.ts";

/** These run one file at a time, because a cluster under load keeps two cores busy. */
function serial(name: string, include: string[], exclude: string[] = []) {
  return { extends: true, test: { name, include, exclude, fileParallelism: false } } as const;
}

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
    // Random tests have ten times as many cases in the soak.
    testTimeout: process.env["BALSA_SOAK"] === "1" ? 600_000 : 120_000,
    hookTimeout: 60_000,
    expect: { poll: { timeout: 30_000 } },
    setupFiles: ["./test/support/cases.ts"],
    coverage: {
      include: ["src/**/*.ts"],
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
      serial("e2e", ["test/{e2e,soak}/**/*.test.ts"], SOAK_ONLY),
      serial("soak", SOAK_ONLY),
    ],
  },
});
