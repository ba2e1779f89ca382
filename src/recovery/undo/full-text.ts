/** Keeps the full-text indexes right whose content an undo restores. */

import { wordsOf } from "../../engine/shared/history/reach.ts";
import { isVirtual } from "../../engine/shared/history/write-tracker.ts";
import { moduleOf } from "../../engine/shared/sqlite/table-reader.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import { contentOf, type DatabaseState, optionOf } from "./database-state.ts";
import { requireIndexedText } from "./indexed-text.ts";
import type { PlanInputs } from "./plan.ts";
import { refusal } from "./refusals.ts";
import type { WriteGroup } from "./row-writer.ts";
import { type Trigger, tablesWrittenBy } from "./triggers.ts";

const BY_HAND = "Add --trust-ids, and then index the restored rows yourself";

/**
 * Returns the indexes to rebuild in the repair's transaction. An index is left to its triggers only
 * if they have also told it of the mistake, because they then reverse what they did.
 *
 * @throws BalsaError if an index that cannot be rebuilt from its content might be left wrong
 */
export async function indexesToRebuild(
  now: DatabaseState,
  inputs: PlanInputs,
  written: readonly WriteGroup[],
  triggers: Readonly<Record<"all" | "firing" | "suppressed", readonly Trigger[]>>,
): Promise<string[]> {
  const { changes, history, trustsIds } = inputs;
  const objects = (await now.query(
    "SELECT name, type, sql FROM sqlite_schema WHERE type IN ('table', 'view')",
    [],
  )) as [name: string, type: string, sql: string][];
  const views = new Map(
    objects.flatMap(([name, type, sql]) => (type === "view" ? [[foldCase(name), sql]] : [])),
  );
  const indexes: string[] = [];
  for (const [name, , sql] of objects.filter(([, , sql]) => isVirtual({ sql }))) {
    const writesIt = (one: Trigger) => tablesWrittenBy(one.sql).includes(foldCase(name));
    const origin = (await now.table(name))?.origin;
    const sawMistake = changes.some(({ before }) => before.origin === origin);
    const content = contentOf(sql);
    if (content === null) {
      const isFullText = /^fts[345]$/i.test(moduleOf(sql) ?? "");
      if (isFullText && origin != null && !trustsIds && !triggers.firing.some(writesIt))
        await requireIndexedText(now, inputs, origin, written);
      continue;
    }
    const indexed = new Set(wordsOf(sql));
    // A generated column may depend on any other.
    const writesIndexed = ({ table, columns }: WriteGroup) =>
      columns.some((id) => indexed.has(foldCase(table.now.columns.get(id)?.name ?? id))) ||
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
      throw refusal(source.table.now.name, `${why}. ${BY_HAND}`);
    }
    // The loop also visits the names that it adds.
    const sources = new Set([content]);
    for (const source of sources)
      for (const other of wordsOf(views.get(source) ?? "")) sources.add(other);
    const affected = written.filter(
      (one) =>
        sources.has(foldCase(one.table.now.name)) &&
        (one.verb === "INSERT" || views.has(content) || writesIndexed(one)),
    );
    const wasDropped = ({ table: { before, after, changed } }: WriteGroup) =>
      after === null || history.wasReplaced(before) || changed.some((id) => !after.columns.has(id));
    const isMaintained =
      sawMistake &&
      triggers.firing.some(writesIt) &&
      !triggers.suppressed.some(writesIt) &&
      !affected.some(wasDropped);
    if (affected[0] === undefined || isMaintained) continue;
    const why = await obstacleToRebuild(now, inputs, name, triggers.all.filter(writesIt));
    if (why === null) indexes.push(name);
    else if (!trustsIds)
      throw refusal(
        affected[0].table.now.name,
        `the full-text index ${name} may not match it, and a rebuild would ${why}. ${BY_HAND}`,
      );
  }
  return indexes;
}

/** Returns null if an index is meant to have all rows of its content, with their text as it is. */
async function obstacleToRebuild(
  now: DatabaseState,
  { mistake }: PlanInputs,
  name: string,
  keepers: readonly Trigger[],
): Promise<string | null> {
  const selective = keepers.find((one) => !isVerbatim(one, foldCase(name)));
  if (selective !== undefined)
    return `ignore how the trigger ${selective.name} selects or computes its text`;
  const { origin = null, sql = "" } = (await now.table(name)) ?? {};
  const before = origin === null ? null : await mistake.before.table(origin);
  if (before === null ? keepers.length === 0 : !mistake.hadMatchingIndex(before))
    return "assume that it had the text of all rows before the mistake";
  // This shadow table lists the indexed rows, unless an option has turned it off.
  const sizes = await now.table(`${name}_docsize`);
  const unindexed = `SELECT 1 FROM ${quoteName(contentOf(sql) ?? "")}
    WHERE ${quoteName(optionOf(sql, "content_rowid") ?? "rowid")}
    NOT IN (SELECT rowid FROM ${quoteName(`${name}_docsize`)}) LIMIT 1`;
  const isComplete =
    sizes === null ? keepers.length > 0 : (await now.query(unindexed, [])).length === 0;
  return isComplete ? null : "add any rows that have been left out of it";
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
