/**
 * Checks a full-text index that stores its own text, and that no trigger updates. Only its values
 * show which rows it copies.
 */

import { ROWID } from "../../engine/shared/history/lineage.ts";
import { isVirtual } from "../../engine/shared/history/write-tracker.ts";
import { quoteName } from "../../model/tokenizer.ts";
import { shellWord } from "../../std/shell-command.ts";
import {
  CHUNK,
  columnSql,
  type DatabaseState,
  fingerprintOf,
  isSame,
  type StoredRow,
  storedColumns,
  type TableSchema,
} from "./database-state.ts";
import { type PastRow, pagesOf } from "./lost-rows.ts";
import type { PlanInputs } from "./plan.ts";
import { refusal } from "./refusals.ts";
import type { WriteGroup } from "./row-writer.ts";

/** How much of a text identifies it, together with its length. */
const PREFIX_LENGTH = 48;

/** The results of `entriesAtStake` by index, so that the search does not run under the lock. */
const known = new WeakMap<PlanInputs, Map<string, StoredRow[]>>();

/** @throws BalsaError unless the entries at stake will be as they were before the mistake */
export async function requireIndexedText(
  now: DatabaseState,
  inputs: PlanInputs,
  origin: string,
  groups: readonly WriteGroup[],
): Promise<void> {
  const before = await inputs.mistake.before.table(origin);
  const index = before && (await now.successorOf(before));
  const sources = groups.filter(({ table }) => !isVirtual(table.before));
  if (before === null || index === null || sources[0] === undefined) return;
  const ofInputs = known.get(inputs) ?? new Map<string, StoredRow[]>();
  const rows = () => sources.flatMap((group) => group.rows);
  const keys = ofInputs.get(origin) ?? (await entriesAtStake(inputs, before, rows()));
  known.set(inputs, ofInputs.set(origin, keys));
  const own = groups.flatMap((group) => (group.table.before === before ? group.rows : []));
  const restored = new Set(own.map(({ key }) => fingerprintOf(key)));
  const others = keys.filter((key) => !restored.has(fingerprintOf(key)));
  const columns = storedColumns(before).filter((id) => index.columns.has(id));
  for (let start = 0; start < others.length; start += CHUNK.rows) {
    const page = others.slice(start, start + CHUNK.rows);
    const earlier = await inputs.mistake.before.find(before, page, columns);
    const present = await now.find(index, page, columns);
    if (earlier.every((row, at) => row?.every((one, id) => isSame(one, present[at]?.[id]))))
      continue;
    const advice = inputs.changes.some((one) => one.before === before)
      ? `Name ${shellWord(index.name)} too, with --trust-ids if its entries were updated`
      : "First undo the write that has changed it";
    throw refusal(
      sources[0].table.now.name,
      `the full-text index ${index.name} no longer has its earlier text, and no trigger would update it. ` +
        `${advice}. To index the restored rows yourself instead, add --trust-ids`,
    );
  }
}

/** Returns the keys of the entries that the mistake has changed, or that had a lost text. */
async function entriesAtStake(
  { mistake, changes }: PlanInputs,
  index: TableSchema,
  rows: readonly PastRow[],
): Promise<StoredRow[]> {
  const change = changes.find(({ before }) => before === index);
  if (change !== undefined && change.deleted + change.changed > 0)
    return [...(await mistake.keys(change, "deleted")), ...(await mistake.keys(change, "changed"))];
  const marksOf = (row: StoredRow) =>
    row.flatMap((one) =>
      typeof one === "string" && one !== ""
        ? JSON.stringify([one.length, one.slice(0, PREFIX_LENGTH)])
        : [],
    );
  const lost = new Set<string>();
  for await (const { values } of pagesOf(rows))
    for (const mark of values.flatMap(marksOf)) lost.add(mark);
  const columns = [ROWID, ...storedColumns(index)].map((id) => columnSql(index, id));
  const keys: StoredRow[] = [];
  for await (const page of mistake.before.pages(quoteName(index.name), columns))
    for (const row of page)
      if (marksOf(row).some((one) => lost.has(one))) keys.push(row.slice(0, 1));
  return keys;
}
