/** Keeps the downloads of `make production` and `make containers` between runs. */

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";

const CACHE = new URL("../../../build/layers", import.meta.url).pathname;

/** Runs a script in an empty directory, unless it has already run with the same `key`. */
export function cachedLayer(name: string, script: string, key: string, env: object): string {
  const hash = createHash("sha256").update(script).update(key).digest("hex");
  const dir = join(CACHE, `${name}-${hash.slice(0, 8)}`);
  if (existsSync(dir)) return dir;
  console.log(`building ${dir}, which takes a few minutes`);
  mkdirSync(CACHE, { recursive: true });
  const cwd = mkdtempSync(`${dir}.part-`);
  try {
    // With a mount namespace of its own, an interrupted debootstrap leaves nothing mounted.
    execFileSync("unshare", ["--mount", "bash", "-ec", `umask 022; chmod 755 .; ${script}`], {
      cwd,
      env: { ...process.env, ...env },
      stdio: ["ignore", "ignore", "inherit"],
    });
    if (!existsSync(dir)) renameSync(cwd, dir);
  } finally {
    rmSync(cwd, { recursive: true, force: true });
  }
  return dir;
}
