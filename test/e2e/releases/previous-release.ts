/** Builds the previous release from the repository's history. */

import { execFile, execFileSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, renameSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { removeDirectory } from "../../../src/std/files.ts";
import { PREVIOUS_RELEASE, REPOSITORY } from "../../releases/previous-commit.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;

/** Returns the test kit of the previous release, which borrows this checkout's dependencies. */
export async function loadPreviousRelease(): Promise<
  typeof import("../../../src/testing/index.ts")
> {
  const dir = join(ROOT, "build", `release-${PREVIOUS_RELEASE.commit}`);
  if (!existsSync(dir)) await build(dir);
  return import(`${dir}/dist/testing/index.js`);
}

/** The directory appears only when it is complete, because several tests may build at once. */
async function build(dir: string): Promise<void> {
  mkdirSync(join(ROOT, "build"), { recursive: true });
  const cwd = mkdtempSync(`${dir}.part-`);
  try {
    const files = ["package.json", "tsconfig.json", "proto", "src"];
    const tar = join(cwd, "source.tar");
    execFileSync("git", ["archive", "-o", tar, PREVIOUS_RELEASE.commit, ...files], {
      cwd: REPOSITORY,
    });
    execFileSync("tar", ["-xf", tar], { cwd });
    symlinkSync(join(ROOT, "node_modules"), join(cwd, "node_modules"));
    await promisify(execFile)("npm", ["run", "--silent", "build"], { cwd });
    if (!existsSync(dir)) renameSync(cwd, dir);
  } finally {
    removeDirectory(cwd);
  }
}
