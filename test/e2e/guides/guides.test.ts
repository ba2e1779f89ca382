/** Tests that the README and the guides work as written, and that a broken guide fails. */

import { existsSync } from "node:fs";
import { basename, dirname } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import manifest from "../../../package.json" with { type: "json" };
import { GuideRunner } from "../../support/documents/guide.ts";
import { type Block, blocksOf, GUIDES } from "../../support/documents/guide-blocks.ts";
import { packBalsa } from "../../support/programs/npm-packages.ts";
import { isSoak } from "../../support/runner/cases.ts";

const MODULES = new URL("../../../node_modules", import.meta.url).pathname;

/** This guide addresses particular nodes. */
const THREE_NODES = /^libsql$/;

/** Faster tests cover the features of these guides, so only the soak follows them. */
const SLOW = /^(knex|kysely|prisma|shards|sqlite3|testing)$/;

/** Applies the shortcuts that test/README.md describes. */
function shortened(block: Block, guide: string): Block {
  if (block.kind !== "commands") return block;
  const text = block.text
    .replaceAll(/^npm install (.*)/gm, (_, names: string) => installing(names.split(" ")))
    .replaceAll(/^npx tsx /gm, "node --import tsx ")
    .replaceAll(/^npx /gm, "node_modules/.bin/");
  if (THREE_NODES.test(guide)) return { ...block, text };
  const { killLeader: _, ...markers } = block.markers;
  return { ...block, markers, text: text.replaceAll(/^(?=\S*balsa cluster)/gm, "BALSA_NODES=1 ") };
}

/**
 * Returns a command that links the packages of which the checkout has a matching version, and
 * installs the others.
 */
function installing(packages: readonly string[]): string {
  const versions: Record<string, string> = manifest.devDependencies;
  const missing: string[] = [];
  const links: string[] = [];
  for (const wanted of packages) {
    const [name = "", major] = wanted.split(/(?<=.)@/);
    if (!versions[name]?.startsWith(major === undefined ? "" : `${major}.`)) missing.push(wanted);
    else links.push(...[name, `.bin/${name}`].filter((path) => existsSync(`${MODULES}/${path}`)));
  }
  const commands = links.map((path) => {
    const link = `node_modules/${path}`;
    return `mkdir -p ${dirname(link)} && rm -rf ${link} && ln -s "${MODULES}/${path}" ${link}`;
  });
  if (missing.length > 0) commands.unshift(`npm install ${missing.join(" ")}`);
  return commands.join(" && ");
}

let runner: GuideRunner;

beforeAll(async () => {
  runner = new GuideRunner(await packBalsa());
}, 300_000);

afterAll(() => runner?.remove());

for (const path of GUIDES) {
  const guide = basename(path, ".md");
  if (SLOW.test(guide) && !isSoak) continue;
  test(`the steps in ${path} work in a new project`, { timeout: 400_000 }, async ({ signal }) => {
    const blocks = blocksOf(path).filter(({ markers }) => markers.compat === undefined);
    const isExact = isSoak || guide === "README";
    await runner.follow(isExact ? blocks : blocks.map((one) => shortened(one, guide)), signal);
  });
}

test.for([
  ["a command that fails", "```sh\nfalse && true\ntrue\n```", /a.md:1: .* status 1/],
  ["other output", "```js\nconsole.log(1);\n```\nIt prints:\n```\n2\n```", /must print\n2/],
  ["a type error", "```ts\nexport const f = (a) => a;\n```", /line-1.mts.*implicitly/s],
] as const)("the guide runner rejects a guide with %s", async ([, page, message], { signal }) => {
  await expect(runner.follow(blocksOf("a.md", page), signal)).rejects.toThrow(message);
});
