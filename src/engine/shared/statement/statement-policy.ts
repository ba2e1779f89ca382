/**
 * Decides which statements are allowed, and suggests an alternative for each statement it rejects.
 *
 * The decision is based on the statement's tokens, because SQLite's `readonly` flag is true for
 * ATTACH, COMMIT and many pragmas.
 */

import { BalsaError } from "../../../model/errors.ts";
import { switchValueOf } from "../../../model/pragma.ts";
import { OWN_TABLES } from "../sqlite/own-tables.ts";
import { isNodeFunction, isNodeModule } from "./allowed-names.ts";
import { refuseUndeclared, type UndeclaredNames } from "./nondeterministic-names.ts";
import { checkPragmaTable, classifyPragma, isNodePragmaTable } from "./pragmas.ts";
import {
  COUNTED_VERBS,
  DEFINING_VERBS,
  SCHEMA_VERBS,
  type StatementShape,
} from "./statement-shape.ts";

/**
 * A `read` runs on one node. A `write` runs on every node, so it must be deterministic. An `apply`
 * is a write from the log, which its leader has already checked.
 */
export type PolicyMode = "read" | "write" | "apply";

/**
 * - `replicated`: is appended to the log if it succeeds.
 * - `readonly`: changes nothing, and returns the same rows on all nodes.
 * - `inspection`: changes nothing, but its rows may differ between nodes, so a request that
 *   contains it must not write.
 * - `switch`: a pragma that changes connection state (foreign-keys.ts). SQLite would apply it
 *   during compilation.
 * - `ignored`: is accepted in a write but not executed.
 * - `sqlite`: is replicated or readonly, depending on SQLite's `readonly` flag.
 */
export type StatementClass =
  | ("replicated" | "readonly" | "inspection")
  | ("switch" | "ignored" | "sqlite");

const TRANSACTION =
  "use your client's transaction API, such as db.transaction(), which commits when its function returns; " +
  "otherwise, each batch or script is a transaction";
const ELSEWHERE = "a replicated database is one file on every node";

/** Error messages for statements that are never allowed, keyed by their first word. */
const REFUSED_VERBS: { readonly [verb: string]: string } = {
  begin: `BEGIN is not allowed: ${TRANSACTION}`,
  commit: `COMMIT is not allowed: ${TRANSACTION}`,
  end: `END is not allowed: ${TRANSACTION}`,
  rollback: `ROLLBACK is not allowed: ${TRANSACTION}, which is rolled back if a statement fails`,
  savepoint: `SAVEPOINT is not allowed: ${TRANSACTION}`,
  release: `RELEASE is not allowed: ${TRANSACTION}`,
  attach: `ATTACH is not allowed: ${ELSEWHERE}; create the tables in this database`,
  detach: `DETACH is not allowed: ${ELSEWHERE}; nothing is ever attached`,
  vacuum:
    "only a plain VACUUM is allowed, because no node may write other files: use balsa export for a copy",
};

/** The first words of statements that write. Unknown words are left for SQLite to reject. */
const WRITING_VERBS = new Set([...SCHEMA_VERBS, ...COUNTED_VERBS]);

/** Explanations or alternatives for the functions that are not on the allowlist. */
const NODE_FUNCTIONS: { readonly [name: string]: string } = {
  total_changes: "it counts changes of one connection; use changes() or RETURNING",
  load_extension: "the operator must load the same extensions on all nodes",
  fts3_tokenizer: "the operator must load the same tokenizers on all nodes",
  sqlite_version: "nodes may run different versions; pass the value as a parameter",
  sqlite_source_id: "nodes may run different versions; pass the value as a parameter",
  sqlite_compileoption_get: "nodes may be built differently; pass the value as a parameter",
  sqlite_compileoption_used: "nodes may be built differently; pass the value as a parameter",
  sqlite_offset: "the position of a row differs between nodes",
  fts5_locale:
    "its result starts with random bytes that differ between connections; FTS5's built-in tokenizers do not use locales",
  fts5_source_id: "nodes may run different versions; pass the value as a parameter",
  optimize:
    "it modifies the database from within a SELECT; use INSERT INTO f(f) VALUES ('optimize')",
};

/**
 * Functions that are rejected even in a query: total_changes() would count every client's changes,
 * and optimize() writes.
 */
const NEVER_ON_WRITER = ["total_changes", "optimize"];

export const TEMP_SCHEMA_TABLES = ["sqlite_temp_schema", "sqlite_temp_master"];

const STATISTICS = /^sqlite_stat[0-9]$/;
/** Balsa's internal tables, including temporary ones. */
const INTERNAL_TABLES = new Set([...OWN_TABLES, "balsa_schema", "balsa_scratch", "balsa_captured"]);

function refused(message: string): BalsaError {
  return new BalsaError("REFUSED", message);
}

export const SEND_AS_WRITE = "send it as a write; with Balsa's client use run(), batch() or exec()";

/** Thrown when a statement writes where only reads are allowed. */
export class DoesNotRead extends BalsaError {
  constructor(what: string) {
    super("REFUSED", `${what} is not read-only: ${SEND_AS_WRITE}`);
  }
}

/**
 * Classifies a statement. Writes must not use the extension names in `undeclared`.
 * @throws BalsaError REFUSED
 */
export function classify(
  shape: StatementShape,
  mode: PolicyMode,
  undeclared: UndeclaredNames | null = null,
): StatementClass {
  refuseEscape(shape);
  if (mode !== "apply") refuseStatement(shape, mode, undeclared);
  if (shape.pragma !== null) {
    const found = classifyPragma(shape.pragma);
    if (mode !== "read" || found === "readonly" || found === "inspection") return found;
    const enablesEdits =
      shape.pragma.name === "writable_schema" && switchValueOf(shape.pragma) === "on";
    if (found === "ignored" && !enablesEdits) return "inspection";
    throw new DoesNotRead(
      `PRAGMA ${shape.pragma.name}${shape.pragma.value === null ? "" : " = …"}`,
    );
  }
  if (shape.explain) return "inspection";
  if (mode === "write" && onlySelects(shape) && describesNode(shape)) return "inspection";
  return shape.verb === "reindex" ? "replicated" : "sqlite";
}

/**
 * Keeps a statement inside its transaction and its database. This also applies to log entries,
 * which may come from a forged archive, so a new refusal belongs in `refuseStatement` instead.
 */
function refuseEscape(shape: StatementShape): void {
  const { verb } = shape;
  if (verb !== null && Object.hasOwn(REFUSED_VERBS, verb)) throw refused(`${REFUSED_VERBS[verb]}`);
  refuseReservedNames(shape);
  // SQLite executes many pragmas during compilation.
  if (shape.pragma !== null && shape.explain) throw refused("EXPLAIN is not allowed for a PRAGMA");
}

function refuseStatement(
  shape: StatementShape,
  mode: "read" | "write",
  undeclared: UndeclaredNames | null,
): void {
  const { verb } = shape;
  refuseOldFullText(shape);
  if (mode === "read" && verb !== null && WRITING_VERBS.has(verb) && !shape.explain) {
    throw new DoesNotRead(verb.toUpperCase());
  }
  if (shape.temporary && mode === "write" && !onlySelects(shape)) {
    throw refused(
      "a temporary table exists on one connection of one node: create and use it within one transaction or script " +
        "(in the shell, between BEGIN and COMMIT), without the temp. prefix, or use an ordinary table",
    );
  }
  if (shape.pragma !== null || shape.explain) return;
  for (const name of [...shape.names, ...shape.strings]) checkPragmaTable(name);
  if (mode === "read") return;
  refuseNodeNames(shape);
  if (undeclared !== null) refuseUndeclared(shape, undeclared);
  if (!onlySelects(shape) && readsRootpage(shape)) {
    throw refused(
      "rootpage of sqlite_schema differs between nodes; " +
        "name the columns that you need: type, name, tbl_name, sql",
    );
  }
}

const OLD_FULL_TEXT = ["fts3", "fts4"];

function refuseOldFullText({ verb, names, strings }: StatementShape): void {
  if (verb !== "create" || !names.has("virtual")) return;
  const module = OLD_FULL_TEXT.find((name) => names.has(name) || strings.has(name));
  if (module === undefined) return;
  throw refused(
    `${module.toUpperCase()} tables are not allowed: they write during COMMIT, where an error would stop every node; ` +
      "use FTS5",
  );
}

function refuseReservedNames({ verb, names, functions, strings }: StatementShape): void {
  // SQLite accepts names in single quotes too.
  for (const name of DEFINING_VERBS.has(verb) ? [...names, ...strings] : names) {
    const isReserved = name.startsWith("balsa_") || (name === "balsa" && names.has("virtual"));
    if (isReserved) {
      throw refused(`${name}: names that begin with balsa_ are reserved; choose another name`);
    }
  }
  for (const name of ["load_extension", "fts3_tokenizer"]) {
    if (functions.has(name)) throw refused(`${name}() is not allowed: ${NODE_FUNCTIONS[name]}`);
  }
  for (const own of strings) {
    if (INTERNAL_TABLES.has(own)) {
      throw refused(`'${own}' is Balsa's own table; if you meant a value, pass it as a parameter`);
    }
  }
}

function isNodeTable(name: string): boolean {
  // These modules are not tables by themselves, and have their own error.
  if (OLD_FULL_TEXT.includes(name)) return false;
  return isNodeModule(name) || TEMP_SCHEMA_TABLES.includes(name) || isNodePragmaTable(name);
}

/** Whether the rows of this query may differ between nodes. */
function describesNode(shape: StatementShape): boolean {
  const { temporary, names, strings, functions } = shape;
  if (temporary || readsRootpage(shape) || [...names, ...strings].some(isNodeTable)) return true;
  return [...functions].some(isNodeFunction);
}

function refuseNodeNames(shape: StatementShape): void {
  const { names, functions, strings } = shape;
  const isQuery = onlySelects(shape);
  for (const name of functions) {
    if (!isNodeFunction(name)) continue;
    if (isQuery && !NEVER_ON_WRITER.includes(name)) continue;
    const why =
      NODE_FUNCTIONS[name] ?? "it is not known to be deterministic; pass the value as a parameter";
    throw refused(`${name}() is not allowed in a write: ${why}`);
  }
  // Tools that drop or empty all tables include the statistics. Every writer then reloads them.
  if (isQuery || (shape.verb === "drop" && namesStatistics(shape))) return;
  const isRefusedTable = (name: string) => shape.verb !== "delete" && STATISTICS.test(name);
  for (const name of names) {
    if (isNodeTable(name)) {
      throw refused(
        `${name} is not allowed in a write: it may differ between nodes; ` +
          "read it first and pass what you need as parameters",
      );
    }
    if (isRefusedTable(name)) throw refused(statisticsAdvice(name));
  }
  for (const text of strings) {
    if (isNodeTable(text)) {
      throw refused(
        `'${text}' may be the name of a table that differs between nodes; ` +
          "if you meant a value, pass it as a parameter",
      );
    }
    if (isRefusedTable(text)) throw refused(statisticsAdvice(text));
  }
}

export function namesStatistics({ names, strings }: StatementShape): boolean {
  return [...names, ...strings].some((name) => STATISTICS.test(name));
}

export const SCHEMA_TABLES = ["sqlite_schema", "sqlite_master"];

/**
 * Whether the statement reads the schema's `rootpage` column, which depends on commit timing and so
 * differs between nodes.
 */
function readsRootpage(shape: StatementShape): boolean {
  const { verb, names, strings, allColumns, wholeTables } = shape;
  if (!SCHEMA_TABLES.some((name) => names.has(name) || strings.has(name))) return false;
  if (SCHEMA_TABLES.some((name) => wholeTables.has(name))) return true;
  // A full-text table over the schema reads all of its columns.
  if (verb === "create" && names.has("virtual")) return true;
  return allColumns || names.has("rootpage") || strings.has("rootpage") || names.has("natural");
}

const WRITING_WORDS = ["insert", "replace", "update", "delete", "create"];

function onlySelects({ verb, names }: StatementShape): boolean {
  if (verb === "select" || verb === "values") return true;
  return verb === "with" && !WRITING_WORDS.some((word) => names.has(word));
}

function statisticsAdvice(name: string): string {
  return (
    `${name} cannot be written: SQLite would use the new statistics at a different time on each node; use ANALYZE. ` +
    "To load a dump, remove its statements that write to sqlite_stat tables, or use balsa shell, which skips them"
  );
}
