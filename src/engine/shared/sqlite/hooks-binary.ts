/** Finds the binary of Balsa's SQLite extension for this platform, or compiles it. */

import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, renameSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { threadId } from "node:worker_threads";
import { BalsaError } from "../../../model/errors.ts";
import { messageOf } from "../../../std/error-message.ts";
import { packageFile } from "../../../std/package-files.ts";

const PLATFORM = `${process.platform}-${process.arch}`;
/** On Linux, the binary names no C library, so that it works with both glibc and musl. */
const FLAGS = process.platform === "linux" ? ["-nostdlib", "-fno-stack-protector"] : [];

export const HOOKS_SOURCES = [
  "src/engine/shared/sqlite/hooks.c",
  "src/engine/shared/sqlite/page-checksums.c",
  "src/engine/shared/sqlite/packed-values.c",
];

export function hooksPath(): string {
  return fileURLToPath(packageFile(`dist/hooks/${PLATFORM}.so`));
}

/**
 * Returns the path of the binary.
 * @throws BalsaError UNAVAILABLE if it is missing and cannot be compiled
 */
export function hooksBinary(): string {
  const path = hooksPath();
  try {
    if (!existsSync(path)) compileHooks(path, FLAGS);
    return path;
  } catch (error) {
    const message =
      `Balsa has no binary of its SQLite extension for ${PLATFORM}, and cannot compile it: install a C compiler ` +
      "(apt install gcc, apk add build-base or xcode-select --install), and start a node once as a user who may write to " +
      `${dirname(path)} (${messageOf(error).trim()})`;
    throw new BalsaError("UNAVAILABLE", message, { cause: error });
  }
}

/**
 * Compiles the extension with `$CC` or `cc`. Several processes may do this at once.
 * @throws if the compiler fails
 */
export function compileHooks(path: string, flags: readonly string[]): void {
  const binding = dirname(createRequire(import.meta.url).resolve("better-sqlite3/package.json"));
  const sources = HOOKS_SOURCES.map((source) => fileURLToPath(packageFile(source)));
  const temporary = `${path}.${process.pid}-${threadId}`;
  const [compiler = "cc", ...first] = (process.env["CC"] || "cc").split(" ");
  const common = ["-O2", "-shared", "-fPIC", "-I", join(binding, "deps/sqlite3")];
  mkdirSync(dirname(path), { recursive: true });
  try {
    execFileSync(compiler, [...first, ...common, ...flags, ...sources, "-o", temporary], {
      stdio: "pipe",
    });
    renameSync(temporary, path);
  } finally {
    rmSync(temporary, { force: true });
  }
}
