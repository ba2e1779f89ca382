/**
 * The binary of Balsa's SQLite extension. test/engine/shared/sqlite/hooks.test.ts has its behavior.
 */

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, expect, test } from "vitest";
import { compileHooks } from "../../../src/engine/shared/sqlite/hooks-binary.ts";
import { DIGEST_CASES } from "../../engine/support/digest-cases.ts";
import { HOOKS_CHECKS } from "../../engine/support/hooks-checks.ts";
import { bundled } from "../../support/clusters/bundle.ts";
import { compileExtension } from "../../support/data/extension.ts";

const dir = mkdtempSync(join(tmpdir(), "balsa-hooks-"));
afterAll(() => rmSync(dir, { recursive: true }));

test("the extension passes its checks under the address and undefined behavior sanitizers", {
  tags: ["linux"],
  timeout: 300_000,
}, () => {
  const binary = join(dir, "hooks.so");
  const warnings = ["-Wall", "-Wextra", "-Wno-unused-parameter", "-Werror"];
  compileHooks(binary, [
    "-g",
    "-fsanitize=address,undefined",
    "-fno-sanitize-recover=all",
    ...warnings,
  ]);
  const code = `
    const { HOOKS_CHECKS, runHooksCheck } = await import("${bundled("test/engine/support/hooks-checks.ts")}");
    for (const title of Object.keys(HOOKS_CHECKS)) await runHooksCheck(title, process.argv[1]).then(() => console.log(title));
    const { default: Database } = await import("better-sqlite3");
    const { loadExtension } = Database.prototype;
    Database.prototype.loadExtension = function (_, entry) { return loadExtension.call(this, process.argv[1], entry) };
    const { readContent } = await import("${bundled("src/engine/shared/content/content-digest.ts")}");
    const { DIGEST_CASES, digestOfScripts } = await import("${bundled("test/engine/support/digest-cases.ts")}");
    for (const [, ...scripts] of Object.values(DIGEST_CASES))
      console.log(digestOfScripts(scripts, (database) => readContent(database).digest))`;
  const env = {
    TZ: "Asia/Kolkata",
    LD_PRELOAD: execFileSync("cc", ["-print-file-name=libasan.so"], { encoding: "utf8" }).trim(),
    // Node does not free its own memory before it exits.
    ASAN_OPTIONS: "detect_leaks=0",
  };
  const passed = execFileSync(process.execPath, ["--input-type=module", "-e", code, binary], {
    env,
    encoding: "utf8",
  });
  const digests = Object.values(DIGEST_CASES).map(([digest]) => digest);
  expect(passed.trim().split("\n")).toEqual([...Object.keys(HOOKS_CHECKS), ...digests]);
});

test("the clock is fixed even if another extension registers a default VFS", () => {
  const code = `
    import Database from "better-sqlite3";
    const { Hooks } = await import("${bundled("src/engine/shared/sqlite/hooks.ts")}");
    const [before, after] = [new Database(":memory:").loadExtension(process.argv[1]), new Database(":memory:")];
    for (const database of [before, after]) {
      new Hooks(database).setClock(0);
      console.log(database.prepare("SELECT date()").pluck().get());
    }`;
  const args = ["--input-type=module", "-e", code, compileExtension(dir, "vfs", "WITH_VFS")];
  expect(execFileSync(process.execPath, args, { encoding: "utf8" })).toBe(
    "1970-01-01\n1970-01-01\n",
  );
});
