/**
 * Finds the names that an extension defines, and rejects an extension that overrides a function
 * Balsa depends on.
 */

import Database from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import type { Extension, KnownExtension } from "../../../model/extension.ts";
import { loadExtensions } from "./extension-files.ts";

/**
 * Functions whose results come from the log or the connection. Replacing them would make nodes
 * diverge.
 */
const KEPT_FUNCTIONS: ReadonlySet<string> = new Set([
  ...["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"],
  ...["current_date", "current_time", "current_timestamp", "random", "randomblob"],
  ...["changes", "total_changes", "last_insert_rowid", "load_extension", "fts3_tokenizer"],
  // These functions implement operators.
  ...["->", "->>"],
]);

interface FunctionRow {
  readonly name: string;
  readonly builtin: number;
  readonly narg: number;
  readonly enc: string;
  readonly flags: number;
}

/**
 * @throws BalsaError INVALID_ARGUMENT if the extension cannot be loaded or replaces a function that
 *   Balsa needs
 */
export function learnNames(extension: Extension): KnownExtension {
  const database = new Database(":memory:");
  try {
    markFunctions(database);
    const before = namesOf(database);
    loadExtensions(database, [extension]);
    const after = namesOf(database);
    const functions = newIn(before.functions, after.functions).map((key) => key.split("\n")[0]);
    const taken = functions.find((name) => KEPT_FUNCTIONS.has(name ?? ""));
    if (taken !== undefined) {
      throw new Error(
        `extension ${extension.name} replaces ${taken}(), which Balsa must control to keep nodes consistent; ` +
          "use a build of the extension without that function",
      );
    }
    return {
      ...extension,
      functions: [...new Set(functions)] as string[],
      collations: newIn(before.collations, after.collations),
      modules: newIn(before.modules, after.modules),
    };
  } catch (error) {
    throw new BalsaError("INVALID_ARGUMENT", (error as Error).message, { cause: error });
  } finally {
    database.close();
  }
}

/**
 * Marks the functions of SQLite's bundled extensions (FTS5, Geopoly, …) with unusual flags.
 * A change in flags is the only way to detect that an extension has replaced one of these
 * functions.
 */
function markFunctions(database: Database.Database): void {
  const rows = functionRows(database).filter(({ builtin }) => builtin === 0);
  for (const { name, narg } of rows) {
    const options = { deterministic: true, directOnly: true, varargs: narg < 0 };
    const mark = Object.defineProperty(() => null, "length", { value: Math.max(0, narg) });
    database.function(name, options, mark);
  }
}

function functionRows(database: Database.Database): FunctionRow[] {
  return database
    .prepare<unknown[], FunctionRow>(
      "SELECT lower(name) AS name, builtin, narg, enc, flags FROM temp.pragma_function_list",
    )
    .all();
}

function namesOf(database: Database.Database) {
  const list = (pragma: string) =>
    database.prepare<unknown[], string>(`SELECT lower(name) FROM temp.${pragma}`).pluck().all();
  return {
    functions: functionRows(database).map(({ name, builtin, narg, enc, flags }) =>
      [name, builtin, narg, enc, flags].join("\n"),
    ),
    collations: list("pragma_collation_list"),
    // Pragma tables appear in the list once they have been used.
    modules: list("pragma_module_list").filter((name) => !name.startsWith("pragma_")),
  };
}

function newIn(before: readonly string[], after: readonly string[]): string[] {
  const known = new Set(before);
  return [...new Set(after.filter((name) => !known.has(name)))].sort();
}
