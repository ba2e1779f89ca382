/**
 * Finds a key that most rows of a table share, which a bounded ANALYZE misses: it reads only the
 * lowest keys, and averages over keys instead of rows. SQLite would then prefer the index of a
 * column such as deleted_at, which is NULL in most rows, to a selective one.
 */

import type { Database } from "better-sqlite3";
import { quoteName } from "../../../model/tokenizer.ts";

/** The positions of the sampled rows between the first and the last rowid. */
const POSITIONS = [0.07, 0.21, 0.36, 0.5, 0.64, 0.79, 0.93];
const FIRST_COLUMN = `
  SELECT name, coll,
    name LIKE '%id' OR name IN (SELECT "from" FROM temp.pragma_foreign_key_list(:table, 'main'))
  FROM temp.pragma_index_xinfo(:index, 'main') WHERE seqno = 0 AND cid >= 0`;

/**
 * Returns how many rows share the first key of a typical row, up to `max`, or 0 for an index on an
 * expression. The table must have rowids, and the index must not be partial.
 */
export function rowsOfTypicalKey(database: Database, table: string, index: string, max: number) {
  const first = database.prepare<object, [string, string, bigint]>(FIRST_COLUMN).raw();
  const [name, collation = "", isReference] = first.get({ table, index }) ?? [];
  if (name === undefined) return 0;
  const [from, column] = [`FROM main.${quoteName(table)}`, quoteName(name)];
  const [lowest, highest] = ["min", "max"].map((end) => `(SELECT ${end}(_rowid_) ${from})`);
  const rowid = `${lowest} + ? * (1.0 * ${highest} - ${lowest})`;
  const key = `(SELECT ${column} ${from} WHERE _rowid_ >= ${rowid} LIMIT 1)`;
  // Joins and lookups by a reference never ask for its NULLs.
  const matches = `${column} ${isReference === 1n ? "=" : "IS"} ${key} COLLATE ${quoteName(collation)}`;
  const rows = `SELECT 1 ${from} INDEXED BY ${quoteName(index)} WHERE ${matches} LIMIT ${max}`;
  const count = database.prepare(`SELECT count(*) FROM (${rows})`).pluck();
  const counts = POSITIONS.map((position) => Number(count.get(position)));
  return counts.sort((one, other) => one - other)[POSITIONS.length >> 1] as number;
}
