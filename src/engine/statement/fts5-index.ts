/**
 * Rejects writes that read FTS5's internal index tables, which differ between nodes.
 *
 * An index's structure record starts with a counter that depends on the connection's history. Reads are still allowed.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import type { PreparedStatement } from "./prepared-statement.ts";
import { type Fts5IndexFacts, intersects } from "./schema-facts.ts";
import { programOf } from "./statement-program.ts";

/** @throws BalsaError REFUSED if a virtual table uses an FTS5 index table as its content, because its reads cannot be checked */
export function refuseOverFts5Index({ overFts5Index }: Fts5IndexFacts): void {
  if (overFts5Index === null) return;
  throw refused(`${overFts5Index} would read the table in which FTS5 keeps its index, which`);
}

/** Whether a query reads an FTS5 index table. @throws BalsaError REFUSED if a write reads such a table */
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

function refused(what: string): BalsaError {
  return new BalsaError(
    "REFUSED",
    `${what} differs between nodes: in a write, query the full-text table itself, or an fts5vocab table over it`,
  );
}
