/**
 * Locates the files of this package. All paths start from this module, because bundling moves the
 * others.
 */

import { createRequire } from "node:module";

/** Returns the URL of a path that is relative to the package's root. */
export function packageFile(path: string): URL {
  return new URL(`../../${path}`, import.meta.url);
}

/**
 * Returns the entry point of a thread, such as `libsql/thread-main`: its source if Balsa runs from
 * source, or its build.
 */
export function threadEntry(name: string): URL {
  return packageFile(import.meta.url.endsWith(".ts") ? `src/${name}.ts` : `dist/${name}.js`);
}

/** Returns the installed version of Balsa or of its SQLite binding. */
export function packageVersion(name: "balsa" | "better-sqlite3"): string {
  const file = name === "balsa" ? "../../package.json" : `${name}/package.json`;
  return createRequire(import.meta.url)(file).version;
}
