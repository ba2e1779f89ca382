/** SQLite extensions for tests, compiled from extension.c when needed. */

import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

const SOURCE = fileURLToPath(new URL("extension.c", import.meta.url));
const HEADERS = join(
  dirname(createRequire(import.meta.url).resolve("better-sqlite3/package.json")),
  "deps/sqlite3",
);

/**
 * Builds `dir/name.so`. A definition is `NAME` or `NAME=VALUE`, and string values must include
 * their quotes.
 */
export function compileExtension(
  dir: string,
  name: string,
  ...definitions: readonly string[]
): string {
  const path = join(dir, `${name}.so`);
  const flags = ["-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-I", HEADERS];
  const defined = definitions.map((one) => `-D${one}`);
  execFileSync("cc", [...flags, ...defined, "-o", path, SOURCE], { stdio: "pipe" });
  return path;
}
