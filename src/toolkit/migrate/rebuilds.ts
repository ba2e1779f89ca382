/**
 * Finds where a migration gives the name of a table or view to another one, as all tools do to
 * alter a column (docs/decisions/clients.md#migrations).
 */

import type { MigrationStatement, Write } from "./statements.ts";

/** A table or view, followed through the renames of one migration. */
export interface FollowedTable {
  /** Its name at the end of the migration, or when it was dropped. */
  name: string;
  isDropped: boolean;
  /** Whether the migration has certainly created it. */
  readonly isNew: boolean;
  /** The INSERT … SELECT statements that fill it, each with the name that it has by then. */
  readonly copies: {
    readonly at: number;
    readonly name: string;
    readonly columns: Write["columns"];
  }[];
}

/** The statement at index `at` drops or renames `table`. */
export interface Departure {
  readonly at: number;
  readonly table: FollowedTable;
}

/** What happens to one name. */
export interface NameHistory {
  readonly departures: Departure[];
  /** The table that gets the name last, if it is still there at the end. */
  successor: FollowedTable | null;
}

export function nameHistories(statements: readonly MigrationStatement[]): Map<string, NameHistory> {
  const histories = new Map<string, NameHistory>();
  const tables = new Map<string, FollowedTable>();
  const historyOf = (name: string) => {
    if (!histories.has(name)) histories.set(name, { departures: [], successor: null });
    return histories.get(name) as NameHistory;
  };
  const tableOf = (name: string, isNew = false) => {
    if (!tables.has(name)) tables.set(name, { name, isDropped: false, isNew, copies: [] });
    return tables.get(name) as FollowedTable;
  };
  for (const { at, head, write } of statements) {
    if (write?.isCopy)
      tableOf(write.table).copies.push({ at, name: write.table, columns: write.columns });
    if (head?.type !== "table" && head?.type !== "view") continue;
    const { name, verb, newName } = head;
    if (verb === "create") historyOf(name).successor = tableOf(name, !head.isConditional);
    if (verb !== "drop" && newName === null) continue;
    const [table, history] = [tableOf(name), historyOf(name)];
    tables.delete(name);
    // The temporary name of a new version may be used again for another table.
    if (table.isNew && histories.get(newName ?? "")?.departures.length) history.successor = null;
    else history.departures.push({ at, table });
    if (newName === null) table.isDropped = true;
    else {
      table.name = newName;
      tables.set(newName, table);
      historyOf(newName).successor = table;
    }
  }
  for (const history of histories.values()) {
    const { successor, departures } = history;
    // A table that is merely created or renamed does not succeed itself.
    const isOnlyOne = departures.length > 0 && departures.every(({ table }) => table === successor);
    if (successor?.isDropped || isOnlyOne) history.successor = null;
  }
  return histories;
}

/** Statements to add to a migration, each before its statement at index `at`, or at its end. */
export interface AddedStatement {
  readonly at: number | "end";
  readonly sql: string;
}
