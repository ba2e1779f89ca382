/** Hands the AUTOINCREMENT counter of a table on to the next table with its name. */

import { quoteText, tokensOf, wordOf } from "../../model/tokenizer.ts";
import type { AddedStatement, NameHistory } from "./rebuilds.ts";
import type { MigrationStatement } from "./statements.ts";

/** Marks the row of `sqlite_sequence` that holds a counter until a later file uses the name. */
const PARKED = "db_migration:";

/** @param counters the names in `sqlite_sequence`, or null if that table does not exist */
export function counterStatements(
  statements: readonly MigrationStatement[],
  histories: ReadonlyMap<string, NameHistory>,
  counters: readonly string[] | null,
): AddedStatement[] {
  const firstAt = counters === null ? (statements.find(hasCounter)?.at ?? Infinity) : -1;
  const ownWrites = statements.filter(({ write }) => write?.table === "sqlite_sequence");
  return [...histories].flatMap(([name, { departures, successor }]) => {
    const [own, parked] = [quoteText(name), quoteText(PARKED + name)];
    const saves = departures.filter(
      ({ at, table }) => at > firstAt && (successor !== null || !table.isNew),
    );
    if (saves.length === 0 && !(successor !== null && counters?.includes(PARKED + name))) return [];
    const forget = {
      at: "end",
      sql: `DELETE FROM sqlite_sequence WHERE name = ${parked}`,
    } as const;
    const isSetByFile = ownWrites.some(
      ({ text }) => text.toLowerCase().includes(own) || !/\b(?:where|values)\b/i.test(text),
    );
    if (isSetByFile) return [forget];

    const saved = (at: number) => `db_migration_counter_${at}`;
    const present = `SELECT seq FROM sqlite_sequence WHERE lower(name) IN (${own}, ${parked})`;
    const highest = (until: number) => {
      const earlier = saves.filter(({ at }) => at < until);
      const all = [present, ...earlier.map(({ at }) => `SELECT seq FROM ${saved(at)}`)];
      return `(SELECT coalesce(max(seq), 0) FROM (${all.join(" UNION ALL ")}))`;
    };
    const raise = (table: string, until: number) =>
      `UPDATE sqlite_sequence SET seq = max(seq, ${highest(until)}) WHERE lower(name) = ${quoteText(table)}`;
    const target =
      successor === null
        ? `SELECT ${parked} AS name`
        : `SELECT name FROM sqlite_schema
           WHERE type = 'table' AND lower(name) = ${quoteText(successor.name)} AND sql LIKE '%autoincrement%'`;
    const closing = [
      `INSERT INTO sqlite_sequence (name, seq) SELECT name, 0 FROM (${target})
       WHERE ${highest(Infinity)} > 0 AND name NOT IN (SELECT name FROM sqlite_sequence)`,
      raise(successor?.name ?? PARKED + name, Infinity),
      ...saves.map(({ at }) => `DROP TABLE ${saved(at)}`),
    ];
    return [
      // Rows that the file adds after copying ids get new ones. Otherwise they get SQLite's.
      ...(successor?.copies ?? [])
        .filter(({ at }) => at > firstAt)
        .map(({ at, name: table, columns }) => ({
          at: at + 1,
          sql: `${raise(table, at)} AND ${hasKey(table, columns)}`,
        })),
      ...saves.map(({ at }) => ({ at, sql: `CREATE TEMP TABLE ${saved(at)} AS ${present}` })),
      ...closing.map((sql) => ({ at: "end" as const, sql })),
      ...(successor === null ? [] : [forget]),
    ];
  });
}

/** An SQL condition: an INSERT into these columns supplies the ids. */
function hasKey(table: string, columns: readonly string[] | null): string {
  if (columns === null || columns.some((name) => /^(?:rowid|_rowid_|oid)$/.test(name))) return "1";
  return `EXISTS (SELECT 1 FROM pragma_table_info(${quoteText(table)}) AS c
    WHERE c.pk AND lower(c.name) IN (${columns.map(quoteText)}))`;
}

function hasCounter({ head, text }: MigrationStatement): boolean {
  if (head?.verb !== "create") return false;
  return [...tokensOf(text)].some((token) => wordOf(text, token) === "autoincrement");
}
