/** Tests extensions that fail, crash or hang when a node loads them at startup. */

import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { readExtensions } from "../../../src/engine/shared/sqlite/extension-files.ts";
import { checkExtensions } from "../../../src/engine/supervisor/children/extension-check.ts";
import type { ExtensionOptions } from "../../../src/model/extension.ts";
import { compileExtension } from "../../support/data/extension.ts";

const SILENT = { debug() {}, info() {}, warn() {}, error() {} };
let dir = "";
let good = "";

beforeAll(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-extensions-"));
  good = compileExtension(dir, "good");
});

afterAll(() => rmSync(dir, { recursive: true, force: true }));

function check(options: readonly ExtensionOptions[], loadMsMax = 10_000) {
  return checkExtensions(readExtensions(options), { logger: SILENT, loadMsMax });
}

describe("node startup", () => {
  test("a node lists its extensions and their functions, sorted by name", async () => {
    const other = compileExtension(dir, "first", 'PREFIX="a_"');
    const known = await check([{ path: good, deterministic: true }, { path: other }]);
    expect(known).toMatchObject([
      { name: "first", deterministic: false, functions: ["a_times"], modules: ["a_upto"] },
      { name: "good", deterministic: true, functions: ["times"], collations: ["backwards"] },
    ]);
  });

  test.each([
    ["crashes", "CRASHES", /extension crashes cannot be used: the process ended with signal SIG/],
    ["hangs", "HANGS", /extension hangs cannot be used: it took longer than 1500 ms/],
    ["fails", "FAILS", /extension fails cannot be loaded: .*not today/],
  ])(
    "the extension check fails and reports the reason when an extension %s",
    async (name, definition, message) => {
      const bad = compileExtension(dir, name, definition);
      const checked = check([{ path: bad }, { path: good }], name === "hangs" ? 1_500 : 10_000);
      await expect(checked).rejects.toMatchObject({
        code: "INVALID_ARGUMENT",
        message: expect.stringMatching(message),
      });
    },
  );

  test("a node does not start if two extensions define the same function", async () => {
    const twin = compileExtension(dir, "twin");
    await expect(check([{ path: good }, { path: twin }])).rejects.toThrow(
      "good and twin both define a function named times; use only one of them",
    );
  });

  test("a node does not start if an extension's file changes before it is loaded", async () => {
    const path = compileExtension(dir, "changing", 'PREFIX="c_"');
    const extensions = readExtensions([{ path }]);
    appendFileSync(path, "x");
    await expect(checkExtensions(extensions, { logger: SILENT })).rejects.toThrow(
      /changing.so has changed since the node started/,
    );
  });
});
