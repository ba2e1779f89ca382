/**
 * Explains a failure to load better-sqlite3's native binding. npm may have installed the package
 * without its binary.
 */

import { BalsaError } from "../../../model/errors.ts";
import { packageVersion } from "../../../std/package-files.ts";

/**
 * The first Node version for which npm can install a better-sqlite3 release with bundled binaries.
 */
const NODE_WITH_BINARIES = 22;

/**
 * Call this before using SQLite, whose binding would crash on a Node that is too old.
 * @throws BalsaError UNAVAILABLE
 */
export function checkBindingVersion(
  node = process.versions.node,
  installed = () => packageVersion("better-sqlite3"),
): void {
  if (Number.parseInt(node, 10) >= NODE_WITH_BINARIES || Number.parseInt(installed(), 10) < 13)
    return;
  const message =
    `better-sqlite3 ${installed()} does not run on Node ${node}: use Node 22.12 or later, or install better-sqlite3 12.11.1 ` +
    "in its place, for example through your package manager's overrides";
  throw new BalsaError("UNAVAILABLE", message);
}

/**
 * Returns an error that explains how to install the binary, or null if `error` has a different
 * cause.
 */
export function bindingFailure(error: unknown): BalsaError | null {
  if (!(error instanceof Error)) return null;
  const isMissing = error.message.includes("better_sqlite3.node");
  // The binary was built for a different Node version or C library.
  const isOther = (error as NodeJS.ErrnoException).code === "ERR_DLOPEN_FAILED";
  if (!isMissing && !isOther) return null;
  const { version, platform, arch } = process;
  const remedy = missingBinaryRemedy(process.versions.node, packageVersion("better-sqlite3"));
  const message = `better-sqlite3 is installed without a binary for Node ${version} on ${platform} ${arch}: ${remedy}`;
  return new BalsaError("UNAVAILABLE", message, { cause: error });
}

/** Says how to get a binary, given the versions of Node and of the installed better-sqlite3. */
export function missingBinaryRemedy(node: string, installed: string): string {
  if (Number.parseInt(node, 10) < NODE_WITH_BINARIES)
    return 'run "npm rebuild better-sqlite3 --ignore-scripts=false"';
  if (Number.parseInt(installed, 10) >= 13)
    return 'remove node_modules/better-sqlite3 and run "npm update better-sqlite3"';
  return (
    `remove any package that made npm choose the older version ${installed} (see "npm explain better-sqlite3"), ` +
    'and run "npm install --save-exact better-sqlite3@13.2.0"'
  );
}
