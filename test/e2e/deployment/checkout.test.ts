/** Runs the README's commands for a checkout of the repository. */

import { exec } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { expect, onTestFinished, test } from "vitest";
import { allCities } from "../../../cluster/demo/cities.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { killAll, RunningCommand } from "../../cli/command.ts";
import { blocksRunBy, commandsOf } from "../../support/documents/guide-blocks.ts";
import { isSoak } from "../../support/runner/cases.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;

const COMMANDS = blocksRunBy("README.md", import.meta.url).flatMap(commandsOf);
const [cluster = "", query = "", demo = "", ...others] = COMMANDS;

async function make(command: string, options: string): Promise<string> {
  const text = command.replace("make", `make --no-print-directory ${options}`);
  return (await promisify(exec)(text, { cwd: ROOT })).stdout;
}

test("the README's other commands are those that .ci/run and the Dockerfile run", () => {
  expect(others).toEqual([expect.stringMatching(/^make test /), "npm ci", "npm pack --silent"]);
});

test("the README's first query runs on the cluster that its first command starts", async () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-checkout-"));
  onTestFinished(() => {
    killAll();
    removeDirectory(dir);
  });
  const [, words = ""] =
    /node dist\/cli\/main.js (.*)/.exec(await make(cluster, "--dry-run")) ?? [];
  const port = await freePorts(4);
  const argv = [...words.replace("cluster/data", dir).split(" "), "--port", `${port + 1}`];
  await new RunningCommand(argv).prints(/the cluster is ready/);
  const env = { ...process.env, BALSA_ENDPOINTS: `127.0.0.1:${port + 1}` };
  expect((await promisify(exec)(query, { cwd: ROOT, env })).stdout).toMatch(/3\.\d+\.\d+/);
});

test("the README's demo builds the package first, and has as many cities as the README says", async () => {
  expect(await make(demo, "--dry-run")).toMatch(/npm ci.*npm run --silent build.*failover/s);
  expect(demo).toContain(`${allCities().length.toLocaleString("en")} cities`);
});

test("the README's demo loses no rows", { timeout: 900_000 }, async () => {
  // Other tests are using dist/. Every query of the demo finds rows in these countries.
  const output = await make(demo, `--assume-old=build ONLY=${isSoak ? "" : "PT,CR,KR"}`);
  expect(output).toMatch(/^\{"loaded":\d{4,},.*"lost":0,"duplicated":0,.*"identical":true\}$/m);
  expect(output).toMatch(/`make cluster`.*console.*\n$/);
  // Progress bars are drawn only on a terminal.
  expect(output).toMatch(/^ +[\d.]+ s +[\d,]+ rows acknowledged/m);
  expect(output).not.toContain("\x1b");
});
