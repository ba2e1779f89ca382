/** Installs programs from conda-forge for tests with the "micromamba" tag. */

import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";

/**
 * Installs a package such as `actionlint=1.7.12` into `dir`, and returns the directory that holds
 * its programs.
 */
export async function installFromConda(dir: string, name: string): Promise<string> {
  const argv = ["create", "-y", "-q", "-p", dir, "-c", "conda-forge", name];
  await promisify(execFile)("micromamba", argv, { timeout: 300_000 });
  return join(dir, "bin");
}

export const HELM = "kubernetes-helm=4.2";
