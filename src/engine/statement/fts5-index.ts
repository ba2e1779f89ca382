/**
 * Refuses writes that read FTS5's internal index tables, which differ between nodes.
 *
 * The record of an index's structure begins with a counter that depends on what a connection did first. Reads may show it.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import type { PreparedStatement } from "./prepared-statement.ts";
import { type Fts5IndexFacts, meets } from "./schema-facts.ts";
import { programOf } from "./statement-program.ts";

/** @throws BalsaError REFUSED if a virtual table has such a table as its content: what it reads could not be checked */
export function refuseOverFts5Index({ overFts5Index }: Fts5IndexFacts): void {
  if (overFts5Index === null) return;
  throw refused(`${overFts5Index} would be over a table in which FTS5 keeps its index, which`);
}

/** Whether a read shows such a table. @throws BalsaError REFUSED if a write reads one */
export function readsFts5Index(
  database: Database,
  prepared: PreparedStatement,
  facts: Fts5IndexFacts,
): boolean {
  const { names, strings, verb, pragma } = prepared.shape;
  if (pragma !== null) return false;
  const writes = prepared.class === "replicated";
  const isNamed = meets(names, facts.fts5Indexes) || meets(strings, facts.fts5Indexes);
  if (!isNamed && !(writes && facts.fts5IndexInTriggers)) return false;
  // SQLite's program does not show what a virtual table reads.
  const isOver = isNamed && verb === "create" && names.has("virtual");
  if (!isOver) {
    prepared.opensFts5Index ??= opensOne(database, prepared, facts);
    if (!prepared.opensFts5Index) return false;
  }
  if (writes) throw refused("the table in which FTS5 keeps its index");
  return true;
}

function opensOne(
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
