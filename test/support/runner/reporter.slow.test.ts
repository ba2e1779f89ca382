/**
 * A run fails if a test is skipped for a reason that is not on the list, or if a child process
 * violates an invariant.
 */

import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";

const ROOT = join(import.meta.dirname, "../../..");

/**
 * Runs each source as a test file with the project's configuration, as if none of the optional
 * programs were installed.
 */
function run(...sources: string[]): { status: number | null; lines: string[] } {
  const dir = mkdtempSync(join(tmpdir(), "balsa-reporter-"));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  mkdirSync(join(dir, "test"));
  symlinkSync(join(ROOT, "node_modules"), join(dir, "node_modules"));
  for (const [at, source] of sources.entries()) {
    const file = join(dir, `test/${"ab"[at]}.test.ts`);
    writeFileSync(file, `import { test } from "vitest";\n${source}`);
  }
  writeFileSync(
    join(dir, "vitest.config.mts"),
    `import { TAGS } from "${ROOT}/test/support/runner/allowed-skips.ts";
    const setupFiles = ["${ROOT}/test/support/runner/child-invariants.ts"];
    export default { test: { tags: TAGS, setupFiles, reporters: ["${ROOT}/test/support/runner/reporter.ts"] } };`,
  );
  const argv = ["node_modules/vitest/vitest.mjs", "run"];
  const options = { cwd: dir, env: { PATH: dir }, encoding: "utf8" } as const;
  const { status, stdout } = spawnSync(process.execPath, argv, options);
  return { status, lines: stdout.trim().split("\n") };
}

test("a run passes when a test is skipped for an allowed reason, and prints the reason and the slowest files", () => {
  const file = expect.stringMatching(/^ +\d+\.\d s {2}test\/[ab]\.test\.ts$/);
  expect(run('test("a", () => {});', 'test("b", { tags: ["openssl"] }, () => {});')).toEqual({
    status: 0,
    lines: [
      "skipped 1: needs the program openssl to check certificates",
      "slowest files:",
      file,
      file,
      "1 passed, 0 failed, 1 skipped",
    ],
  });
});

test("a run fails and names the tests if they are skipped for any other reason", () => {
  const source = `test.skipIf(true)("a", () => {}); test("b", ({ skip }) => skip()); test.todo("c");`;
  const names = ["a", "b", "c"].map((name) => `did not run: test/a.test.ts > ${name}`);
  expect(run(source)).toEqual({ status: 1, lines: [...names, "0 passed, 3 failed"] });
});

test("a run fails if a test passes only on retry or is marked as expected to fail", () => {
  const source = `let runs = 0;
    test("a", { retry: 1 }, () => { if (runs++ === 0) throw new Error("flaky"); });
    test.fails("b", () => { throw new Error("known"); });`;
  const { status, lines } = run(source);
  expect([status, lines.at(-1)]).toEqual([1, "0 passed, 2 failed"]);
});

test("only the test whose child process violates an invariant fails, even if the process recovers", () => {
  const program = `const { invariant } = await import("${ROOT}/src/std/invariant.ts"); try { invariant(false, "x"); } catch {}`;
  const argv = ["--import", "tsx", "--input-type=module", "-e", program];
  const source = `import { execFileSync } from "node:child_process";
    test("a", () => void execFileSync(process.execPath, ${JSON.stringify(argv)}));
    test("b", async () => { ${program} });`;
  const { status, lines } = run(source);
  expect([status, lines.at(-1)]).toEqual([1, "1 passed, 1 failed"]);
});
