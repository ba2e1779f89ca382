/** Runs the example and the test runners of docs/guides/testing.md against the packed package. */

import { execFile } from "node:child_process";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { fakeTimersProgram } from "../../support/fake-timers-program.ts";
import { packBalsa } from "../../support/npm-packages.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const TIMEOUT_MS = 300_000;

let project = "";

interface Result {
  readonly status: number | null;
  readonly output: string;
}

function run(program: string, args: readonly string[], env: NodeJS.ProcessEnv = {}) {
  const options = { cwd: project, env: { ...process.env, ...env }, timeout: TIMEOUT_MS };
  return new Promise<Result>((resolve) => {
    const child = execFile(program, args, options, (_, stdout, stderr) => {
      resolve({ status: child.exitCode, output: `${stdout}${stderr}` });
    });
  });
}

beforeAll(async () => {
  project = mkdtempSync(join(tmpdir(), "balsa-example-"));
  cpSync(join(ROOT, "cluster/examples/orders"), project, {
    recursive: true,
    filter: (path) => !path.includes("node_modules"),
  });
  // Skip install scripts, so that SQLite is not recompiled on Node 20.
  const options = ["--ignore-scripts", "--prefer-offline", "--no-audit", "--no-save"];
  const packages = [packBalsa(project), "jest@30", "vitest@4"];
  expect(await run("npm", ["install", ...options, ...packages])).toMatchObject({ status: 0 });
  const sqlite = "node_modules/better-sqlite3";
  rmSync(join(project, sqlite), { recursive: true });
  symlinkSync(join(ROOT, sqlite), join(project, sqlite));
}, TIMEOUT_MS);

afterAll(() => removeDirectory(project));

test("the example's tests detect and explain a stale read that is introduced into the code", {
  timeout: TIMEOUT_MS,
}, async () => {
  const path = join(project, "orders.ts");
  const text = readFileSync(path, "utf8");
  const [before = "", after = ""] = text.split(/(?=export async function findOrder)/);
  const guide = readFileSync(join(ROOT, "docs/guides/testing.md"), "utf8");
  const [, fresh = "no such sentence", stale = ""] =
    /replace `(.*?)` with `(.*?)`/.exec(guide) ?? [];
  expect(after).toContain(fresh);
  writeFileSync(path, before + after.replace(fresh, stale));
  const { status, output } = await run("npm", ["test"]);
  writeFileSync(path, text);
  expect(status).toBe(1);
  expect(output).toMatch(/SELECT \* FROM orders WHERE id = \? {2}\[ 'seen-\d+' \]\s+saw the state/);
  expect(output).toMatch(/ pass 3\n. fail 1\n/);
});

test.for([
  {
    runner: "vitest",
    imports: 'import { afterAll, beforeAll, test, vi as timers } from "vitest";',
    args: [],
  },
  {
    runner: "jest",
    imports: 'import { jest as timers } from "@jest/globals";',
    args: ["--testRegex", "jest/.*"],
  },
])(
  "test files that each start a cluster can run in parallel in $runner",
  { timeout: TIMEOUT_MS },
  async ({ runner, imports, args }) => {
    mkdirSync(join(project, runner));
    for (const name of ["one", "two"]) {
      const path = join(project, runner, `${name}.test.js`);
      writeFileSync(path, `${imports}\n${TEST}`);
    }
    const flags = runner === "vitest" ? ["run", "--dir", runner] : args;
    const env = runner === "jest" ? { NODE_OPTIONS: "--experimental-vm-modules" } : {};
    const program = join(project, "node_modules/.bin", runner);
    const { status, output } = await run(program, [...flags, "--maxWorkers=2"], env);
    expect({ status, output }).toMatchObject({ status: 0 });
    expect(output).toMatch(/2 passed/);
  },
);

test.for([
  { runner: "vitest", when: "after", command: ["node_modules/vitest/vitest.mjs", "run"] },
  {
    runner: "jest",
    when: "after",
    command: ["--experimental-vm-modules", "node_modules/jest/bin/jest.js"],
  },
  { runner: "node", when: "before", command: [] },
] as const)(
  "a client survives a leader failure when the fake timers of $runner are installed $when it connects",
  { timeout: TIMEOUT_MS },
  async ({ runner, when, command }) => {
    const file = `timers-${runner}.test.js`;
    writeFileSync(join(project, file), fakeTimersProgram(runner, when));
    const result = await run(process.execPath, [...command, file]);
    rmSync(join(project, file));
    expect(result).toMatchObject({ status: 0, output: expect.stringMatching(/1 passed|pass 1/) });
  },
);

const TEST = `
import { TestCluster } from "balsa/testing";

let cluster;
beforeAll(async () => {
  cluster = await TestCluster.start();
}, 60_000);
afterAll(() => cluster.stop(), 60_000);

test("a write succeeds after the leader is killed", async () => {
  timers.useFakeTimers();
  await cluster.killLeader();
  await cluster.connect().exec("CREATE TABLE t (a)");
  await cluster.reset();
  await cluster.connect().exec("CREATE TABLE t (a)");
  await cluster.assertIdentical();
}, 60_000);
`;
