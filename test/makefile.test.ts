/** Tests `make install`, on which all other targets depend. */

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";

const MAKEFILE = join(import.meta.dirname, "../Makefile");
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
