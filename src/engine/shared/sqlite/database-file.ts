/** Short-lived connections to a database file, for copies, checks, imports and exports. */

import type Database from "better-sqlite3";
import type { Extension } from "../../../model/extension.ts";
import { messageOf } from "../../../std/error-message.ts";
import { loadExtensions } from "./extension-files.ts";
import { openConnection, openForChange } from "./page-checksums.ts";

export interface FileOptions {
  /** Only a connection that evaluates the user's expressions needs them. */
  readonly extensions?: readonly Extension[];
  readonly readonly?: boolean;
  /** Reads damaged pages too. Such a connection must not commit. */
  readonly ignoresChecksums?: boolean;
  /** How long to wait for a lock, in milliseconds. Defaults to 5,000. */
  readonly timeout?: number;
}

/** Opens an existing database file. */
export function openDatabaseFile(
  path: string,
  { extensions = [], ignoresChecksums = false, ...options }: FileOptions = {},
): Database.Database {
  const database = ignoresChecksums
    ? openForChange(path, "remove")
    : openConnection(path, { ...options, fileMustExist: true });
  try {
    // Otherwise SQLite would not write a page that it frees, which would then lack its checksum.
    database.pragma("secure_delete = ON");
    loadExtensions(database, extensions);
    if (extensions.length === 0) declareOverloads(database);
    return database;
  } catch (error) {
    database.close();
    throw error;
  }
}

/** Opens an existing database file, and closes it once `use` returns. */
export function withDatabaseFile<T>(
  path: string,
  options: FileOptions,
  use: (database: Database.Database) => T,
): T {
  const database = openDatabaseFile(path, options);
  try {
    return use(database);
  } finally {
    database.close();
  }
}

/**
 * Makes the schema readable without extensions. SQLite tolerates unknown functions in it, but not a
 * built-in function with additional arguments, such as ICU's `lower(text, locale)`.
 */
export function declareOverloads(
  database: Database.Database,
  declared: readonly string[] = [],
): void {
  try {
    database.prepare("SELECT 1 FROM main.sqlite_schema");
  } catch (error) {
    const name = /wrong number of arguments to function (\w+)\(\)$/.exec(messageOf(error))?.[1];
    // The caller's first statement reports any other error.
    if (name === undefined || declared.includes(name)) return;
    database.function(name, { varargs: true, deterministic: true }, () => {
      throw new Error(
        `the schema needs an extension that overloads ${name}(): pass it with --extension`,
      );
    });
    declareOverloads(database, [...declared, name]);
  }
}
