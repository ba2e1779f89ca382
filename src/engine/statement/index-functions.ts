/**
 * Refuses indexes that an ordinary write could corrupt.
 *
 * Some functions depend on an argument's subtype, which marks the result of a JSON function. A new value still has its subtype
 * when SQLite computes the index entry, but a stored value does not. The file then fails its checks, and a DELETE can be a fault.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import type { Instruction } from "./statement-program.ts";
import type { StatementShape } from "./statement-shape.ts";

/** The built-in scalar functions with the flag SQLITE_SUBTYPE, as EXPLAIN shows them. */
const READS_SUBTYPE =
  /^(subtype|jsonb?_(array|array_insert|insert|object|quote|replace|set))(?=\()/;

/** Checks the indexes that a CREATE statement has just added, or else all indexes. @throws BalsaError REFUSED */
export function refuseSubtypeIndexes(database: Database, created?: StatementShape): void {
  const isMentioned = (name: string) =>
    created === undefined || created.names.has(name) || created.strings.has(name);
  // The index of a constraint is created with its table.
  const indexes = database.prepare<[], { name: string; owner: string }>(
    `SELECT name, iif(sql IS NULL, tbl_name, name) AS owner FROM main.sqlite_schema WHERE type = 'index'
     AND tbl_name IN (SELECT tbl_name FROM main.sqlite_schema WHERE sql LIKE '%json%' OR sql LIKE '%subtype%')`,
  );
  for (const { name, owner } of indexes.all()) {
    if (!isMentioned(foldCase(owner))) continue;
    // This program includes the virtual columns that the index depends on.
    const program = database.prepare<[], Instruction>(`EXPLAIN REINDEX main.${quoteName(name)}`);
    for (const { opcode, p4 } of program.all()) {
      const found = opcode.includes("Func") ? READS_SUBTYPE.exec(p4 ?? "") : null;
      if (found === null) continue;
      const problem = `index ${name} depends on ${found[0]}(), whose result can change once a value is stored`;
      throw new BalsaError("REFUSED", `${problem}: index a STORED generated column instead`);
    }
  }
}
