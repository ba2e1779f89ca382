/** Checks the GitHub Actions workflows with actionlint. */

import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { installFromConda } from "../../support/programs/conda.ts";

const WORKFLOWS = new URL("../../../.github/workflows", import.meta.url).pathname;

test("actionlint accepts the workflows but rejects a misspelled key", {
  tags: ["micromamba"],
  timeout: 400_000,
}, async () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-actionlint-"));
  onTestFinished(() => removeDirectory(dir));
  const program = join(await installFromConda(join(dir, "env"), "actionlint=1.7.12"), "actionlint");
  const lint = (input: string) => spawnSync(program, ["-"], { input, encoding: "utf8" });
  for (const name of readdirSync(WORKFLOWS)) {
    const workflow = readFileSync(join(WORKFLOWS, name), "utf8");
    expect(lint(workflow), name).toMatchObject({ status: 0, stdout: "" });
    expect(lint(workflow.replace("runs-on", "run-on")).stdout).toContain("run-on");
  }
});
