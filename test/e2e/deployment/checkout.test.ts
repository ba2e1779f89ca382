/** Runs the README's commands in a copy of the repository. */

import { execSync } from "node:child_process";
import { cpSync, existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { blocksRunBy, commandsOf } from "../../support/guide-blocks.ts";
import { Terminal } from "../../support/terminal.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;

test("the README's commands build the package and run the demo in a fresh copy of the repository", {
  timeout: 900_000,
}, async () => {
  const blocks = blocksRunBy("README.md", import.meta.url).map(commandsOf);
  const [[demo = "", ...others] = [], [install = "", pack = "", ...more] = [], ...rest] = blocks;
  // .ci/run runs `make test`.
  expect([...others, ...more, ...rest]).toEqual([expect.stringMatching(/^make test /)]);

  const copy = mkdtempSync(join(tmpdir(), "balsa-checkout-"));
  const terminal = new Terminal(join(copy, "terminal.log"), process.env);
  onTestFinished(() => terminal.stop("SIGKILL").then(() => removeDirectory(copy)));
  const run = async (text: string) => {
    const command = terminal.start(`cd "${copy}" && ${text}`);
    if ((await command.ended) !== 0) throw command.error("failed");
    return command.stdout;
  };
  const without = ["node_modules", "dist", "build", ".git", "data"];
  const excluded = without.map((name) => `--exclude ${name}`).join(" ");
  execSync(`tar -c ${excluded} . | tar -x -C "${copy}"`, { cwd: ROOT });

  // Compiling SQLite again would take minutes.
  await run(`npm_config_ignore_scripts=true npm_config_prefer_offline=true ${install}`);
  const sqlite = "node_modules/better-sqlite3";
  rmSync(join(copy, sqlite), { recursive: true });
  cpSync(join(ROOT, sqlite), join(copy, sqlite), { recursive: true });

  expect(await run(pack)).toBe("balsa-0.2.0.tgz\n");
  expect(existsSync(join(copy, "dist/cli/main.js"))).toBe(true);
  const output = await run(demo);
  expect(output).toContain("135,233");
  expect(output).toMatch(/`make cluster`.*console.*\n$/);
  // Progress bars are drawn only on a terminal.
  expect(output).toMatch(/^ +[\d.]+ s +[\d,]+ rows acknowledged/m);
  expect(output).not.toContain("\x1b");
});
