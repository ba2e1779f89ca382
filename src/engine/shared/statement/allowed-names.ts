/**
 * The built-in functions and virtual table modules that a write may use. Whatever else the linked
 * SQLite offers is refused, including anything that a later version adds. nondeterministic-names.ts
 * does the same for extensions.
 */

import Database from "better-sqlite3";

const words = (text: string): ReadonlySet<string> => new Set(text.trim().split(/\s+/));

/** These depend only on their arguments, the database, and values that the log entry provides. */
export const DETERMINISTIC_FUNCTIONS = words(`
  abs char coalesce concat concat_ws format glob hex if ifnull iif instr length like likelihood likely lower ltrim match max min
  nullif octet_length printf quote replace round rtrim sign soundex sqlite_log substr substring subtype trim typeof unhex unicode
  unistr unistr_quote unlikely upper zeroblob

  changes last_insert_rowid random randomblob
  current_date current_time current_timestamp date datetime julianday strftime time timediff unixepoch

  avg count group_concat median percentile percentile_cont percentile_disc string_agg sum total
  cume_dist dense_rank first_value lag last_value lead nth_value ntile percent_rank rank row_number

  acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh degrees exp floor ln log log10 log2 mod pi pow power radians sin
  sinh sqrt tan tanh trunc

  -> ->> json json_array json_array_insert json_array_length json_error_position json_extract json_group_array json_group_object
  json_insert json_object json_patch json_pretty json_quote json_remove json_replace json_set json_type json_valid
  jsonb jsonb_array jsonb_array_insert jsonb_extract jsonb_group_array jsonb_group_object jsonb_insert jsonb_object jsonb_patch
  jsonb_remove jsonb_replace jsonb_set

  bm25 fts5 fts5_get_locale fts5_insttoken highlight matchinfo offsets snippet

  geopoly_area geopoly_bbox geopoly_blob geopoly_ccw geopoly_contains_point geopoly_debug geopoly_group_bbox geopoly_json
  geopoly_overlap geopoly_regular geopoly_svg geopoly_within geopoly_xform rtreecheck rtreedepth rtreenode`);

export const DETERMINISTIC_MODULES = words(
  "fts3tokenize fts5 fts5vocab geopoly json_each json_tree jsonb_each jsonb_tree rtree rtree_i32",
);

/** The lowercase names that SQLite defines without any extension. */
export interface BuiltInNames {
  readonly functions: ReadonlySet<string>;
  /** This lacks the modules of JSON and the pragmas, which SQLite registers on first use. */
  readonly modules: ReadonlySet<string>;
  readonly pragmas: ReadonlySet<string>;
}

let builtIn: BuiltInNames | null = null;

export function builtInNames(): BuiltInNames {
  if (builtIn !== null) return builtIn;
  const database = new Database(":memory:");
  const list = (kind: string) =>
    new Set(database.prepare<[], string>(`PRAGMA ${kind}_list`).pluck().all());
  builtIn = { functions: list("function"), modules: list("module"), pragmas: list("pragma") };
  database.close();
  return builtIn;
}

/** Whether SQLite has a function of this name that is not on the allowlist. */
export function isNodeFunction(name: string): boolean {
  return builtInNames().functions.has(name) && !DETERMINISTIC_FUNCTIONS.has(name);
}

/** Whether SQLite has a module of this name that is not on the allowlist. */
export function isNodeModule(name: string): boolean {
  return builtInNames().modules.has(name) && !DETERMINISTIC_MODULES.has(name);
}
