/** Checks the GitHub Actions workflows with actionlint, and their pins and credentials. */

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

test("every action is pinned to a commit, with its version in a comment", () => {
  const texts = readdirSync(WORKFLOWS).map((name) => readFileSync(join(WORKFLOWS, name), "utf8"));
  const actions = texts.join("").match(/uses: (?!\.\/).*/g) ?? [];
  expect(actions).not.toEqual([]);
  expect(actions.filter((line) => !/@[0-9a-f]{40} # v\d+\.\d+\.\d+$/.test(line))).toEqual([]);
});

test("only the release's publishing jobs have credentials, and they install and build nothing", () => {
  const workflow = readFileSync(join(WORKFLOWS, "release.yml"), "utf8");
  const sections = workflow.split(/^ {2}(?=[\w-]+:$)/m);
  const trusted = sections.filter((text) =>
    /: write|secrets|github\.token|environment:/.test(text),
  );
  expect(trusted.map((text) => text.split(":")[0])).toEqual(["publish", "publish-site"]);
  expect(trusted.join("")).not.toMatch(/release\.sh (?!publish-)|\b(npm|npx|make) /);
});
