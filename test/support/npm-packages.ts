/** Packages that single tests install into a directory of their own: Balsa's, and others from the npm registry. */

import { execFile, execFileSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";

const ROOT = new URL("../..", import.meta.url).pathname;

const PLATFORM = `node-${process.platform}-${process.arch}`;

/** Node 24 and npm. `bin`: the directory of the program `node`, below the one where they are installed. */
export const NODE_24 = {
  packages: [`${PLATFORM}@24.24.0`, "npm@12.2.3"],
  bin: `node_modules/${PLATFORM}/bin`,
} as const;

export async function installPackages(dir: string, names: readonly string[]): Promise<void> {
  await promisify(execFile)("npm", ["install", "--prefix", dir, ...names]);
}

/**
 * Installs packages into build/packages/NAME, unless an earlier run has. No install script runs, so nothing is downloaded from
 * elsewhere. What is missing there, such as a peer dependency, is found in this project's node_modules.
 *
 * @param names each with its version. better-sqlite3 is this project's unless it is among them; `sqlite3` is compiled.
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
  // A version that another package asks for has no binary.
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

/** Without optimization it takes under a minute instead of several. The headers are those beside this Node, if it has them. */
async function compileSqlite3(cwd: string): Promise<void> {
  if (existsSync(join(cwd, "build/Release/node_sqlite3.node"))) return;
  const prefix = join(process.execPath, "../..");
  const headers = existsSync(join(prefix, "include/node")) ? { npm_config_nodedir: prefix } : {};
  const env = { ...process.env, ...headers, CFLAGS: "-O0", CXXFLAGS: "-O0", JOBS: "2" };
  await promisify(execFile)("npm", ["run", "rebuild"], { cwd, env, maxBuffer: 2 ** 26 });
}

/** Packs what `npm run build` has built. @returns the path of the archive */
export function packBalsa(directory: string): string {
  // Without its scripts, which would rebuild dist/ while other tests use it.
  const options = ["--ignore-scripts", "--pack-destination", directory];
  const name = execFileSync("npm", ["pack", ...options], {
    cwd: ROOT,
    encoding: "utf8",
    stdio: "pipe",
  });
  return join(directory, name.trim());
}
