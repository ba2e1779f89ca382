/**
 * Finds the AUTOINCREMENT ids that no restorable state shows, because one write has handed them out
 * and then discarded their counter. It judges by the SQL, in which names are in lower case.
 */

import { foldCase } from "../model/tokenizer.ts";
import { type MigrationStatement, namesIn, statementsOf } from "../toolkit/migrate/statements.ts";

/** What triggers can add to a write. */
export interface TriggerReach {
  hasTrigger(table: string): boolean;
  /** The tables into which any trigger inserts. */
  readonly fills: readonly string[];
}

/** @param namesOf returns the names that a table has had */
export function reachOf(
  triggers: readonly string[],
  namesOf: (table: string) => string[],
): TriggerReach {
  const heads = triggers.flatMap((sql) => statementsOf(sql)[0]?.head ?? []);
  const tables = new Set(heads.map(({ table }) => table));
  return {
    hasTrigger: (table) => namesOf(table).some((name) => tables.has(name)),
    fills: heads.flatMap(({ rest }) => rest.filter((_, at) => rest[at - 1] === "into")),
  };
}

/** Returns the tables that a write may have inserted into before it discarded their counter. */
export function filledAndReset(
  write: readonly string[],
  { hasTrigger, fills }: TriggerReach,
): string[] {
  const [created, filled, found] = [new Set<string>(), new Set<string>(), new Set<string>()];
  for (const statement of write.flatMap(statementsOf)) {
    const { head, write: rows, text } = statement;
    if (head?.type === "table") {
      const { verb, name, newName } = head;
      if (verb === "create" && !head.isConditional) created.add(name);
      if (verb === "drop" && filled.has(name)) found.add(name);
      for (const names of [created, filled])
        if (newName !== null && names.delete(name)) names.add(newName);
    } else if (rows?.table === "sqlite_sequence") {
      for (const table of filled) if (mayLower(statement, table)) found.add(table);
    } else if (rows !== null) {
      const isInsert = namesIn(text).has("into");
      // A rebuild copies rows with the ids that they have.
      if (rows.isCopy && created.has(rows.table)) continue;
      if (isInsert) filled.add(rows.table);
      // A foreign key's action can fire the triggers of any table.
      if (!isInsert || hasTrigger(rows.table)) for (const table of fills) filled.add(table);
    }
  }
  return [...found];
}

/** Recognizes the harmless statements on sqlite_sequence that `balsa migrate` adds to a file. */
function mayLower({ text }: MigrationStatement, table: string): boolean {
  if (/^(?:insert into|update sqlite_sequence set seq = max\(seq,)/i.test(text)) return false;
  const [, only] = /\bwhere name = '([^']*)'\s*;?\s*$/i.exec(text) ?? [];
  return only === undefined || foldCase(only) === table;
}
