/**
 * A test file's name and folder decide when and how it runs; see "Which tests run when" in
 * test/README.md.
 */

import { defineConfig, type TestUserConfig } from "vitest/config";
import { BaseSequencer, type TestSpecification } from "vitest/node";
import { TAGS } from "./test/support/runner/allowed-skips.ts";

const IS_SOAK = process.env["BALSA_SOAK"] === "1";

/** The files that this run leaves out. */
const OMITTED = [
  ...(IS_SOAK ? [] : ["**/*.soak"]),
  ...(process.env["BALSA_QUICK"] === "1" ? ["**/*.slow", "{e2e,soak}/**/*"] : []),
];

/** Sharing a process with other files saves almost a second for each. */
const SHARED = { isolate: false, setupFiles: ["./test/support/runner/fresh-modules.ts"] };

/** A file belongs to the first project that matches it. */
const PROJECTS: [name: string, files: string, options: TestUserConfig][] = [
  ["alone", IS_SOAK ? "{soak/**/*,**/*.alone}" : "**/*.alone", { fileParallelism: false }],
  ["smoke", "smoke/**/*", {}],
  // Each file runs a dozen processes, which would starve with more than one file for each core.
  ["e2e", "{e2e,soak}/**/*", { maxWorkers: 2, sequence: { groupOrder: 1 } }],
  ["unit isolated", "**/*.isolated?(.slow)", {}],
  // The timers of closed connections outlast these tests briefly, and would disturb the others.
  ["unit network", "{client,libsql,rpc}/**/*", SHARED],
  ["unit", "**/*", SHARED],
];

/** The longest file, and the folders of other slow files. */
const SLOWEST = [
  /\/test\/e2e\/guides\//,
  /\/test\/(smoke|soak|sim|rpc|e2e\/(deployment|shards|damage|archive|adapters|health|jobs|cluster))\//,
  /./,
];

/**
 * Starts the slowest files first, so that no core is left idle at the end.
 * Files that share processes come last, because Vitest reuses a process only for the next file in
 * the queue.
 */
class SlowestFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]) {
    const rank = ({ moduleId, project }: TestSpecification) =>
      (project.config.isolate ? 0 : SLOWEST.length) + SLOWEST.findIndex((it) => it.test(moduleId));
    return (await super.sort(files)).sort((one, other) => rank(one) - rank(other));
  }
}

export default defineConfig({
  test: {
    sequence: { sequencer: SlowestFirst },
    reporters: [
      process.env["BALSA_REPORTER"] ?? "default",
      "junit",
      "./test/support/runner/reporter.ts",
    ],
    outputFile: { junit: "build/junit.xml" },
    silent: "passed-only",
    allowOnly: false,
    tags: TAGS,
    pool: "forks",
    // Node loads the build itself, as it does for users.
    server: { deps: { external: [/\/dist\//] } },
    // Some unit tests start SQLite processes of their own.
    maxWorkers: 2,
    // Random tests have ten times as many cases in the soak.
    testTimeout: IS_SOAK ? 600_000 : 240_000,
    hookTimeout: 120_000,
    expect: { poll: { timeout: 30_000 } },
    setupFiles: ["./test/support/runner/cases.ts", "./test/support/runner/child-invariants.ts"],
    coverage: {
      include: ["src/**/*.ts"],
      exclude: ["src/wire/generated/**"],
      reporter: ["text-summary", "html"],
      reportsDirectory: "build/coverage",
    },
    projects: PROJECTS.map(([name, files, options], at) => {
      const others = PROJECTS.slice(0, at).map(([, earlier]) => earlier);
      const exclude = [...others, ...OMITTED].map(testsIn);
      return { extends: true, test: { name, include: [testsIn(files)], exclude, ...options } };
    }),
  },
});

function testsIn(files: string): string {
  return `test/${files}.test.ts`;
}
