/** The test projects; test/README.md says what each contains and which command runs it. */

import { defineConfig, type TestUserConfig } from "vitest/config";
import { BaseSequencer, type TestSpecification } from "vitest/node";
import { ALLOWED_SKIPS } from "./test/support/allowed-skips.ts";
import { FAILED_SOAKS } from "./test/support/failed-seeds.ts";

/** Defines a project that runs one file at a time. */
function serial(name: string, include: string[], more: TestUserConfig = {}) {
  return { extends: true, test: { name, include, fileParallelism: false, ...more } } as const;
}

const IS_SOAK = process.env["BALSA_SOAK"] === "1";

/** Random tests have ten times as many cases in the soak. */
const SOAK_TIMEOUT_MS = 600_000;

/** Files that make sense only with new seeds. */
const SOAK_ONLY = ["test/soak/simulator.test.ts"];

/** Unit tests that mock no modules and leave no sockets or timers behind. They share processes, which saves starting one each. */
const SHARING = [
  "test/*.test.ts",
  "test/{archive,engine,log,model,node,raft,sim,wire}/**/*.test.ts",
];

/** Files that keep both cores busy, or that observe how a process shares its time and memory. The others run three at a time. */
const ALONE = [
  ...(IS_SOAK ? ["test/soak/**/*.test.ts"] : []),
  "test/e2e/cluster/{overload,small-container}.test.ts",
  "test/e2e/engine/writer.test.ts",
  "test/e2e/sql/{deadlines,follower-reads}.test.ts",
];

/** The longest file, and the folders of other slow files. */
const SLOWEST = [
  /\/test\/e2e\/guides\//,
  /\/test\/(smoke|soak|e2e\/(deployment|shards|damage|archive|adapters))\//,
  /./,
];

/** Starts the slowest files first, so that no core is left idle at the end. */
class SlowestFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]) {
    const rank = ({ moduleId }: TestSpecification) => SLOWEST.findIndex((it) => it.test(moduleId));
    return (await super.sort(files)).sort((one, other) => rank(one) - rank(other));
  }
}

export default defineConfig({
  test: {
    sequence: { sequencer: SlowestFirst },
    reporters: [process.env["BALSA_REPORTER"] ?? "default", "junit", "./test/support/reporter.ts"],
    outputFile: { junit: "build/junit.xml" },
    silent: "passed-only",
    allowOnly: false,
    tags: ALLOWED_SKIPS,
    pool: "forks",
    // Node loads the build itself, as it does for users.
    server: { deps: { external: [/\/dist\//] } },
    // Some unit tests start SQLite processes of their own.
    maxWorkers: 2,
    testTimeout: IS_SOAK ? SOAK_TIMEOUT_MS : 120_000,
    hookTimeout: 60_000,
    expect: { poll: { timeout: 30_000 } },
    setupFiles: ["./test/support/cases.ts", "./test/support/child-invariants.ts"],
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
          include: SHARING,
          isolate: false,
          setupFiles: ["./test/support/fresh-modules.ts"],
        },
      },
      {
        extends: true,
        test: {
          name: "unit isolated",
          include: ["test/**/*.test.ts"],
          exclude: [...SHARING, "test/{smoke,e2e,soak}/**"],
        },
      },
      { extends: true, test: { name: "smoke", include: ["test/smoke/**/*.test.ts"] } },
      {
        extends: true,
        test: {
          name: "e2e",
          include: ["test/{e2e,soak}/**/*.test.ts"],
          exclude: [...ALONE, ...SOAK_ONLY],
          // These tests often wait for an election or a process.
          maxWorkers: 3,
          sequence: { groupOrder: 1 },
        },
      },
      serial("e2e alone", ALONE, { exclude: SOAK_ONLY }),
      ...FAILED_SOAKS.map(({ file, seed }) => {
        const env = { BALSA_SOAK: "1", BALSA_SEED: `${seed}` };
        return serial(`e2e ${file} ${seed}`, [file], { env, testTimeout: SOAK_TIMEOUT_MS });
      }),
      serial("soak", SOAK_ONLY),
    ],
  },
});
