/**
 * The API reference is current, the examples in docstrings compile, and the package is well formed.
 */

import { mkdirSync, mkdtempSync } from "node:fs";
import { join } from "node:path";
import { publint } from "publint";
import { formatMessage } from "publint/utils";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  checkExamples,
  examplesIn,
  functionsWithout,
  readExamples,
} from "../../docs/generator/examples.ts";
import { PublicApi, ROOT } from "../../docs/generator/public-api.ts";
import { printReference, readReference } from "../../docs/generator/reference.ts";
import { removeDirectory } from "../../src/std/files.ts";

let api: PublicApi;

beforeAll(() => {
  // Inside the repository, so that tsc finds node_modules.
  mkdirSync(join(ROOT, "build"), { recursive: true });
  api = new PublicApi(mkdtempSync(join(ROOT, "build/api-")));
});

afterAll(() => removeDirectory(api.dir));

test("docs/reference matches the public types and their docstrings", () => {
  const advice = "if the change is intended, run `make api`";
  expect(printReference(api), advice).toEqual(readReference());
});

test("every example in a docstring compiles, and a wrong one is reported with its line", () => {
  const examples = readExamples();
  expect(examples.length).toBeGreaterThan(10);
  const wrong = examplesIn("src/a.ts", "/**\n * @example\n * db.close();\n * db.clothes();\n */");
  expect(checkExamples(api, [...examples, ...wrong])).toEqual([
    expect.stringMatching(/^src\/a.ts:4: .*'clothes' does not exist/),
  ]);
});

test("every public function has an example", () => {
  expect(functionsWithout(api, "@example")).toEqual([]);
  // Guards against a search that finds nothing: this method cannot fail, so it has no @throws.
  expect(functionsWithout(api, "@throws")).toContain(
    "src/client/statement/statement.ts: Statement.raw",
  );
});

test("publint finds no problem in the package", async () => {
  const { messages, pkg } = await publint({ pkgDir: ROOT, pack: "npm", level: "warning" });
  expect(messages.map((message) => formatMessage(message, pkg))).toEqual([]);
});
