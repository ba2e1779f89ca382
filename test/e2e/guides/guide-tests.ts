/** Divides the README and the guides among the test files of this folder, which can then run in parallel. */

import { basename } from "node:path";
import { afterAll, beforeAll, test } from "vitest";
import { isSoak } from "../../support/cases.ts";
import { GuideRunner } from "../../support/guide.ts";
import { blocksOf, GUIDES } from "../../support/guide-blocks.ts";

/** A guide belongs to the first group that matches its name. */
const GROUPS = [
  ["adapters", /^(drizzle|knex|kysely|prisma|typeorm)$/],
  ["operations", /^(backups|change-nodes|console|databases|load-balancers|shards|three-machines)$/],
  ["applications", /./],
] as const;

/** Guides that neither kill a node nor address a particular one. */
const SINGLE_NODE =
  /^(console|databases|jobs|other-languages|procedures|recipes|sqlite3|three-machines|typeorm)$/;

/** Returns an environment with the shortcuts that test/README.md describes. */
function environmentFor(guide: string): NodeJS.ProcessEnv {
  if (isSoak || guide === "README") return process.env;
  const nodes = SINGLE_NODE.test(guide) ? "BALSA_NODES=1" : "";
  // Bash defines a function `npx` from this variable.
  return { ...process.env, "BASH_FUNC_npx%%": `() { ${nodes} "node_modules/.bin/$@"; }` };
}

/**
 * Registers a test for each guide of the group.
 * @returns a function that returns the tests' runner
 */
export function testGuides(group: (typeof GROUPS)[number][0]): () => GuideRunner {
  const id = GROUPS.findIndex(([name]) => name === group);
  let runner: GuideRunner;

  beforeAll(() => {
    runner = new GuideRunner(id);
  }, 300_000);

  afterAll(() => runner?.remove());

  for (const path of GUIDES) {
    const guide = basename(path, ".md");
    if (GROUPS.findIndex(([, names]) => names.test(guide)) !== id) continue;
    test(`the steps in ${path} work in a new project`, { timeout: 400_000 }, async ({ signal }) => {
      const blocks = blocksOf(path).filter(({ markers }) => markers.compat === undefined);
      await runner.follow(blocks, signal, environmentFor(guide));
    });
  }
  return () => runner;
}
