/** Tests that the code blocks in the README and the guides work as written. */

import { afterAll, beforeAll, expect, test } from "vitest";
import { GuideRunner } from "../support/guide.ts";
import { blocksOf, GUIDES } from "../support/guide-blocks.ts";

let runner: GuideRunner;

beforeAll(() => {
  runner = new GuideRunner();
});

afterAll(() => runner.remove());

for (const path of GUIDES) {
  test(`the steps in ${path} work in a new project`, { timeout: 400_000 }, async ({ signal }) => {
    const blocks = blocksOf(path).filter(({ markers }) => markers.compat === undefined);
    await runner.follow(blocks, signal);
  });
}

test.for([
  ["a command that fails", "```sh\nfalse && true\ntrue\n```", /a.md:1: .* status 1/],
  ["other output", "```js\nconsole.log(1);\n```\nIt prints:\n```\n2\n```", /must print\n2/],
  ["a type error", "```ts\nexport const f = (a) => a;\n```", /line-1.mts.*implicitly/s],
] as const)("the guide runner rejects a guide with %s", async ([, page, message], { signal }) => {
  await expect(runner.follow(blocksOf("a.md", page), signal)).rejects.toThrow(message);
});
