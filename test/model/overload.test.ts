/** Tests that OVERLOADED errors are constructed in one place and documented in the runbook. */

import { readdirSync, readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { OVERLOAD_LIMITS, overloaded } from "../../src/model/overload.ts";

const ROOT = new URL("../../", import.meta.url);
const read = (path: string) => readFileSync(new URL(path, ROOT), "utf8");

test("each limit is named in its error and has a row in the runbook", () => {
  const runbooks = read("docs/operating/runbooks.md");
  for (const limit of OVERLOAD_LIMITS) {
    const message = expect.stringContaining(`${limit} limit has been reached (7 `);
    expect(overloaded(limit, 7)).toMatchObject({ message, facts: { limit, value: "7" } });
    expect(runbooks).toContain(`\`${limit}\``);
  }
});

test("only model/overload.ts constructs OVERLOADED errors", () => {
  const names = readdirSync(new URL("src", ROOT), { recursive: true, encoding: "utf8" });
  const constructs = (name: string) => /\(\s*(\d+, )?"OVERLOADED",/.test(read(`src/${name}`));
  expect(names.filter((name) => name.endsWith(".ts") && constructs(name))).toEqual([
    "model/overload.ts",
  ]);
});
