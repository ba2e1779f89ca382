/**
 * Installs Balsa's own package, or packages from the npm registry, into a separate directory for a
 * test.
 */

import { execFile, execFileSync, execSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import Sqlite from "better-sqlite3";
import manifest from "../../../package.json" with { type: "json" };

const ROOT = new URL("../../..", import.meta.url).pathname;

const LOCK_MS_MAX = 600_000;
const LOCK_POLL_MS = 200;

const PLATFORM = `node-${process.platform}-${process.arch}`;

const FAST = ["--prefer-offline", "--no-audit"];

/**
 * Node 24 and npm. `bin` is the directory of the `node` binary, relative to the installation
 * directory.
 */
export const NODE_24 = {
  packages: [`${PLATFORM}@24.24.0`, "npm@12.2.3"],
  bin: `node_modules/${PLATFORM}/bin`,
} as const;

export async function installPackages(dir: string, names: readonly string[]): Promise<void> {
  await promisify(execFile)("npm", ["install", "--prefix", dir, ...FAST, ...names]);
}

interface InstallOptions {
  /** Replaces the versions of indirect dependencies, as in package.json. */
  readonly overrides?: Readonly<Record<string, string>>;
  /** Further steps of the installation, whose result is cached with the packages. */
  afterInstall?(dir: string): Promise<void>;
}

/**
 * Installs packages into build/packages/NAME, unless another process already has. Install scripts
 * are disabled, so nothing is downloaded from elsewhere. Anything missing, such as an optional
 * peer, is resolved from this project's node_modules.
 *
 * @param names packages with versions. This project's better-sqlite3 is used unless it is listed.
 *   `sqlite3` is compiled.
 * @returns the directory
 */
export function cachedPackages(
  name: string,
  names: readonly string[],
  options: InstallOptions = {},
): Promise<string> {
  return inCache(name, (dir) => installOnce(dir, names, options));
}

/** Lets one test file at a time update build/packages/NAME, and returns that directory. */
async function inCache(name: string, update: (dir: string) => Promise<void>): Promise<string> {
  const dir = join(ROOT, "build/packages", name);
  mkdirSync(dir, { recursive: true });
  const lock = await lockFile(`${dir}.lock`);
  await update(dir).finally(() => lock.close());
  return dir;
}

/**
 * Waits for an exclusive lock, which is released when the connection is closed or its process dies.
 */
async function lockFile(path: string): Promise<Sqlite.Database> {
  const lock = new Sqlite(path, { timeout: 0 });
  for (let waitedMs = 0; ; waitedMs += LOCK_POLL_MS) {
    try {
      return lock.exec("BEGIN IMMEDIATE");
    } catch (error) {
      if (waitedMs >= LOCK_MS_MAX) throw error;
      await sleep(LOCK_POLL_MS);
    }
  }
}

async function installOnce(
  dir: string,
  names: readonly string[],
  { overrides, afterInstall }: InstallOptions,
): Promise<void> {
  const stamp = join(dir, "installed.txt");
  if (existsSync(stamp) && readFileSync(stamp, "utf8") === names.join("\n")) return;
  writeFileSync(
    join(dir, "package.json"),
    JSON.stringify({ private: true, type: "module", overrides }),
  );
  await installPackages(dir, ["--ignore-scripts", ...names]);
  const has = (wanted: string) => names.some((each) => each.startsWith(`${wanted}@`));
  // A version that is installed as another package's dependency has no binary.
  const unbuilt = [
    "@prisma/adapter-better-sqlite3/node_modules",
    ...(has("better-sqlite3") ? [] : ["."]),
  ];
  for (const parent of unbuilt) {
    rmSync(join(dir, "node_modules", parent, "better-sqlite3"), { recursive: true, force: true });
  }
  if (has("sqlite3")) await compileAddon(join(dir, "node_modules/sqlite3"), "rebuild");
  await afterInstall?.(dir);
  writeFileSync(stamp, names.join("\n"));
}

/**
 * Runs a package's build script without optimization, which takes under a minute instead of
 * several. Uses the headers of the given Node binary if available.
 */
export async function compileAddon(
  cwd: string,
  script: string,
  node = process.execPath,
): Promise<void> {
  const prefix = join(node, "../..");
  const headers = existsSync(join(prefix, "include/node")) ? { npm_config_nodedir: prefix } : {};
  const env = { ...process.env, ...headers, CFLAGS: "-O0", CXXFLAGS: "-O0", JOBS: "2" };
  await promisify(execFile)("npm", ["run", script], { cwd, env, maxBuffer: 2 ** 26 });
}

/**
 * Packs the output of `npm run build` if a file has changed since the last time, and returns the
 * path of the tarball.
 */
export async function packBalsa(): Promise<string> {
  const name = `balsa-${manifest.version}.tgz`;
  const cache = await inCache("balsa", async (dir) => {
    const archive = join(dir, name);
    const findChanged = `find package.json ${manifest.files.join(" ")} -newer "${archive}"`;
    if (existsSync(archive) && execSync(findChanged, { cwd: ROOT }).length === 0) return;
    // Skip the package's scripts, which would rebuild dist/ while other tests are using it.
    const options = ["--ignore-scripts", "--pack-destination", join(dir, "..")];
    await promisify(execFile)("npm", ["pack", ...options], { cwd: ROOT });
    renameSync(join(dir, "..", name), archive);
  });
  return join(cache, name);
}

/**
 * Unpacks the tarball of `packBalsa` into an app's `node_modules`, and returns the package's
 * directory.
 */
export function unpackBalsa(archive: string, app: string): string {
  const target = join(app, "node_modules/balsa");
  mkdirSync(target, { recursive: true });
  execFileSync("tar", ["-xzf", archive, "-C", target, "--strip-components=1"]);
  return target;
}

/** Symlinks the packages of this checkout into a `node_modules` directory. */
export function linkModules(modules: string, except = ""): void {
  mkdirSync(modules, { recursive: true });
  for (const name of readdirSync(join(ROOT, "node_modules"))) {
    if (name === except || (name.startsWith(".") && name !== ".bin")) continue;
    symlinkSync(join(ROOT, "node_modules", name), join(modules, name));
  }
}
