/** Resolves, hashes and loads extension files. */

import { createHash } from "node:crypto";
import { existsSync, readFileSync, statSync } from "node:fs";
import { basename, extname, resolve } from "node:path";
import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import type { Extension, ExtensionOptions } from "../../../model/extension.ts";
import { messageOf } from "../../../std/error-message.ts";

/**
 * Returns the extensions sorted by name, which is the order in which they are loaded.
 * @throws BalsaError INVALID_ARGUMENT
 */
export function readExtensions(given: readonly ExtensionOptions[]): Extension[] {
  const extensions = given.map(readExtension);
  extensions.sort((a, b) => (a.name < b.name ? -1 : 1));
  extensions.forEach(({ name, path }, at) => {
    const before = extensions[at - 1];
    if (before?.name !== name) return;
    throw invalid(`two extensions are named ${name}: ${before.path} and ${path}; rename one file`);
  });
  return extensions;
}

function readExtension(given: ExtensionOptions): Extension {
  const path = resolve(given.path);
  const name = basename(path, extname(path));
  if (!statSync(path, { throwIfNoEntry: false })?.isFile()) {
    const near = [".so", ".dylib", ".dll"].map((end) => path + end).find((one) => existsSync(one));
    const hint = near === undefined ? "" : `; did you mean ${near}?`;
    throw invalid(`extension ${name}: there is no file ${path}${hint}`);
  }
  const sha256 = hashOf(name, path);
  const expected = given.sha256?.toLowerCase() ?? sha256;
  if (expected !== sha256) {
    const found = `${path} has the SHA-256 ${sha256}, not ${expected} as expected`;
    throw invalid(`extension ${name}: ${found}; replace the file or correct the expected hash`);
  }
  const { entry = null, deterministic = false } = given;
  return { name, path, sha256, entry, deterministic };
}

function hashOf(name: string, path: string): string {
  try {
    return createHash("sha256").update(readFileSync(path)).digest("hex");
  } catch (error) {
    throw invalid(`extension ${name}: cannot read ${path}: ${(error as Error).message}`, error);
  }
}

/** @throws Error if the file has changed since the node started */
function checkUnchanged({ name, path, sha256 }: Extension): void {
  if (hashOf(name, path) === sha256) return;
  throw new Error(
    `extension ${name}: ${path} has changed since the node started; start all nodes with the same file`,
  );
}

/** `@types/better-sqlite3` does not declare the second argument. */
interface WithEntry {
  loadExtension(path: string, entry: string): void;
}

/**
 * Loads extensions into a new connection. Call this before applying settings.
 * @throws Error if an extension fails to load
 */
export function loadExtensions(database: Database, extensions: readonly Extension[]): void {
  if (extensions.length === 0) return;
  for (const extension of extensions) {
    const { name, path, entry } = extension;
    checkUnchanged(extension);
    try {
      if (entry === null) database.loadExtension(path);
      else (database as WithEntry).loadExtension(path, entry);
    } catch (error) {
      throw new Error(`extension ${name} cannot be loaded: ${messageOf(error)}`, { cause: error });
    }
  }
  // Otherwise views and generated columns could not use functions that are not marked
  // SQLITE_INNOCUOUS.
  database.pragma("trusted_schema = ON");
}

function invalid(message: string, cause?: unknown): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message, { cause });
}
