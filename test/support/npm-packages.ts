/** Installs Balsa's own package, or packages from the npm registry, into a separate directory for a test. */

import { execFile, execFileSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";

const ROOT = new URL("../..", import.meta.url).pathname;

const PLATFORM = `node-${process.platform}-${process.arch}`;

/** Node 24 and npm. `bin` is the directory of the `node` binary, relative to the installation directory. */
export const NODE_24 = {
  packages: [`${PLATFORM}@24.24.0`, "npm@12.2.3"],
  bin: `node_modules/${PLATFORM}/bin`,
} as const;

export async function installPackages(dir: string, names: readonly string[]): Promise<void> {
  await promisify(execFile)("npm", ["install", "--prefix", dir, ...names]);
}

/**
 * Installs packages into build/packages/NAME, unless an earlier run already has. Install scripts are disabled, so nothing is
 * downloaded from elsewhere. Anything missing, such as a peer dependency, is resolved from this project's node_modules.
 *
 * @param names packages with versions. This project's better-sqlite3 is used unless it is listed. `sqlite3` is compiled.
 * @returns the directory
 */
export async function cachedPackages(name: string, names: readonly string[]): Promise<string> {
  const dir = join(ROOT, "build/packages", name);
  const stamp = join(dir, "installed.txt");
  if (existsSync(stamp) && readFileSync(stamp, "utf8") === names.join("\n")) return dir;
  mkdirSync(dir, { recursive: true });
  writeFileSync(join(dir, "package.json"), '{ "private": true, "type": "module" }');
  const options = ["--ignore-scripts", "--legacy-peer-deps", "--prefer-offline", "--no-audit"];
  await installPackages(dir, [...options, ...names]);
  const has = (wanted: string) => names.some((each) => each.startsWith(`${wanted}@`));
  // A version that is installed as another package's dependency has no binary.
  const unbuilt = [
    "@prisma/adapter-better-sqlite3/node_modules",
    ...(has("better-sqlite3") ? [] : ["."]),
  ];
  for (const parent of unbuilt) {
    rmSync(join(dir, "node_modules", parent, "better-sqlite3"), { recursive: true, force: true });
  }
  if (has("sqlite3")) await compileSqlite3(join(dir, "node_modules/sqlite3"));
  writeFileSync(stamp, names.join("\n"));
  return dir;
}

/** Compiles without optimization, which takes under a minute instead of several. Uses this Node's headers if available. */
async function compileSqlite3(cwd: string): Promise<void> {
  if (existsSync(join(cwd, "build/Release/node_sqlite3.node"))) return;
  const prefix = join(process.execPath, "../..");
  const headers = existsSync(join(prefix, "include/node")) ? { npm_config_nodedir: prefix } : {};
  const env = { ...process.env, ...headers, CFLAGS: "-O0", CXXFLAGS: "-O0", JOBS: "2" };
  await promisify(execFile)("npm", ["run", "rebuild"], { cwd, env, maxBuffer: 2 ** 26 });
}

/** Packs the output of `npm run build`, and returns the path of the tarball. */
export function packBalsa(directory: string): string {
  // Skip the package's scripts, which would rebuild dist/ while other tests are using it.
  const options = ["--ignore-scripts", "--pack-destination", directory];
  const name = execFileSync("npm", ["pack", ...options], {
    cwd: ROOT,
    encoding: "utf8",
    stdio: "pipe",
  });
  return join(directory, name.trim());
}
