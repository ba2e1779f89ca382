/** Packages that single tests install into a directory of their own: Balsa's, and others from the npm registry. */

import { execFile, execFileSync } from "node:child_process";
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
