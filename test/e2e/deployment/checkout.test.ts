/** Runs the README's commands in a copy of the repository. */

import { execSync } from "node:child_process";
import { cpSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { blocksRunBy, commandsOf } from "../../support/guide-blocks.ts";
import { linkModules } from "../../support/npm-packages.ts";
import { Terminal } from "../../support/terminal.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;

test("the README's commands build the package and run the demo in a fresh copy of the repository", {
  timeout: 900_000,
}, async () => {
  const blocks = blocksRunBy("README.md", import.meta.url).map(commandsOf);
  const [[demo = "", ...others] = [], [install, pack = "", ...more] = [], ...rest] = blocks;
  // .ci/run runs both of these commands, and image.test.ts also runs the first.
  expect([install, ...others, ...more, ...rest]).toEqual([
    "npm ci",
    expect.stringMatching(/^make test /),
  ]);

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

  linkModules(join(copy, "node_modules"));
  // `make` reads npm's list of installed packages, and would install again if better-sqlite3 has another version.
  cpSync(join(copy, "package-lock.json"), join(copy, "node_modules/.package-lock.json"));

  const output = await run(demo);
  expect(output).toContain("135,233");
  expect(output).toMatch(/`make cluster`.*console.*\n$/);
  // Progress bars are drawn only on a terminal.
  expect(output).toMatch(/^ +[\d.]+ s +[\d,]+ rows acknowledged/m);
  expect(output).not.toContain("\x1b");

  // The demo has built dist/. image.test.ts checks that `npm pack` builds it too.
  expect(await run(`npm_config_ignore_scripts=true ${pack}`)).toBe("balsa-0.2.0.tgz\n");
});
