/** Short-lived connections to a database file, for copies, checks, imports and exports. */

import Database from "better-sqlite3";
import type { Extension } from "../model/extension.ts";
import { loadExtensions } from "./extension/extension-files.ts";

/** Opens an existing database file with its extensions, and closes it once `use` returns. */
export function withDatabaseFile<T>(
  path: string,
  { extensions = [], readonly = false }: { extensions?: readonly Extension[]; readonly?: boolean },
  use: (database: Database.Database) => T,
): T {
  const database = new Database(path, { readonly, fileMustExist: true });
  try {
    loadExtensions(database, extensions);
    return use(database);
  } finally {
    database.close();
  }
}
