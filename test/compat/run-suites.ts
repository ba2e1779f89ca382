/**
 * Runs other projects' test suites against a three-node cluster: `make compat SUITES=DIR`, with
 * their checkouts in DIR.
 *
 * Any failure that is not listed in docs/COMPATIBILITY.md fails the run.
 */

import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { startVitest, type TestCase, type Vitest } from "vitest/node";
import { TestCluster } from "../../src/testing/cluster.ts";
import { installPackages } from "../support/programs/npm-packages.ts";
import { clear } from "./clear.ts";
import { SUITES, type Suite } from "./suites.ts";
import { addTallies, formatTally, type Tally } from "./tally.ts";

const HERE = import.meta.dirname;
const PAGE = join(HERE, "../../docs/COMPATIBILITY.md");

/**
 * Returns the full or partial names of known failures, from the first column of the suite's table.
 */
function differencesOf({ name }: Suite): string[] {
  const section = readFileSync(PAGE, "utf8").split(`\n## ${name}\n`)[1]?.split("\n## ")[0] ?? "";
  return [...section.matchAll(/^\| `(.+?)` \|/gm)].map(([, test = ""]) => test);
}

/** Runs the suite's files, resolving its packages from the `modules` folder. */
async function runFiles(suite: Suite, root: string, modules: string): Promise<Vitest> {
  const replacement = (source: string): string | undefined => {
    const match = (end: string) => source === end || (end.startsWith("/") && source.endsWith(end));
    const target = Object.entries(suite.replaced).find(([end]) => match(end))?.[1];
    if (target === undefined) return undefined;
    return [join(HERE, target), join(root, target)].find(existsSync) ?? target;
  };
  return startVitest(
    "test",
    [],
    {
      ...{ config: false, root, dir: root, include: [...suite.files], watch: false, globals: true },
      ...{ setupFiles: [join(HERE, "globals.ts")], pool: "forks", fileParallelism: false },
      ...{ testTimeout: 30_000, hookTimeout: 60_000, reporters: ["dot"], passWithNoTests: true },
    },
    {
      plugins: [
        {
          name: "balsa:compat",
          enforce: "pre",
          async resolveId(source, importer) {
            if (importer === undefined) return null;
            const target = replacement(source) ?? source;
            if (target.startsWith("/")) return target === source ? null : target;
            // The checkout is not built.
            const unbuilt = /^[./]+\/dist\/(.+)\.js$/.exec(target)?.[1];
            if (unbuilt !== undefined) return join(root, `src/${unbuilt}.ts`);
            if (target.startsWith(".") || !importer.startsWith(root)) return null;
            const from = (folder: string) =>
              this.resolve(target, join(folder, "importer.js"), { skipSelf: true });
            return (await from(modules)) ?? from(HERE);
          },
        },
      ],
    },
  );
}

async function runSuite(suite: Suite, checkouts: string, cluster: TestCluster): Promise<Tally> {
  console.log(`\n--- ${suite.name}: installing test dependencies`);
  const modules = mkdtempSync(join(tmpdir(), "balsa-compat-"));
  const root = join(checkouts, suite.checkout, suite.root);
  const [endpoint = ""] = cluster.endpoints;
  Object.assign(process.env, suite.env(endpoint), {
    BALSA_ENDPOINTS: cluster.endpoints.join(","),
  });
  try {
    await clear(cluster.connect());
    await installPackages(modules, suite.packages);
    process.chdir(root);
    const vitest = await runFiles(suite, root, modules);
    const tests = vitest.state.getTestModules().flatMap((file) => [...file.children.allTests()]);
    await vitest.close();
    return countResults(suite, tests);
  } finally {
    process.chdir(HERE);
    rmSync(modules, { recursive: true, force: true });
  }
}

/** Counts the results. Known failures count as skipped. */
function countResults(suite: Suite, tests: readonly TestCase[]): Tally {
  const listed = differencesOf(suite);
  const found = new Set<string>();
  const tally = { passed: 0, failed: 0, skipped: 0 };
  for (const test of tests) {
    const { state, errors } = test.result();
    const difference = listed.find((name) => test.fullName.includes(name));
    if (state === "passed") tally.passed += 1;
    else if (state !== "failed") tally.skipped += 1;
    else if (difference !== undefined) {
      found.add(difference);
      tally.skipped += 1;
    } else {
      tally.failed += 1;
      console.log(`failed: ${test.fullName}\n  ${errors?.[0]?.message.split("\n")[0]}`);
    }
  }
  for (const name of listed.filter((one) => !found.has(one))) {
    console.log(`listed, but did not fail: ${name}`);
  }
  if (tests.length === 0) tally.failed += 1;
  console.log(`--- ${suite.name}: ${formatTally(tally)}`);
  return tally;
}

/** Runs the suites that are checked out in the folder and whose name contains `only`. */
export async function runSuites(folder: string, only: string): Promise<Tally> {
  const checkouts = resolve(folder);
  const present = SUITES.filter(({ checkout }) => existsSync(join(checkouts, checkout)));
  if (present.length === 0) {
    const names = [...new Set(SUITES.map(({ checkout }) => checkout))].join(", ");
    throw new Error(`${folder} must contain a git checkout of at least one of these: ${names}`);
  }
  const chosen = present.filter(({ name }) => name.toLowerCase().includes(only.toLowerCase()));
  const cluster = await TestCluster.start();
  try {
    await cluster.ready();
    const tallies: Tally[] = [];
    for (const suite of chosen) tallies.push(await runSuite(suite, checkouts, cluster));
    return addTallies(tallies);
  } finally {
    await cluster.stop();
  }
}
