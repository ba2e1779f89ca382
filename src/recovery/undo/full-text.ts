/** Keeps the full-text indexes right whose content an undo restores. */

import { isVirtual } from "../../engine/shared/history/write-tracker.ts";
import { foldCase, nameAt, tokenize } from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import { contentOf, type DatabaseState } from "./database-state.ts";
import type { UndoTable } from "./lost-rows.ts";
import type { TableChange } from "./mistake.ts";
import { refusal } from "./refusals.ts";
import { type Trigger, tablesWrittenBy } from "./triggers.ts";

/** What a repair writes to one table. */
export interface TableWrites {
  readonly table: UndoTable;
  readonly hasInserts: boolean;
  /** The updated columns' present names, in lower case. */
  readonly columns: readonly string[];
}

/**
 * Returns the indexes to rebuild in the repair's transaction. An index is left to its triggers only
 * if they have also told it of the mistake, because they then reverse what they did.
 *
 * @throws BalsaError if a trigger would add rows again to a virtual table that cannot be rebuilt
 */
export async function indexesToRebuild(
  now: DatabaseState,
  written: readonly TableWrites[],
  changes: readonly TableChange[],
  triggers: { readonly firing: readonly Trigger[]; readonly suppressed: readonly Trigger[] },
): Promise<string[]> {
  const objects = (await now.query(
    "SELECT name, type, sql FROM sqlite_schema WHERE type IN ('table', 'view')",
    [],
  )) as [name: string, type: string, sql: string][];
  const namesIn = (sql: string) => tokenize(sql).map((token) => nameAt(sql, token) ?? "");
  const views = new Map(
    objects.flatMap(([name, type, sql]) => (type === "view" ? [[foldCase(name), sql]] : [])),
  );
  const indexes: string[] = [];
  for (const [name, , sql] of objects.filter(([, , sql]) => isVirtual({ sql }))) {
    const writesIt = (one: Trigger) => tablesWrittenBy(one.sql).includes(foldCase(name));
    const writers = triggers.firing.filter(writesIt);
    const origin = (await now.table(name))?.origin;
    const sawMistake = changes.some(({ before }) => before.origin === origin);
    const content = contentOf(sql) ?? "";
    if (content === "") {
      const missed = ({ table }: Trigger) =>
        written.some((one) => one.table.after === null && foldCase(one.table.now.name) === table);
      const trigger = sawMistake || origin === null ? undefined : writers.find(missed);
      if (trigger === undefined) continue;
      const why = `${name} still has its rows, and a trigger would add them again`;
      throw refusal(trigger.table, `${why}. Add --without-trigger ${shellWord(trigger.name)}`);
    }
    // The loop also visits the names that it adds.
    const sources = new Set([content]);
    for (const source of sources)
      for (const other of namesIn(views.get(source) ?? "")) sources.add(other);
    const indexed = new Set(namesIn(sql));
    const affected = written.filter(
      ({ table, hasInserts, columns }) =>
        sources.has(foldCase(table.now.name)) &&
        (hasInserts || views.has(content) || columns.some((one) => indexed.has(one))),
    );
    const wasDropped = ({ table: { after, changed } }: TableWrites) =>
      after === null || changed.some((id) => !after.columns.has(id));
    const isMaintained =
      sawMistake &&
      writers.length > 0 &&
      !triggers.suppressed.some(writesIt) &&
      !affected.some(wasDropped);
    if (affected.length > 0 && !isMaintained) indexes.push(name);
  }
  return indexes;
}
