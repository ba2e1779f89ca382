/**
 * Checks pragmas against allowlists and generates the text that SQLite compiles.
 *
 * SQLite executes many pragmas during compilation, even if a syntax error follows, so it never
 * receives the client's own text.
 */

import { isFeedPragma } from "../../../model/changes.ts";
import { BalsaError } from "../../../model/errors.ts";
import { CHECK_ORPHANS, LEGACY_ALTER, type Pragma, switchValueOf } from "../../../model/pragma.ts";
import {
  ALLOW_WRITABLE_SCHEMA,
  AUTO_ANALYZE,
  DEFAULT_SETTINGS,
  isSwitch,
  isSwitchOn,
  type Setting,
  SWITCHES,
} from "../../../model/settings.ts";
import { foldCase, quoteText } from "../../../model/tokenizer.ts";
import { ANONYMOUS } from "../../../model/users.ts";
import { builtInNames } from "./allowed-names.ts";

/** See StatementClass in statement-policy.ts. */
export type PragmaClass = "readonly" | "inspection" | "replicated" | "switch" | "ignored";

/** Pragmas that read the schema or the file and return the same result on every node. */
const SHARED_PRAGMAS = new Set(
  `application_id foreign_key_list foreign_keys index_info index_list index_xinfo recursive_triggers table_info table_xinfo
  user_version`.split(/\s+/),
);

/** Pragmas that describe one node, or return rows in an order that depends on the connection. */
const NODE_PRAGMAS = new Set(
  `analysis_limit auto_vacuum automatic_index busy_timeout cache_size cache_spill case_sensitive_like cell_size_check
  checkpoint_fullfsync collation_list compile_options data_version database_list defer_foreign_keys encoding foreign_key_check
  freelist_count fullfsync function_list hard_heap_limit ignore_check_constraints integrity_check journal_mode journal_size_limit
  legacy_alter_table locking_mode max_page_count mmap_size module_list page_count page_size pragma_list query_only quick_check
  read_uncommitted reverse_unordered_selects schema_version secure_delete soft_heap_limit synchronous table_list temp_store
  threads trusted_schema wal_autocheckpoint writable_schema`.split(/\s+/),
);

/**
 * Pragmas that are read-only even with an argument. For all other pragmas, an argument sets a
 * value.
 */
const PRAGMAS_WITH_ARGUMENT = new Set(
  `foreign_key_check foreign_key_list index_info index_list index_xinfo integrity_check quick_check table_info table_list
  table_xinfo`.split(/\s+/),
);

/**
 * Pragmas that write within the transaction, either by setting a field in the file header or by
 * moving pages.
 */
const REPLICATED_PRAGMAS = new Set(["application_id", "incremental_vacuum", "user_version"]);

/**
 * Pragmas that applications commonly set on opening a file, mapped to the values that are accepted
 * and ignored. These values are either already in effect or do not affect results. Null accepts any
 * value.
 */
const ACCEPTED_PRAGMAS: { readonly [name: string]: readonly string[] | null } = {
  ...accepting(
    null,
    `analysis_limit auto_vacuum automatic_index busy_timeout cache_size cache_spill cell_size_check checkpoint_fullfsync fullfsync
    journal_mode journal_size_limit mmap_size page_size read_uncommitted shrink_memory soft_heap_limit synchronous
    temp_store threads wal_autocheckpoint wal_checkpoint`,
  ),
  ...accepting(
    ["off", "0", "false", "no"],
    `case_sensitive_like count_changes full_column_names ignore_check_constraints query_only
    reverse_unordered_selects secure_delete`,
  ),
  // schema-editor.ts tracks this value.
  writable_schema: ["off", "0", "false", "no", "reset", "on", "1", "true", "yes"],
  // legacy-alter.ts tracks this value.
  [LEGACY_ALTER]: ["off", "0", "false", "no", "on", "1", "true", "yes"],
  ...accepting(["on", "1", "true", "yes"], "short_column_names trusted_schema"),
  [CHECK_ORPHANS]: null,
  // statistics-demand.ts tracks this pragma.
  optimize: null,
  locking_mode: ["normal"],
  encoding: ["utf-8", "utf8"],
};

function accepting(values: readonly string[] | null, names: string) {
  return Object.fromEntries(names.split(/\s+/).map((name) => [name, values]));
}

/**
 * `PRAGMA libsql_foreign_keys('user')` returns the last `PRAGMA foreign_keys` value that the user
 * sent through libSQL.
 */
const LIBSQL_PRAGMA = "libsql_foreign_keys";

const OTHER_PRAGMAS = "see docs/SQL.md for the supported pragmas";

const PRAGMA_ADVICE: { readonly [name: string]: string } = {
  case_sensitive_like:
    "indexes and CHECKs that use LIKE would no longer match their rows; use GLOB, or COLLATE in the schema",
  encoding:
    "the encoding is fixed when a file is created, so create a file with that encoding and load it with balsa import",
  query_only: "reads are always read-only",
  locking_mode: "reads and writes do not block each other",
  ignore_check_constraints: "drop the CHECK, or create a table without it and copy the rows",
  writable_schema: "its values are ON, OFF and RESET",
  [LEGACY_ALTER]: "its values are ON and OFF",
};

/** @throws BalsaError REFUSED, suggesting an alternative, if the pragma is not on an allowlist */
export function classifyPragma(pragma: Pragma): PragmaClass {
  const { schema, name, value } = pragma;
  // The schema `temp` belongs to one connection.
  const isMain = schema === null || schema === "main";
  if (name === ALLOW_WRITABLE_SCHEMA || name === AUTO_ANALYZE) {
    if (value === null) return "inspection";
    throw new BalsaError(
      "REFUSED",
      `only an administrator can change this: use balsa setting ${name}`,
    );
  }
  if ((isSwitch(name) || name === "defer_foreign_keys") && value !== null) {
    settingOf(pragma);
    return "switch";
  }
  if (name === LIBSQL_PRAGMA) return "inspection";
  if (isReadable(name) && (value === null || PRAGMAS_WITH_ARGUMENT.has(name))) {
    return isMain && SHARED_PRAGMAS.has(name) ? "readonly" : "inspection";
  }
  if (isMain && (REPLICATED_PRAGMAS.has(name) || isFeedPragma(name))) return "replicated";
  if (isIgnored(pragma)) return "ignored";
  const advice = Object.hasOwn(PRAGMA_ADVICE, name) ? PRAGMA_ADVICE[name] : OTHER_PRAGMAS;
  const why = "it would affect only one node or connection";
  throw new BalsaError("REFUSED", `PRAGMA ${name} is not allowed: ${why}; ${advice}`);
}

function isReadable(name: string): boolean {
  return SHARED_PRAGMAS.has(name) || NODE_PRAGMAS.has(name);
}

function isIgnored({ name, value }: Pragma): boolean {
  if (!Object.hasOwn(ACCEPTED_PRAGMAS, name)) return false;
  const values = ACCEPTED_PRAGMAS[name];
  return values === null || values?.includes(foldCase(value ?? "")) === true;
}

/**
 * Returns the text that SQLite compiles for a pragma. The value is included only if it selects what
 * to read or is replicated.
 *
 * @throws BalsaError REFUSED if the pragma is not on an allowlist
 */
export function pragmaText(pragma: Pragma): string {
  const { schema, name, value, isNumber } = pragma;
  const found = classifyPragma(pragma);
  // Without the 0, the pragma would rewrite any statistics that SQLite considers stale.
  if (name === "optimize") return "PRAGMA optimize(0)";
  if (name === "table_list" && value === null) {
    return schema === null ? shownTableList() : `${shownTableList()} AND schema = '${schema}'`;
  }
  // Checkpoints are automatic.
  if (name === "wal_checkpoint") return "SELECT 0 AS busy, 0 AS log, 0 AS checkpointed";
  const target = `PRAGMA ${schema === null ? "" : `${schema}.`}${name}`;
  if (value === null || found === "ignored" || found === "switch") return target;
  return `${target}(${isNumber ? value : quoteText(value)})`;
}

/**
 * Returns the text that a reader compiles for a pragma. Cluster settings are read from the file,
 * because they are not applied to reader connections.
 */
export function readerPragmaText(pragma: Pragma): string {
  const { name, value } = pragma;
  if (name === LIBSQL_PRAGMA) {
    const user = quoteText(value ?? ANONYMOUS);
    return `SELECT ${user} NOT IN (SELECT value FROM json_each(settings, '$.libsqlKeysOff')) AS ${name} FROM main.balsa_meta`;
  }
  const text = pragmaText(pragma);
  // A client's connection can write, unlike the reader's own.
  if (name === "query_only") return "SELECT 0 AS query_only";
  // A reader accepts only statements that have columns.
  const setsLegacyAlter = name === LEGACY_ALTER && value !== null;
  if (name === "case_sensitive_like" || name === "shrink_memory" || setsLegacyAlter)
    return `SELECT 0 AS ${name} WHERE 0`;
  if (!isSwitch(name)) return text;
  const field = SWITCHES[name];
  const otherwise = isSwitchOn(DEFAULT_SETTINGS, name) ? 1 : 0;
  const own = name === "foreign_keys" ? " AND NOT balsa_keys_off()" : "";
  return `SELECT coalesce(settings ->> '${field}', ${otherwise})${own} AS ${name} FROM main.balsa_meta`;
}

/** Lists all tables and views except Balsa's internal ones. */
export function shownTableList(moreColumns: readonly string[] = []): string {
  return `SELECT ${["*", ...moreColumns].join()} FROM main.pragma_table_list WHERE name NOT GLOB 'balsa_*'`;
}

const TABLE_PREFIX = "pragma_";

/**
 * Checks a table such as `pragma_table_info`, which runs a pragma.
 * @throws BalsaError REFUSED unless the pragma is read-only
 */
export function checkPragmaTable(name: string): void {
  if (!name.startsWith(TABLE_PREFIX)) return;
  const pragma = name.slice(TABLE_PREFIX.length);
  if (isSwitch(pragma)) {
    const advice = `use PRAGMA ${pragma} to read the cluster's setting`;
    throw new BalsaError("REFUSED", `${name} would show the setting of one connection; ${advice}`);
  }
  if (!isReadable(pragma) && builtInNames().pragmas.has(pragma))
    throw new BalsaError("REFUSED", `${name} is not allowed: ${OTHER_PRAGMAS}`);
}

/**
 * Whether the name refers to a pragma table whose rows may differ between nodes, such as
 * `pragma_database_list`.
 */
export function isNodePragmaTable(name: string): boolean {
  if (!name.startsWith(TABLE_PREFIX)) return false;
  const pragma = name.slice(TABLE_PREFIX.length);
  const isShared = SHARED_PRAGMAS.has(pragma) && PRAGMAS_WITH_ARGUMENT.has(pragma);
  return !isShared && builtInNames().pragmas.has(pragma);
}

/**
 * Returns the setting that a `switch` pragma requests.
 * @throws BalsaError REFUSED unless the value is ON or OFF
 */
export function settingOf(pragma: Pragma): Setting {
  const { name } = pragma;
  const value = switchValueOf(pragma);
  if (value !== undefined) return { name, value };
  const message = `PRAGMA ${name} accepts only ON and OFF: SQLite would treat any other word as OFF`;
  throw new BalsaError("REFUSED", message);
}
