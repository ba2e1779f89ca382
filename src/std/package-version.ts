/** Reads versions from package manifests. */

import { createRequire } from "node:module";

/** Returns the installed version of Balsa or of its SQLite binding. */
export function packageVersion(name: "balsa" | "better-sqlite3"): string {
  const file = name === "balsa" ? "../../package.json" : `${name}/package.json`;
  return createRequire(import.meta.url)(file).version;
}
