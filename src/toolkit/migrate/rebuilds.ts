/**
 * Finds where a migration replaces a table by another of the same name, as all tools do to alter a
 * column, and adds the statements that keep what SQLite would discard with the old table
 * (docs/decisions/clients.md#migrations).
 */

import { nameAt, quoteName, quoteText, tokenize } from "../../model/tokenizer.ts";
import { columnsOf, headOf, type MigrationStatement, namesIn } from "./statements.ts";

/** A row of `sqlite_schema`, with names in lower case. */
export interface StoredDefinition {
  readonly type: string;
  readonly name: string;
  /** The table or view of an index or trigger, and otherwise the object's own name. */
  readonly table: string;
  readonly sql: string;
}

/** A statement to send: the migration's statement at index `at`, or one that is added near it. */
export interface ScriptStep {
  readonly sql: string;
  readonly at: number;
  /** The object that an added statement keeps. */
  readonly keeps?: StoredDefinition;
}

interface Rebuild {
  readonly table: string;
  /** The index of the statement after which the new table has its name and its rows. */
  readonly end: number;
  /** What to run at `end` if other tables refer to this one. */
  readonly relink: readonly string[];
}

/** An object whose `sql` does not reflect the renames that the migration has made since. */
interface Tracked extends StoredDefinition {
  readonly renames: readonly Rename[];
}

interface Rename {
  readonly redo: string;
  readonly undo: string;
}

/**
 * Marks a renamed table as a backup, as does a name that contains its former one. Any other renamed
 * table takes its triggers along.
 */
const BACKUP = /old|bak|backup|te?mp|orig|prev/;

/** Returns the rebuilds by the index of the statement that drops or renames the old table. */
export function findRebuilds(statements: readonly MigrationStatement[]): Map<number, Rebuild> {
  const byName = new Map<string, MigrationStatement[]>();
  for (const statement of statements) {
    const { head, write } = statement;
    for (const name of [head?.name, head?.newName, write?.table]) {
      if (typeof name !== "string") continue;
      if (!byName.has(name)) byName.set(name, []);
      byName.get(name)?.push(statement);
    }
  }
  const about = (name: string) => byName.get(name) ?? [];
  const rebuilds = new Map<number, Rebuild>();
  for (const statement of statements) {
    const { at, head } = statement;
    if (head === null || !removes(statement, head.name)) continue;
    const { name: table, newName: oldTable } = head;
    const later = about(table).filter((each) => each.at > at);
    const back = later.find(
      (each) =>
        each.head?.type === head.type &&
        (each.head.verb === "create" || each.head.newName === table),
    );
    if (back?.head == null) continue;
    const next = later.find((each) => each.at > back.at && removes(each, table))?.at ?? Infinity;
    const insertsInto = (name: string, from: number, to: number) =>
      about(name).filter((each) => each.write?.isInsert && each.at > from && each.at < to);
    const filled = back.head.name === table ? [] : insertsInto(back.head.name, -1, back.at);
    const inserts = insertsInto(table, back.at, next);
    const copies = [...filled, ...inserts].filter(({ text }) => namesIn(text).has("select"));
    const last = filled.length > 0 ? back : (copies.at(-1) ?? inserts.at(-1) ?? back);
    const drop = about(oldTable ?? table).find(
      (each) => each.at >= at && each.head?.verb === "drop",
    );
    if (oldTable !== null && drop !== undefined) {
      const relink = relinkStatements(back, table, oldTable);
      rebuilds.set(at, { table, end: Math.max(last.at, drop.at), relink });
    } else if (
      oldTable === null ||
      (copies.length > 0 && (oldTable.includes(table) || BACKUP.test(oldTable)))
    )
      rebuilds.set(at, { table, end: last.at, relink: [] });
  }
  return rebuilds;
}

/**
 * Foreign keys have followed the old table to its temporary name. The new table collects them by
 * taking that name for a moment.
 */
function relinkStatements({ text }: MigrationStatement, table: string, oldTable: string): string[] {
  const token = tokenize(text).find((each) => nameAt(text, each) === table);
  const [spelled, old] = [text.slice(token?.start, token?.end), quoteName(oldTable)];
  return [`ALTER TABLE ${spelled} RENAME TO ${old}`, `ALTER TABLE ${old} RENAME TO ${spelled}`];
}

function removes({ head }: MigrationStatement, name: string): boolean {
  if (head?.name !== name || (head.type !== "table" && head.type !== "view")) return false;
  return head.verb === "drop" || head.newName !== null;
}

/**
 * Returns a migration's statements with those that keep triggers, indexes, views and AUTOINCREMENT
 * counters. The objects return only after the rows are copied, so the copy fires no trigger.
 *
 * @param mayKeep false for an object that is left to SQLite
 */
export function withKeptObjects(
  statements: readonly MigrationStatement[],
  schema: readonly StoredDefinition[],
  mayKeep: (object: StoredDefinition) => boolean,
): ScriptStep[] {
  const rebuilds = findRebuilds(statements);
  const objects = new Map<string, Tracked>(
    schema.map((object) => [keyOf(object), { ...object, renames: [] }]),
  );
  const lastMention = new Map(
    statements.flatMap(({ head, at }) => (head ? [[keyOf(head), at]] : [])),
  );
  const steps: ScriptStep[] = [];
  // Rebuilds that overlap end together, because a trigger may use both tables.
  let [end, kept, closing] = [-1, new Map<string, Tracked>(), [] as ScriptStep[]];
  for (const statement of statements) {
    const { at, head, text } = statement;
    const rebuild = rebuilds.get(at);
    const old = head === null ? undefined : objects.get(keyOf(head));
    if (rebuild !== undefined && old !== undefined) {
      end = Math.max(end, rebuild.end);
      const free = [...objects.values()].filter(
        (each) =>
          each.type !== "table" && mayKeep(each) && (lastMention.get(keyOf(each)) ?? -1) < at,
      );
      const dependents = dependentsOf(old.name, free, statements.slice(at, rebuild.end + 1));
      steps.push(...dependents.map((keeps) => ({ sql: dropStatement(keeps), at, keeps })));
      for (const each of [...free.filter(({ table }) => table === old.name), ...dependents])
        if (!kept.has(keyOf(each))) kept.set(keyOf(each), each);
      const isChild = ({ type, name, sql }: Tracked) =>
        type === "table" &&
        name !== old.name &&
        /references/i.test(sql) &&
        namesIn(sql).has(old.name);
      if (rebuild.relink.length > 0 && [...objects.values()].some(isChild))
        closing.push(...rebuild.relink.map((sql) => ({ sql, at })));
      if (namesIn(old.sql).has("autoincrement")) {
        const [save, ...restore] = counterStatements(old.name, at);
        steps.push({ sql: save, at });
        closing.push(...restore.map((sql) => ({ sql, at })));
      }
    }
    steps.push({ sql: text, at });
    track(objects, statement, at > end);
    if (at !== end) continue;
    steps.push(...closing, ...restoreSteps([...kept.values()], objects, at));
    for (const [key, each] of kept) objects.set(key, each);
    [kept, closing] = [new Map(), []];
  }
  return steps;
}

export function keyOf({ type, name }: Pick<StoredDefinition, "type" | "name">): string {
  return `${type} ${name}`;
}

export function dropStatement({ type, name }: StoredDefinition): string {
  return `DROP ${type} IF EXISTS ${quoteName(name)}`;
}

/** Applies a statement to the schema. `isLasting` is false for the renames of a rebuild. */
function track(
  objects: Map<string, Tracked>,
  { head, text }: MigrationStatement,
  isLasting: boolean,
): void {
  if (head === null) return;
  const { verb, type, name, table, newName, renamedColumn } = head;
  if (verb === "create") {
    if (!objects.has(keyOf(head)))
      objects.set(keyOf(head), { type, name, table, sql: text, renames: [] });
    return;
  }
  const isParent = type === "table" || type === "view";
  if (verb === "drop") {
    for (const [key, each] of objects)
      if (key === keyOf(head) || (isParent && each.table === name)) objects.delete(key);
    return;
  }
  if (newName === null && renamedColumn === null) return;
  const [from, to] = renamedColumn ?? [name, newName ?? name];
  const column = renamedColumn === null ? "" : `COLUMN ${quoteName(to)} `;
  const undo = `ALTER TABLE ${quoteName(newName ?? name)} RENAME ${column}TO ${quoteName(from)}`;
  for (const [key, each] of [...objects]) {
    const names = isLasting && each.type !== "table" ? namesIn(each.sql) : null;
    const isAffected = names?.has(from) && (names.has(name) || each.renames.length > 0);
    const renames = isAffected ? [...each.renames, { redo: text, undo }] : each.renames;
    const parent = each.table === name ? (newName ?? name) : each.table;
    const moved = { ...each, table: parent, name: each.type === "table" ? parent : each.name };
    if (keyOf(moved) !== key) objects.delete(key);
    objects.set(keyOf(moved), { ...moved, renames });
  }
}

/**
 * Returns the views, and the triggers of other tables, that use a table. A rename would fail on
 * them or point them at the old table. Those that the rebuild itself uses are left out.
 */
function dependentsOf(
  table: string,
  objects: readonly Tracked[],
  rebuild: readonly MigrationStatement[],
): Tracked[] {
  if (!rebuild.some(({ head }) => typeof head?.newName === "string")) return [];
  const read = new Set(rebuild.flatMap(({ text }) => [...namesIn(text)]));
  const written = new Set(rebuild.map(({ head, write }) => write?.table ?? head?.name));
  const candidates = objects
    .filter((each) => each.type !== "index" && each.table !== table && !written.has(each.table))
    .filter(({ type, name }) => type !== "view" || !read.has(name))
    .map((object) => ({ object, names: namesIn(object.sql) }));
  const used = new Set([table]);
  const found = new Set<Tracked>();
  for (const name of used) {
    for (const { object } of candidates.filter(({ names }) => names.has(name))) {
      found.add(object);
      if (object.type === "view") used.add(object.name);
    }
  }
  return [...found];
}

/** Returns a statement that saves a table's counter, followed by those that restore it. */
function counterStatements(table: string, id: number): [string, ...string[]] {
  const saved = `db_migration_counter_${id}`;
  const isOfTable = `name = ${quoteText(table)} COLLATE NOCASE`;
  return [
    `CREATE TEMP TABLE ${saved} AS SELECT max(seq) AS last FROM sqlite_sequence WHERE ${isOfTable}`,
    `UPDATE sqlite_sequence SET seq = (SELECT last FROM ${saved})
       WHERE ${isOfTable} AND seq < (SELECT last FROM ${saved})`,
    `DROP TABLE ${saved}`,
  ];
}

function restoreSteps(
  kept: readonly Tracked[],
  objects: ReadonlyMap<string, Tracked>,
  at: number,
): ScriptStep[] {
  const stepsOf = (keeps: Tracked, sqls: readonly string[]) =>
    sqls.map((sql) => ({ sql, at, keeps }));
  // An object is created under the names that it knows, so that SQLite renames them in it.
  const create = (each: Tracked) =>
    stepsOf(each, [
      ...each.renames.map(({ undo }) => undo).reverse(),
      each.sql,
      ...each.renames.map(({ redo }) => redo),
    ]);
  const ofType = (type: string) => kept.filter((each) => each.type === type);
  const tableOf = ({ table }: Tracked) => objects.get(`table ${table}`);
  return [
    // They are still there if the old table was only renamed.
    ...kept.flatMap((each) => stepsOf(each, [dropStatement(each)])),
    ...[...ofType("view"), ...ofType("index")].flatMap(create),
    ...ofType("view").flatMap((each) =>
      stepsOf(each, [`SELECT 1 FROM ${quoteName(each.name)} WHERE 0`]),
    ),
    ...ofType("trigger")
      .filter((each) => tableOf(each) === undefined)
      .flatMap(create),
    ...ofType("trigger").flatMap((each) => {
      const table = tableOf(each);
      return table === undefined ? [] : [...create(each), ...stepsOf(each, [trial(each, table)])];
    }),
  ];
}

/** Builds a write that changes no row but compiles a trigger, which CREATE TRIGGER does not do. */
function trial(trigger: Tracked, table: Tracked): string {
  const words = headOf(trigger.sql)?.rest ?? [];
  const [event, , ...listed] = words
    .slice(0, words.indexOf("on"))
    .filter((word, at) => word !== "," && !(at === 0 && /^(before|after)$/.test(word)));
  const name = quoteName(table.name);
  const columnsOfTable = [...columnsOf(headOf(table.sql)?.rest ?? [])];
  const [first = "rowid"] = columnsOfTable.find(([, words]) => !words.includes("as")) ?? [];
  if (event === "delete") return `DELETE FROM ${name} WHERE 0`;
  if (event === "insert") return `INSERT INTO ${name} (${quoteName(first)}) SELECT NULL WHERE 0`;
  const columns = listed.length > 0 ? listed.map((each) => renamed(each, trigger)) : [first];
  return `UPDATE ${name} SET ${columns.map((each) => `${quoteName(each)} = NULL`).join(", ")} WHERE 0`;
}

/** Returns the present name of a column that a trigger lists. */
function renamed(column: string, { renames, table }: Tracked): string {
  return renames.reduce((name, { redo }) => {
    const head = headOf(redo);
    return head?.name === table && head.renamedColumn?.[0] === name ? head.renamedColumn[1] : name;
  }, column);
}
