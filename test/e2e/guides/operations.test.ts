/** Tests that the guides for operators work as written, and that a broken guide fails. */

import { expect, test } from "vitest";
import { blocksOf } from "../../support/guide-blocks.ts";
import { testGuides } from "./guide-tests.ts";

const runner = testGuides("operations");

test.for([
  ["a command that fails", "```sh\nfalse && true\ntrue\n```", /a.md:1: .* status 1/],
  ["other output", "```js\nconsole.log(1);\n```\nIt prints:\n```\n2\n```", /must print\n2/],
  ["a type error", "```ts\nexport const f = (a) => a;\n```", /line-1.mts.*implicitly/s],
] as const)("the guide runner rejects a guide with %s", async ([, page, message], { signal }) => {
  await expect(runner().follow(blocksOf("a.md", page), signal)).rejects.toThrow(message);
});
