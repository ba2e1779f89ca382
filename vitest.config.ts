/** The test projects; test/README.md says what each contains and which command runs it. */

import { defineConfig, type TestUserConfig } from "vitest/config";
import { BaseSequencer, type TestSpecification } from "vitest/node";
import { TAGS } from "./test/support/allowed-skips.ts";
import { FAILED_SOAKS } from "./test/support/failed-seeds.ts";

function project(name: string, include: string[], more: TestUserConfig = {}) {
  return { extends: true, test: { name, include, ...more } } as const;
}

/** Defines a project that runs one file at a time. */
function serial(name: string, include: string[], more: TestUserConfig = {}) {
  return project(name, include, { fileParallelism: false, ...more });
}

const IS_SOAK = process.env["BALSA_SOAK"] === "1";

/** Random tests have ten times as many cases in the soak. */
const SOAK_TIMEOUT_MS = 600_000;

/**
 * Unit tests that get a process each, because they mock modules or leave sockets or timers behind.
 */
const ISOLATED_UNIT = [
  "test/client/{read-spreader,retries,routing,watch}.test.ts",
  "test/toolkit/jobs/**/*.test.ts",
  "test/libsql/{libsql-service,threads}.test.ts",
  "test/rpc/{dial,forwarding,http-service,server,user-shares}.test.ts",
];

/**
 * Unit tests that share processes only with each other, because the timers of closed connections
 * outlast them briefly.
 */
const NETWORK_UNIT = ["test/{client,libsql,rpc}/**/*.test.ts"];

/** Unit tests that take several seconds each. `make e2e` runs them, so `make test` stays quick. */
const SLOW_UNIT = [
  "test/sim/{fixed-seeds,read-lease}.test.ts",
  "test/archive/{healing,images,incremental-copies,months,named-databases,restore,restore-work,resume,separate-databases}.test.ts",
  "test/log/{crash,power-cut,volume}.test.ts",
  "test/engine/writer/{files,state-machine}/*.test.ts",
  "test/engine/writer/{execution/transactions,request/database-limits}.test.ts",
  "test/engine/writer/determinism/{generated-sql,same-everywhere}.test.ts",
  "test/engine/shared/{content/content-digest,content/row-hash,data-dir/snapshot-directory}.test.ts",
  "test/support/*.test.ts",
];

/**
 * End-to-end tests that get a process each, because they load other libraries or change the
 * process.
 */
const ISOLATED_E2E = [
  "test/e2e/{adapters,console,deployment,guides,releases}/**/*.test.ts",
  "test/e2e/cluster/{install,testing-guide,test-cluster*}.test.ts",
  "test/soak/differential/*.test.ts",
];

/** All other files share processes, which saves almost a second each. */
const SHARED = { isolate: false, setupFiles: ["./test/support/fresh-modules.ts"] };

/**
 * Each end-to-end file runs a dozen processes. With more than one file for each core, some of them
 * starve for longer than a client's default limits.
 */
const TWO_AT_ONCE = { maxWorkers: 2, sequence: { groupOrder: 1 } };

/**
 * Files that keep both cores busy, or that observe how a process shares its time and memory. The
 * others run two at a time.
 */
const ALONE = [
  ...(IS_SOAK ? ["test/soak/**/*.test.ts"] : []),
  "test/e2e/cluster/{overload,small-container}.test.ts",
  "test/e2e/engine/writer.test.ts",
  "test/e2e/sql/{deadlines,follower-reads,transaction-shapes}.test.ts",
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
    reporters: [process.env["BALSA_REPORTER"] ?? "default", "junit", "./test/support/reporter.ts"],
    outputFile: { junit: "build/junit.xml" },
    silent: "passed-only",
    allowOnly: false,
    tags: TAGS,
    pool: "forks",
    // Node loads the build itself, as it does for users.
    server: { deps: { external: [/\/dist\//] } },
    // Some unit tests start SQLite processes of their own.
    maxWorkers: 2,
    testTimeout: IS_SOAK ? SOAK_TIMEOUT_MS : 240_000,
    hookTimeout: 120_000,
    expect: { poll: { timeout: 30_000 } },
    setupFiles: ["./test/support/cases.ts", "./test/support/child-invariants.ts"],
    coverage: {
      include: ["src/**/*.ts"],
      exclude: ["src/wire/generated/**"],
      reporter: ["text-summary", "html"],
      reportsDirectory: "build/coverage",
    },
    projects: [
      project("unit", ["test/**/*.test.ts"], {
        exclude: [
          ...ISOLATED_UNIT,
          ...NETWORK_UNIT,
          ...SLOW_UNIT,
          "test/{engine,smoke,e2e,soak}/**",
        ],
        ...SHARED,
      }),
      project("unit engine", ["test/engine/**/*.test.ts"], { exclude: SLOW_UNIT, ...SHARED }),
      project("unit slow", SLOW_UNIT, SHARED),
      project("unit network", NETWORK_UNIT, { exclude: ISOLATED_UNIT, ...SHARED }),
      project("unit isolated", ISOLATED_UNIT),
      project("smoke", ["test/smoke/**/*.test.ts"]),
      project("e2e", ["test/{e2e,soak}/**/*.test.ts"], {
        exclude: [...ISOLATED_E2E, ...ALONE],
        ...SHARED,
        ...TWO_AT_ONCE,
      }),
      project("e2e isolated", ISOLATED_E2E, { exclude: ALONE, ...TWO_AT_ONCE }),
      serial("e2e alone", ALONE),
      ...FAILED_SOAKS.map(({ file, seed }) => {
        const env = { BALSA_SOAK: "1", BALSA_SEED: `${seed}` };
        return serial(`e2e ${file} ${seed}`, [file], { env, testTimeout: SOAK_TIMEOUT_MS });
      }),
    ],
  },
});
