/** Runs the example and the test runners of docs/guides/testing.md against the packed package. */

import { execFile } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { fakeTimersProgram } from "../../support/clusters/fake-timers-program.ts";
import {
  cachedPackages,
  linkModules,
  packBalsa,
  unpackBalsa,
} from "../../support/programs/npm-packages.ts";
import { cases } from "../../support/runner/cases.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const TIMEOUT_MS = 300_000;

let project = "";

interface Result {
  readonly status: number | null;
  readonly output: string;
}

function runNode(args: readonly string[], env: NodeJS.ProcessEnv = {}) {
  const options = { cwd: project, env: { ...process.env, ...env }, timeout: TIMEOUT_MS };
  return new Promise<Result>((resolve) => {
    const child = execFile(process.execPath, args, options, (_, stdout, stderr) => {
      resolve({ status: child.exitCode, output: `${stdout}${stderr}` });
    });
  });
}

beforeAll(async () => {
  project = mkdtempSync(join(tmpdir(), "balsa-example-"));
  cpSync(join(ROOT, "cluster/examples/helpdesk"), project, {
    recursive: true,
    filter: (path) => !path.includes("node_modules"),
  });
  unpackBalsa(await packBalsa(), project);
  linkModules(join(project, "node_modules"));
}, TIMEOUT_MS);

afterAll(() => removeDirectory(project));

test("the example's tests detect and explain a stale read that is introduced into the code", {
  timeout: TIMEOUT_MS,
}, async () => {
  const path = join(project, "src/customers.ts");
  const text = readFileSync(path, "utf8");
  const [before = "", after = ""] = text.split(/(?=export function ormOf)/);
  const guide = readFileSync(join(ROOT, "docs/guides/testing.md"), "utf8");
  const [, fresh = "no such sentence", stale = ""] =
    /replace `(.*?)` with `(.*?)`/.exec(guide) ?? [];
  expect(after).toContain(fresh);
  writeFileSync(path, before + after.replace(fresh, stale));
  // The guide's own test runs all of the example's tests on the correct code.
  const only = "--test-name-pattern=sees a new ticket immediately";
  expect(await runNode(["node_modules/.bin/tsc", "--noCheck"])).toMatchObject({ status: 0 });
  const { status, output } = await runNode([only, "dist/service.test.js"]);
  writeFileSync(path, text);
  expect(status).toBe(1);
  expect(output).toMatch(/select "id", "reference", .*\s+saw the state/);
  expect(output).toMatch(/ fail 1\n/);
});

/** The soak runs two files in parallel, each with its own cluster. */
const FILES = cases(2, 1);
const ALL_PASS = { status: 0, output: expect.stringContaining(`${FILES} passed`) };

function writeTests(runner: "jest" | "vitest"): void {
  mkdirSync(join(project, runner));
  for (let file = 0; file < FILES; file += 1) {
    writeFileSync(join(project, runner, `${file}.test.js`), fakeTimersProgram(runner, "after"));
  }
}

test("in vitest, a client and its cluster survive a leader failure under fake timers", {
  timeout: TIMEOUT_MS,
}, async () => {
  writeTests("vitest");
  const args = ["node_modules/vitest/vitest.mjs", "run", "--dir", "vitest", "--maxWorkers=2"];
  expect(await runNode(args)).toMatchObject(ALL_PASS);
});

test("in jest, a client and its cluster survive a leader failure under fake timers", {
  timeout: TIMEOUT_MS,
}, async () => {
  writeTests("jest");
  const jest = join(await cachedPackages("jest", ["jest@30"]), "node_modules/jest/bin/jest.js");
  const args = [jest, "--testRegex", "jest/.*", "--maxWorkers=2"];
  expect(await runNode(args, { NODE_OPTIONS: "--experimental-vm-modules" })).toMatchObject(
    ALL_PASS,
  );
});

test("in node:test, a client survives a leader failure if fake timers are installed before it is imported", {
  timeout: TIMEOUT_MS,
}, async () => {
  writeFileSync(join(project, "timers.test.js"), fakeTimersProgram("node", "before"));
  const result = await runNode(["timers.test.js"]);
  expect(result).toMatchObject({ status: 0, output: expect.stringMatching(/pass 1/) });
});
