/** Tests `make install`, on which all other targets depend, and how `make soak` resumes. */

import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";

const MAKEFILE = join(import.meta.dirname, "../Makefile");
const SOAK = join(import.meta.dirname, "soak/run.sh");
const LOCK = "package-lock.json";
/** npm writes this file after it has installed everything. */
const INSTALLED = "node_modules/.package-lock.json";

let dir: string;

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-make-"));
  mkdirSync(join(dir, "node_modules"));
  mkdirSync(join(dir, "bin"));
  writeFileSync(join(dir, "bin/npm"), "#!/bin/sh\necho npm $*\n", { mode: 0o755 });
});

afterEach(() => rmSync(dir, { recursive: true }));

function write(file: string, packages: Record<string, object>): void {
  writeFileSync(join(dir, file), JSON.stringify({ packages }));
}

function install(): string {
  const env = { PATH: `${join(dir, "bin")}:${process.env["PATH"]}` };
  return execFileSync("make", ["-f", MAKEFILE, "install"], { cwd: dir, env, encoding: "utf8" });
}

const sqlite = { "node_modules/better-sqlite3": { version: "12.0.0" } };

test("make installs nothing after npm ci, which omits packages for other platforms", () => {
  const other = { "node_modules/for-windows": { version: "1.0.0", optional: true } };
  write(LOCK, { "": { name: "balsa" }, ...sqlite, ...other });
  write(INSTALLED, sqlite);
  expect(install()).toBe("");
});

test("make installs the dependencies if they are missing or if one has the wrong version", () => {
  write(LOCK, sqlite);
  expect(install()).toMatch(/^npm ci$/m);
  write(INSTALLED, { "node_modules/better-sqlite3": { version: "11.0.0" } });
  expect(install()).toMatch(/^npm ci$/m);
});

test("a soak repeats only the parts that have not passed with the same seed and source", () => {
  const env = { PATH: `${join(dir, "bin")}:${process.env["PATH"]}` };
  const program = (name: string, script: string) =>
    writeFileSync(join(dir, "bin", name), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  const soak = (seed: string) => {
    const { status, stdout } = spawnSync(SOAK, [seed], { cwd: dir, env, encoding: "utf8" });
    return { status, parts: stdout.match(/(?<= s: )[^,\n]+/g)?.sort() ?? [] };
  };
  mkdirSync(join(dir, "test/soak"), { recursive: true });
  mkdirSync(join(dir, "test/e2e"));
  write("test/soak/a.test.ts", {});
  write("test/e2e/fixed.test.ts", {});
  write("test/e2e/random.test.ts", { "runner/cases.ts": {} });
  const checkOut = (commit: string) =>
    program("git", `if [ $1 = ls-files ]; then printf untracked.ts; else echo ${commit}; fi`);
  write("untracked.ts", {});
  checkOut("one");
  program("npx", '[ "$BALSA_SEED $3" != "7 test/soak/a.test.ts" ]');
  const first = soak("7");
  expect(first.status).toBe(1);
  expect(first.parts).toEqual([
    "--project=unit*",
    "test/e2e/random.test.ts",
    "test/soak/a.test.ts",
  ]);
  program("npx", "true");
  expect(soak("7")).toEqual({ status: 0, parts: ["test/soak/a.test.ts"] });
  expect(soak("7")).toEqual({ status: 0, parts: [] });
  expect(soak("8").parts).toHaveLength(first.parts.length);
  write("untracked.ts", { changed: {} });
  expect(soak("7")).toEqual({ status: 0, parts: first.parts });
  checkOut("another");
  expect(soak("7")).toEqual({ status: 0, parts: first.parts });
});
