/**
 * Keeps the full-text indexes right whose content an undo restores, or refuses
 * (docs/decisions/undo.md#full-text-indexes).
 */

import { ANY_TABLE } from "../../engine/shared/history/index-writes.ts";
import { isVirtual } from "../../engine/shared/history/lineage.ts";
import { wordsOf } from "../../engine/shared/history/reach.ts";
import { moduleOf } from "../../engine/shared/sqlite/table-reader.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import {
  contentOf,
  type DatabaseState,
  optionOf,
  type StoredRow,
  type TableSchema,
} from "./database-state.ts";
import type { TableChange } from "./mistake.ts";
import type { PlanInputs, UndoPlan } from "./plan.ts";
import { refusal } from "./refusals.ts";
import type { WriteGroup } from "./row-writer.ts";
import { type Trigger, tablesWrittenBy } from "./triggers.ts";

export interface IndexPlan {
  /** The indexes to rebuild in the repair's transaction. */
  readonly rebuilt: string[];
  readonly watched: WatchedIndex[];
}

/** An index to which the triggers of restored rows add entries. */
interface WatchedIndex {
  readonly index: TableSchema;
  /** The name of a table with such rows. */
  readonly table: string;
  /** The shadow table that has a row for each entry. */
  readonly shadow: TableSchema;
  /** The rowids of the entries that the mistake has removed. */
  readonly lost: readonly StoredRow[];
}

export interface UndoTriggers {
  readonly all: readonly Trigger[];
  /** The triggers that each statement of the undo reaches, including those that are turned off. */
  readonly reached: ReadonlyMap<WriteGroup, readonly Trigger[]>;
}

/** What is known about one full-text index. */
interface IndexFacts {
  readonly index: TableSchema;
  /** What the mistake has done to it. */
  readonly change: TableChange | undefined;
  /** The triggers that write it. */
  readonly keepers: readonly Trigger[];
  /** Whether a statement of the undo fires such triggers, and none of them is turned off. */
  isMaintained(group: WriteGroup): boolean;
  /** Whether the app's own writes to it may depend on a statement's table. */
  isFedByApp(group: WriteGroup, time: "mistaken" | "later"): boolean;
  /** Adds the words of the views that these words name. */
  expand(words: readonly string[]): Set<string>;
}

function indexRefusal(table: string, { name }: TableSchema, why: string): OperatorError {
  const advice = `If it does not cover these rows, or you will index them yourself, add --ignore-index ${shellWord(name)}`;
  return refusal(table, `the full-text index ${name} ${why}. ${advice}`);
}

/** @throws BalsaError unless each index is unrelated, maintained by triggers, or can be rebuilt */
export async function planIndexes(
  now: DatabaseState,
  inputs: PlanInputs,
  plan: UndoPlan,
  triggers: UndoTriggers,
): Promise<IndexPlan> {
  const objects = (await now.query(
    "SELECT name, type, sql FROM sqlite_schema WHERE type IN ('table', 'view')",
    [],
  )) as [name: string, type: string, sql: string][];
  const views = new Map(
    objects.flatMap(([name, type, sql]) => (type === "view" ? [[foldCase(name), sql]] : [])),
  );
  const names = objects.flatMap(([name, , sql]) =>
    isVirtual({ sql }) && /^fts[345]$/i.test(moduleOf(sql) ?? "") ? foldCase(name) : [],
  );
  const unknown = inputs.ignoredIndexes.find((one) => !names.includes(one));
  if (unknown !== undefined)
    throw new OperatorError(
      "INVALID_ARGUMENT",
      `there is no full-text index ${unknown}: check the name`,
    );
  const groups = [...triggers.reached.keys()].filter(({ table }) => !isVirtual(table.now));
  const result: IndexPlan = { rebuilt: [], watched: [] };
  for (const name of names.filter((one) => !inputs.ignoredIndexes.includes(one))) {
    const index = (await now.table(name)) as TableSchema;
    const facts = factsOf(index, inputs, triggers, views);
    const content = contentOf(index.sql);
    const stale = content
      ? staleContent(facts, inputs, groups, views.has(content))
      : staleSource(facts, inputs, plan, groups);
    if (stale === undefined) {
      const source = groups.find((one) => one.verb === "INSERT" && facts.isMaintained(one));
      const shadow = (await now.table(`${name}_docsize`)) ?? (await now.table(`${name}_content`));
      if (source === undefined || shadow === null || index.origin === null) continue;
      const lost = await inputs.mistake.lostRowids(index.origin + shadow.name.slice(name.length));
      result.watched.push({ index, table: source.table.now.name, shadow, lost });
      continue;
    }
    const why = content
      ? await obstacleToRebuild(now, inputs, name, facts.keepers)
      : adviceFor(facts, stale);
    if (why === null) result.rebuilt.push(index.name);
    else {
      const problem = content ? `may not match it, and a rebuild would ${why}` : why;
      throw indexRefusal(stale.table.now.name, index, problem);
    }
  }
  return result;
}

function factsOf(
  index: TableSchema,
  { changes, history, withoutTriggers }: PlanInputs,
  { all, reached }: UndoTriggers,
  views: ReadonlyMap<string, string>,
): IndexFacts {
  const keepers = all.filter(({ sql }) => tablesWrittenBy(sql).includes(foldCase(index.name)));
  const { byIndex, drained } = history.source.state.indexWrites;
  const isKept = (origin: string) =>
    history.lineage?.some(
      (one) => one.origin === origin && keepers.some(({ table }) => table === one.name),
    );
  return {
    index,
    change: changes.find(({ before }) => before.origin === index.origin),
    keepers,
    isMaintained(group) {
      const own = keepers.filter((one) => reached.get(group)?.includes(one));
      return own.length > 0 && !own.some(({ name }) => withoutTriggers.includes(foldCase(name)));
    },
    isFedByApp({ table }, time) {
      if (!history.isComplete && keepers.length === 0) return true;
      // A queue may have had the text of any table.
      return [...(byIndex.get(foldCase(index.name))?.[time] ?? [])].some(
        (one) =>
          one === ANY_TABLE || one === table.before.origin || (drained.has(one) && !isKept(one)),
      );
    },
    expand(words) {
      const expanded = new Set(words);
      // The loop also visits the names that it adds.
      for (const word of expanded)
        for (const other of wordsOf(views.get(word) ?? "")) expanded.add(other);
      return expanded;
    },
  };
}

/** Whether a statement adds rows, or writes a column that some words name. */
function writesAny({ verb, table, columns }: WriteGroup, words: ReadonlySet<string>): boolean {
  // A generated column may depend on any other.
  return (
    verb === "INSERT" ||
    [...table.now.columns].some(
      ([id, one]) => (one.isGenerated || columns.includes(id)) && words.has(foldCase(one.name)),
    )
  );
}

/**
 * Returns a statement after which an index with external content must be rebuilt. It is left to its
 * triggers only if they have also told it of the mistake, because they then reverse what they did.
 */
function staleContent(
  { index, change, isMaintained, isFedByApp, expand }: IndexFacts,
  { history }: PlanInputs,
  groups: readonly WriteGroup[],
  isView: boolean,
): WriteGroup | undefined {
  const [sources, indexed] = [expand([contentOf(index.sql) ?? ""]), new Set(wordsOf(index.sql))];
  const wasDropped = ({ table: { before, after, changed } }: WriteGroup) =>
    after === null || history.wasReplaced(before) || changed.some((id) => !after.columns.has(id));
  return groups.find((one) => {
    if (!sources.has(foldCase(one.table.now.name))) return false;
    // The app may select the rows to index by any column.
    const isSelected = isFedByApp(one, "mistaken") || isFedByApp(one, "later");
    if (!isView && !writesAny(one, indexed) && !isSelected) return false;
    return change === undefined || !isMaintained(one) || wasDropped(one);
  });
}

/**
 * Returns a statement that may leave an index without external content wrong. Nothing shows which
 * rows such an index copies, so it needs triggers, unless no write to it can have depended on them.
 */
function staleSource(
  { change, keepers, isMaintained, isFedByApp, expand }: IndexFacts,
  { lost }: PlanInputs,
  { conflicts }: UndoPlan,
  groups: readonly WriteGroup[],
): WriteGroup | undefined {
  const isRestored =
    change?.inserted === 0 &&
    conflicts.length === 0 &&
    lost.tables.some(({ before }) => before === change.before);
  const hasMistake = change !== undefined && !isRestored;
  const maintained = groups.filter(isMaintained).map(({ table }) => foldCase(table.now.name));
  return groups.find((group) => {
    if (isMaintained(group)) return false;
    if (isFedByApp(group, "later") || (!isRestored && isFedByApp(group, "mistaken"))) return true;
    if (keepers.length === 0) return hasMistake;
    const name = foldCase(group.table.now.name);
    return keepers.some(({ table, sql }) => {
      const words = expand(wordsOf(sql));
      if (!words.has(name) || !writesAny(group, words)) return false;
      if (table === name) return hasMistake;
      // The trigger of another table joins this one.
      return group.verb === "UPDATE" || (hasMistake && !maintained.includes(table));
    });
  });
}

function adviceFor({ index, change, isFedByApp }: IndexFacts, group: WriteGroup): string {
  const why = "has no content to rebuild it from, and no trigger would update it";
  if (isFedByApp(group, "later")) return `${why}, although the app has written it since`;
  if (change === undefined || change.obstacle !== null || change.inserted > 0) return why;
  return `${why}. Name ${shellWord(index.name)} too, with --trust-ids if its entries were updated, and skip no row`;
}

/**
 * Call this before the undo writes, and its result afterwards. That throws if triggers have added
 * other entries than the mistake has removed, as for a row that the app had taken out of the index.
 */
export async function watchEntries(
  now: DatabaseState,
  { conflicts }: UndoPlan,
  watched: readonly WatchedIndex[],
): Promise<() => Promise<void>> {
  const checks: (() => Promise<void>)[] = [];
  for (const { index, table, shadow, lost } of watched) {
    const count = async () =>
      Number((await now.query(`SELECT count(*) FROM ${quoteName(shadow.name)}`, []))[0]?.[0]);
    const earlier = await count();
    checks.push(async () => {
      const added = (await count()) - earlier;
      // If all lost entries are back, they may have got other rowids.
      if (added <= 0 || (added === lost.length && conflicts.length === 0)) return;
      const found = await now.find(shadow, lost, []);
      if (added > found.filter((one) => one !== null).length)
        throw indexRefusal(table, index, "would get entries from a trigger that it did not have");
    });
  }
  return async () => {
    for (const check of checks) await check();
  };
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
