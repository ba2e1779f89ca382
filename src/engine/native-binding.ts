/** Explains an error of loading better-sqlite3's native binding, which npm may have installed without its binary. */

import { BalsaError } from "../model/errors.ts";

/** From this version of Node on, npm can install a better-sqlite3 that contains its binaries. */
const NODE_WITH_BINARIES = 22;

/** An error that says how to install the binary; null if `error` has another cause. */
export function bindingFailure(error: unknown): BalsaError | null {
  if (!(error instanceof Error)) return null;
  const isMissing = error.message.includes("better_sqlite3.node");
  // Built for another version of Node, or another C library.
  const isOther = (error as NodeJS.ErrnoException).code === "ERR_DLOPEN_FAILED";
  if (!isMissing && !isOther) return null;
  const { version, platform, arch } = process;
  const wayOut =
    Number.parseInt(version.slice(1), 10) < NODE_WITH_BINARIES
      ? 'run "npm rebuild better-sqlite3 --ignore-scripts=false"'
      : 'remove node_modules/better-sqlite3 and run "npm update better-sqlite3"';
  const message = `better-sqlite3 is installed without a binary for Node ${version} on ${platform} ${arch}: ${wayOut}`;
  return new BalsaError("UNAVAILABLE", message, { cause: error });
}
