/** Builds the release from which the rolling upgrade starts. Its commit is in `previous-release.txt`. */

import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";

const ROOT = new URL("../..", import.meta.url).pathname;
/** `.ci/with-node-24` runs the tests in a copy without history, and names the original checkout. */
const CHECKOUT = process.env["CHECKOUT_DIR"] ?? ROOT;
const SQLITE = "node_modules/better-sqlite3";

const run = promisify(execFile);
const readJson = (...path: string[]) => JSON.parse(readFileSync(join(...path), "utf8"));

/**
 * Builds below this checkout, so that packages resolve to its node_modules unless the release has its own.
 * @returns the folder of the build
 */
export async function buildPreviousRelease(): Promise<string> {
  const commit = readFileSync(new URL("previous-release.txt", import.meta.url), "utf8").trim();
  const dir = join(ROOT, "build/previous-release");
  rmSync(dir, { recursive: true, force: true });
  mkdirSync(dir, { recursive: true });
  const tarball = join(dir, "source.tar");
  const paths = ["src", "proto", "package.json", "package-lock.json", "tsconfig.json"];
  await run("git", ["-C", CHECKOUT, "archive", "-o", tarball, commit, ...paths]).catch((cause) => {
    throw new Error(`cannot read commit ${commit}: this test needs the full git history`, {
      cause,
    });
  });
  await run("tar", ["-xf", tarball, "-C", dir]);
  await installPackages(dir);
  // The release was type-checked when it was made.
  await run(join(ROOT, "node_modules/.bin/tsc"), [
    "-p",
    dir,
    "--noCheck",
    "--declaration",
    "false",
  ]);
  return dir;
}

/** Installs the release's packages unless this checkout has them. Shares better-sqlite3, which takes minutes to compile. */
async function installPackages(dir: string): Promise<void> {
  const range: string = readJson(dir, "package.json").dependencies["better-sqlite3"];
  const sharesSqlite = range.split(" || ").includes(readJson(ROOT, SQLITE, "package.json").version);
  const locked: { [path: string]: { version: string; [flag: string]: unknown } } = readJson(
    dir,
    "package-lock.json",
  ).packages;
  // Compare the lock files, because the installed packages lack the dependencies of the other version of better-sqlite3.
  const own = readJson(ROOT, "package-lock.json").packages;
  const isSatisfied = Object.entries(locked).every(([path, { version, ...flags }]) => {
    const isUnused = path === "" || flags["dev"] || flags["optional"] || flags["devOptional"];
    return isUnused || path === SQLITE || own[path]?.version === version;
  });
  if (isSatisfied && sharesSqlite) return;
  const flags = ["--omit=dev", "--ignore-scripts", "--prefer-offline", "--no-audit"];
  await run("npm", ["ci", "--prefix", dir, ...flags]);
  if (sharesSqlite) rmSync(join(dir, SQLITE), { recursive: true });
  else await run("npm", ["rebuild", "--prefix", dir, "better-sqlite3"]);
}
