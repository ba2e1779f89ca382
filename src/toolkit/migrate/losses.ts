/**
 * Makes a migration fail if a table that it replaces loses a trigger, a unique index or a reference
 * to it. SQLite compares the schemas, inside the migration's transaction.
 */

import { quoteName, quoteText } from "../../model/tokenizer.ts";
import type { AddedStatement, FollowedTable, NameHistory } from "./rebuilds.ts";
import { keyOf, type MigrationStatement, namesIn } from "./statements.ts";

/** The schema changes of a folder. Those of the migration itself come with its other statements. */
export interface Surroundings {
  readonly earlier: readonly MigrationStatement[];
  readonly own: readonly MigrationStatement[];
  readonly later: readonly MigrationStatement[];
  /** An SQL condition on `old.name` and `old.sql`: the file's tool has removed that index. */
  readonly isRemovedByTool: string;
  /** Whether the folder's tool lists all indexes when it creates a table. */
  readonly hasTool: boolean;
}

/** SQLite cannot raise an error outside a trigger, but it quotes an invalid JSON path in one. */
const REPORT = /^bad JSON path: 'lost ([\dA-F]+)'$/;

export function lossChecks(
  histories: ReadonlyMap<string, NameHistory>,
  folder: Surroundings,
): AddedStatement[] {
  const left = leftBehind(folder);
  return [...histories].flatMap(([name, { departures, successor }]): AddedStatement[] => {
    if (successor === null) return [];
    const check = (old: string, from: number, table: FollowedTable | null) =>
      ({ at: "end", sql: checkStatement(old, name, successor, table, from, folder) }) as const;
    const rows = left
      .filter(({ freedNames }) => freedNames.has(name))
      .map(({ type, name: own, sql }) => `(${[type, own, name, sql].map(quoteText).join()})`);
    const fromFiles = `(SELECT column1 AS type, column2 AS name, column3 AS tbl_name, column4 AS sql
      FROM (VALUES ${rows.join()}))`;
    return [
      ...(rows.length > 0 ? [check(fromFiles, 0, null)] : []),
      ...departures.flatMap(({ at, table }): AddedStatement[] => {
        const saved = `db_migration_schema_${at}`;
        const isRename = folder.own[at]?.head?.verb === "alter" && table !== successor;
        const select = `SELECT type, name, tbl_name, sql FROM sqlite_schema
          WHERE ${isRename ? "sql NOT NULL" : `lower(tbl_name) = ${quoteText(name)}`}`;
        return [
          { at, sql: `CREATE TEMP TABLE ${saved} AS ${select}` },
          check(saved, at, isRename ? table : null),
          { at: "end", sql: `DROP TABLE ${saved}` },
        ];
      }),
    ];
  });
}

/**
 * @param old the schema before the statement at index `from`
 * @param renamed the old table, if that statement renames it
 */
function checkStatement(
  old: string,
  name: string,
  successor: FollowedTable,
  renamed: FollowedTable | null,
  from: number,
  { own, later, isRemovedByTool }: Surroundings,
): string {
  const headsOf = (statements: readonly MigrationStatement[], isConditional: boolean) =>
    statements.flatMap(({ head }) =>
      head === null ||
      head.verb === "alter" ||
      (head.verb === "create" && head.isConditional) !== isConditional
        ? []
        : quoteText(keyOf(head)),
    );
  const [table, key] = [quoteText(successor.name), "old.type || ' ' || lower(old.name)"];
  const oldName = quoteText(quoteName(renamed?.name ?? ""));
  const isOwn = `lower(old.tbl_name) = ${quoteText(name)}`;
  // CREATE … IF NOT EXISTS does nothing while the old table has an object of that name.
  const isKept = `iif(new.name IS NULL, ${key} IN (${headsOf(later, true)}), lower(new.tbl_name) = ${table})`;
  const hasEqual = `EXISTS (SELECT 1 FROM pragma_index_list(${table}) AS list JOIN sqlite_schema AS other USING (name)
    WHERE list."unique" AND ${columnsIn("old.sql")} = ${columnsIn(
      "coalesce(other.sql, (SELECT '(' || group_concat(name) || ')' FROM pragma_index_info(list.name)))",
    )})`;
  const isLost = `NOT ${isKept} AND (old.type = 'trigger'
    OR old.sql LIKE 'CREATE UNIQUE %' AND NOT (${isRemovedByTool}) AND NOT ${hasEqual})`;
  const isMoved = `instr(lower(new.sql), ${oldName}) AND NOT instr(lower(old.sql), ${oldName})`;
  const loss = `json_array(old.type, old.name, old.sql, ${isOwn}, ${table}, ${oldName})`;
  return `SELECT json_extract('{}', iif(count(*), 'lost ' || hex(json_group_array(${loss})), '$'))
    FROM ${old} AS old LEFT JOIN sqlite_schema AS new ON new.type = old.type AND lower(new.name) = lower(old.name)
    WHERE ${key} NOT IN (${headsOf([...own.slice(from + 1), ...later], false)})
      AND iif(${isOwn}, ${isLost}, ${isMoved})`;
}

/** Builds an SQL expression for the end of a CREATE INDEX statement, without quotes and spaces. */
function columnsIn(sql: string): string {
  return [...'"`[] \t\r\n'].reduce(
    (text, character) => `replace(${text}, char(${character.charCodeAt(0)}), '')`,
    `lower(substr(${sql}, instr(${sql}, '(')))`,
  );
}

interface Attached {
  readonly type: string;
  readonly name: string;
  readonly sql: string;
  /** Null once the table is dropped. */
  table: string | null;
  /** The names that the table has given up, each until another table gets it. */
  readonly freedNames: Set<string>;
}

/** Returns the objects of the tables whose names earlier files have freed, as those define them. */
function leftBehind({ earlier, own, hasTool }: Surroundings): Attached[] {
  const objects = new Map<string, Attached>();
  for (const { head, text: sql } of earlier) {
    if (head === null) continue;
    const { verb, type, name, table, newName } = head;
    if (type === "trigger" || type === "index") {
      if (verb === "drop") objects.delete(keyOf(head));
      else if (type === "trigger" || (head.isUnique && !hasTool))
        objects.set(keyOf(head), { type, name, sql, table, freedNames: new Set() });
      continue;
    }
    for (const each of objects.values()) {
      each.freedNames.delete((verb === "create" ? name : newName) ?? "");
      if (each.table !== name || (verb !== "drop" && newName === null)) continue;
      each.freedNames.add(name);
      each.table = newName;
    }
  }
  // A table that lives on under another name is an old version only if it is copied or dropped.
  const isOldVersion = (table: string) =>
    own.some(
      ({ head, write, text }) =>
        (write?.isCopy || head?.verb === "drop") && namesIn(text).has(table),
    );
  return [...objects.values()].filter(
    ({ table, freedNames }) => freedNames.size > 0 && (table === null || isOldVersion(table)),
  );
}

/** Explains the error of a failed check, or returns null for any other error. */
export function describeLosses(message: string): string | null {
  const [, hex] = REPORT.exec(message) ?? [];
  if (hex === undefined) return null;
  const losses: [string, string, string, number, string, string][] = JSON.parse(
    Buffer.from(hex, "hex").toString(),
  );
  const lines = losses.map(([type, name, sql, isOwn, table, oldName]) => {
    const drop = `DROP ${type.toUpperCase()} IF EXISTS ${quoteName(name)};`;
    return isOwn
      ? `the new table ${table} would lack the ${type} ${name}. At the end of this migration or in a later one, ` +
          "add the first statement if it is no longer needed, or else both, adapted to any changed columns:" +
          `\n${drop}\n${sql};`
      : `the ${type} ${name} would refer to ${oldName} instead of the new table ${table}, because it follows the rename. ` +
          `Create the ${type} again in this or a later migration, or drop the old table without renaming it. ` +
          "If it should follow, move the rename to a migration of its own.";
  });
  return lines.join("\n");
}
