/** Keeps the full-text indexes right whose content an undo restores. */

import { wordsOf } from "../../engine/shared/history/reach.ts";
import { isVirtual } from "../../engine/shared/history/write-tracker.ts";
import { foldCase, nameAt, tokenize } from "../../model/tokenizer.ts";
import { contentOf, type DatabaseState } from "./database-state.ts";
import type { UndoTable } from "./lost-rows.ts";
import type { TableChange } from "./mistake.ts";
import { refusal } from "./refusals.ts";
import { type Trigger, tablesWrittenBy } from "./triggers.ts";

/** What a repair writes to one table. */
export interface TableWrites {
  readonly table: UndoTable;
  readonly hasInserts: boolean;
  /** Whether the mistake has dropped the table, and put another in its place. */
  readonly wasReplaced: boolean;
  /** The updated columns' present names, in lower case. */
  readonly columns: readonly string[];
}

/**
 * Returns the indexes to rebuild in the repair's transaction. An index is left to its triggers only
 * if they have also told it of the mistake, because they then reverse what they did.
 *
 * @throws BalsaError if an index that cannot be rebuilt from its content might be left wrong
 */
export async function indexesToRebuild(
  now: DatabaseState,
  written: readonly TableWrites[],
  changes: readonly TableChange[],
  triggers: Readonly<Record<"all" | "firing" | "suppressed", readonly Trigger[]>>,
  trustsIds: boolean,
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
    const origin = (await now.table(name))?.origin;
    const sawMistake = changes.some(({ before }) => before.origin === origin);
    const content = contentOf(sql);
    if (content === null) continue;
    const indexed = new Set(namesIn(sql));
    // A generated column may depend on any other.
    const writesIndexed = ({ table, columns }: TableWrites) =>
      columns.some((one) => indexed.has(one)) ||
      [...table.now.columns.values()].some(
        (one) => one.isGenerated && indexed.has(foldCase(one.name)),
      );
    if (content === "") {
      // Only its triggers, the mistake or the names of its columns suggest what it indexes.
      const keepers = triggers.all.filter(writesIt).map(({ table }) => table);
      const source = written.find((one) =>
        keepers.length === 0
          ? sawMistake || writesIndexed(one)
          : sawMistake &&
            keepers.includes(foldCase(one.table.now.name)) &&
            !triggers.firing.some(writesIt),
      );
      if (source === undefined || trustsIds) continue;
      const why = `the full-text index ${name} has no content to rebuild it from, and no trigger would update it`;
      throw refusal(
        source.table.now.name,
        `${why}. Add --trust-ids, and then index the restored rows yourself`,
      );
    }
    // The loop also visits the names that it adds.
    const sources = new Set([content]);
    for (const source of sources)
      for (const other of namesIn(views.get(source) ?? "")) sources.add(other);
    const affected = written.filter(
      (one) =>
        sources.has(foldCase(one.table.now.name)) &&
        (one.hasInserts || views.has(content) || writesIndexed(one)),
    );
    const wasDropped = ({ table: { after, changed }, wasReplaced }: TableWrites) =>
      after === null || wasReplaced || changed.some((id) => !after.columns.has(id));
    const isMaintained =
      sawMistake &&
      triggers.firing.some(writesIt) &&
      !triggers.suppressed.some(writesIt) &&
      !affected.some(wasDropped);
    if (affected[0] === undefined || isMaintained) continue;
    const selective = triggers.all.find((one) => writesIt(one) && !isVerbatim(one, foldCase(name)));
    if (selective === undefined) indexes.push(name);
    else if (!trustsIds)
      throw refusal(
        affected[0].table.now.name,
        `the full-text index ${name} may not match it, and a rebuild would ignore how the trigger ` +
          `${selective.name} selects or computes its text. Add --trust-ids, and then index the restored rows yourself`,
      );
  }
  return indexes;
}

/** In words that are joined by spaces: a test for a changed column, and an insert. */
const IS_CHANGED = /^(?:old|new) \. (\S+) (?:is not|<>|!=|< >|! =) (?:old|new) \. \1$/;
const INSERT = / into (\S+) (?:\( ([^()]*) \) )?(.*?) ;/g;

/** Whether a trigger treats all rows alike, and indexes each column under its own name. */
function isVerbatim({ sql }: Trigger, index: string): boolean {
  const text = wordsOf(sql).join(" ");
  const conditions = / when (.*?) begin /.exec(text)?.[1]?.split(" or ") ?? [];
  if (!conditions.every((one) => IS_CHANGED.test(one))) return false;
  return [...text.matchAll(INSERT)].every(([, table, list = "", source = ""]) => {
    const values = /^values \( (.*) \)$/.exec(source)?.[1]?.split(" , ") ?? [];
    const isOwn = (column: string, at: number) =>
      [index, "rowid", "docid"].includes(column) ||
      values[at]?.replace(/^(old|new) \. /, "") === column;
    return table !== index || (values.length > 0 && list.split(" , ").every(isOwn));
  });
}
