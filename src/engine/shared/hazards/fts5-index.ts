/**
 * Rejects writes that read FTS5's internal index tables, which differ between nodes, or that would
 * corrupt them.
 *
 * An index's structure record starts with a counter that depends on the connection's history. Reads
 * are still allowed.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { isOperator, nameAt, quoteName, tokenize } from "../../../model/tokenizer.ts";
import { programOf } from "../statement/bytecode.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";
import {
  type Fts5IndexFacts,
  intersects,
  type SchemaRow,
  schemaObject,
} from "../statement/schema-facts.ts";

/**
 * @throws BalsaError REFUSED if a virtual table uses an FTS5 index table as its content, because
 *   its reads cannot be checked
 */
export function refuseOverFts5Index({ overFts5Index }: Fts5IndexFacts): void {
  if (overFts5Index === null) return;
  throw refused(`${overFts5Index} would read the table in which FTS5 keeps its index, which`);
}

/**
 * Whether a query reads an FTS5 index table.
 * @throws BalsaError REFUSED if a write reads such a table
 */
export function readsFts5Index(
  database: Database,
  prepared: PreparedStatement,
  facts: Fts5IndexFacts,
): boolean {
  const { names, strings, verb, pragma } = prepared.shape;
  if (pragma !== null) return false;
  const writes = prepared.class === "replicated";
  const isNamed = intersects(names, facts.fts5Indexes) || intersects(strings, facts.fts5Indexes);
  if (!isNamed && !(writes && facts.fts5IndexInTriggers)) return false;
  // The bytecode does not show which tables a virtual table reads.
  const isOver = isNamed && verb === "create" && names.has("virtual");
  if (!isOver) {
    prepared.opensFts5Index ??= opensIndexTable(database, prepared, facts);
    if (!prepared.opensFts5Index) return false;
  }
  if (writes) throw refused("the table in which FTS5 keeps its index");
  return true;
}

function opensIndexTable(
  database: Database,
  prepared: PreparedStatement,
  { fts5Indexes }: Fts5IndexFacts,
): boolean {
  const tables = database
    .prepare<unknown[], [name: string, page: bigint]>(
      "SELECT lower(name), rootpage FROM main.sqlite_schema WHERE type = 'table'",
    )
    .raw(true)
    .all();
  const roots = new Set(tables.flatMap(([name, page]) => (fts5Indexes.has(name) ? [page] : [])));
  return programOf(database, prepared).some(({ opcode, p2, p3 }) => {
    return opcode.startsWith("Open") && p3 === 0n && roots.has(p2);
  });
}

/**
 * Lists the tables with both `secure-delete` and `detail=none`, whose index an UPDATE can corrupt
 * (seen in SQLite 3.53.2). That would happen on every node, and a corrupt file can be neither
 * backed up nor sent to another node.
 */
export function unsafeSecureDeletes(database: Database): string[] {
  const virtual =
    "SELECT type, name, sql FROM main.sqlite_schema WHERE type = 'table' AND rootpage = 0";
  return database
    .prepare<[], SchemaRow>(virtual)
    .raw()
    .all()
    .flatMap((row) => {
      const [, name, sql] = row;
      if (schemaObject(row).module !== "fts5" || !hasNoDetail(sql)) return [];
      const option = `SELECT 1 FROM main.${quoteName(`${name}_config`)} WHERE k = 'secure-delete' COLLATE NOCASE AND v <> 0`;
      return database.prepare(option).get() === undefined ? [] : [name];
    });
}

/**
 * @throws BalsaError REFUSED if `unsafeSecureDeletes` finds a table that is not among the
 *   `existing` ones
 */
export function refuseUnsafeSecureDelete(
  database: Database,
  existing: readonly string[] = [],
): void {
  const name = unsafeSecureDeletes(database).find((each) => !existing.includes(each));
  if (name === undefined) return;
  const why = `SQLite can corrupt the index of ${name} if it has both secure-delete and detail=none`;
  throw new BalsaError(
    "REFUSED",
    `${why}: set secure-delete to 0, or create the table with detail=column`,
  );
}

/** FTS5 accepts any prefix of an option's name or value. */
function hasNoDetail(sql: string): boolean {
  const tokens = tokenize(sql);
  const abbreviates = (at: number, word: string) => word.startsWith(nameAt(sql, tokens[at]) ?? "?");
  return tokens.some(
    (token, at) =>
      isOperator(sql, token, "=") && abbreviates(at - 1, "detail") && abbreviates(at + 1, "none"),
  );
}

function refused(what: string): BalsaError {
  return new BalsaError(
    "REFUSED",
    `${what} differs between nodes: in a write, query the full-text table itself, or an fts5vocab table over it`,
  );
}
