/** The query plan of a statement from the statistics, with warnings about large scans. */

import { BalsaError, SqlError } from "../../model/errors.ts";
import { normalizeSql } from "../../model/normalize-sql.ts";
import { foldCase, nameAt, quoteName, tokenize, wordOf } from "../../model/tokenizer.ts";
import type { Database } from "./database.ts";

export interface StatementPlan {
  /** The rows of EXPLAIN QUERY PLAN. */
  readonly steps: { id: number; parent: number; detail: string }[];
  /** One for each skip-scan or scan of a large table, and one if values may change the plan. */
  readonly warnings: string[];
}

interface SchemaEntry {
  readonly type: string;
  readonly name: string;
  /** The table of an index. */
  readonly owner: string;
  readonly sql: string;
}

/** A table is large from the first number of rows on, and is counted up to the second. */
const ROWS = { large: 1_000, counted: 1_000_000 };
const HAS_PLAN = /^(select|with|values|insert|replace|update|delete)\b/i;
/**
 * The steps that read a whole table: SCAN, SEARCH without an index as for max(), and an automatic
 * index, which SQLite builds in every execution.
 */
const SCAN =
  /^SCAN (.+?)(?: USING .*| LEFT-JOIN| VIRTUAL TABLE INDEX 0:)?$|^SEARCH ((?:(?! USING ).)+)(?: USING AUTOMATIC .*)?$/s;
/** A skip-scan, with its table, index, first skipped column and first searched column. */
const SKIP_SCAN =
  /^SEARCH (.+?) USING .*INDEX (.+) \(ANY\((.+?)\)(?: AND ANY\(.+?\))* AND (.+?)[=<>]/s;
const SCHEMA = "SELECT type, name, tbl_name AS owner, sql FROM sqlite_schema WHERE sql IS NOT NULL";
const INDEX_WORDS = new Set("where and or not is in null like asc desc collate nocase".split(" "));
const WITH_VALUES = "run EXPLAIN QUERY PLAN with its real values in balsa sql";

/**
 * Explains a normalized statement without running it.
 * @throws BalsaError REFUSED if it has no plan, or none without its values
 */
export async function explainStatement(given: Database, text: string): Promise<StatementPlan> {
  if (!HAS_PLAN.test(text))
    throw new BalsaError("REFUSED", "only a query, INSERT, UPDATE or DELETE has a plan");
  if (text.endsWith("…"))
    throw new BalsaError("REFUSED", "the statement is too long to be kept, so it has no plan");
  const db = given.with({ integers: "number" });
  const steps = await stepsOf(db, text);
  const schema = await db.prepare<SchemaEntry>(SCHEMA).all();
  const names = steps.flatMap(({ detail }) => SCAN.exec(detail)?.slice(1).find(Boolean) ?? []);
  const isSorted = steps.some(({ detail }) => detail.includes("TEMP B-TREE"));
  const end = /\blimit\b/i.test(text) && !isSorted ? ", unless its LIMIT stops it early" : "";
  const warnings: string[] = [];
  for (const table of new Set(names.flatMap((name) => tablesOf(name, text, schema)))) {
    const limited = `SELECT 1 FROM ${quoteName(table)} LIMIT ${ROWS.counted}`;
    const count = Number(await db.prepare(`SELECT count(*) FROM (${limited})`).pluck().get());
    const size = `${count === ROWS.counted ? "at least " : ""}${count.toLocaleString("en")} rows`;
    if (count >= ROWS.large)
      warnings.push(
        `It scans the table ${table}, which has ${size}${end}. ${adviceFor(table, text)}`,
      );
  }
  for (const { detail } of steps) {
    const [, table, index, skipped, column] = SKIP_SCAN.exec(detail) ?? [];
    if (table === undefined) continue;
    const purpose = isForForeignKey(table, text) ? `For the foreign key of ${table}, it` : "It";
    warnings.push(
      `${purpose} searches the index ${index} once for each value of ${skipped} (a skip-scan). ` +
        `An index that begins with ${column} avoids that.`,
    );
  }
  const indexes = valueDependentIndexes(text, schema).join(" or ");
  if (indexes !== "")
    warnings.push(
      `This plan is for unknown values, but some values can use ${indexes}: ${WITH_VALUES}.`,
    );
  return { steps, warnings };
}

async function stepsOf(db: Database, text: string): Promise<StatementPlan["steps"]> {
  // SQLite would plan a list of one item like "=".
  const sql = `EXPLAIN QUERY PLAN ${text.replace(/\b(in ?)\(\?\)/gi, "$1(?, ?)")}`;
  try {
    const rows = await db.prepare<StatementPlan["steps"][0]>(sql).all();
    return rows.map(({ id, parent, detail }) => ({ id, parent, detail }));
  } catch (error) {
    if (!(error instanceof SqlError) || error.message.startsWith("no such")) throw error;
    const message = `the statement has no plan without its values (${error.message}): ${WITH_VALUES}`;
    throw new BalsaError("REFUSED", message);
  }
}

/** Whether a write reads a table that it does not name. */
function isForForeignKey(table: string, text: string): boolean {
  return !namesIn(text).includes(foldCase(table)) && !/^(select|with)\b/i.test(text);
}

function adviceFor(table: string, text: string): string {
  if (isForForeignKey(table, text))
    return "If its foreign key refers to the changed rows, create an index on that key's columns.";
  const advice = "An index on the columns that it filters, joins or sorts by may avoid that.";
  if (/\b(like|glob)\b/i.test(text))
    return `${advice} A pattern can use one only if it starts with fixed text, which this plan cannot show.`;
  if (/\bwhere\b.*\w\(/is.test(text))
    return `${advice} A filter such as lower(name) = ? needs an index on that expression.`;
  return advice;
}

/** Returns the name of each token, or "" if it is not a name. AS is left out. */
function namesIn(sql: string): string[] {
  const tokens = tokenize(sql).filter((token) => wordOf(sql, token) !== "as");
  return tokens.map((token) => (token.kind === "string" ? "" : (nameAt(sql, token) ?? "")));
}

/** Lists the indexes that contain a value, and share a table and a column with the statement. */
function valueDependentIndexes(text: string, schema: readonly SchemaEntry[]): string[] {
  const used = new Set(namesIn(text));
  return schema.flatMap(({ type, name, owner, sql }) => {
    if (type !== "index" || !used.has(foldCase(owner))) return [];
    const body = sql.slice(sql.indexOf("("));
    const columns = namesIn(body).filter((each) => each !== "" && !INDEX_WORDS.has(each));
    return normalizeSql(body).includes("?") && columns.some((each) => used.has(each)) ? name : [];
  });
}

/** Returns the tables that a plan's name can stand for. It may be an alias, also inside a view. */
function tablesOf(shown: string, text: string, schema: readonly SchemaEntry[]): string[] {
  const tables = schema.filter(({ type }) => type === "table");
  const byName = new Map(tables.map(({ name }) => [foldCase(name), name]));
  const alias = foldCase(shown).replace(/^main\./, "");
  const aliased = (sql: string) =>
    namesIn(sql).flatMap((name, at, all) => (all[at + 1] === alias && byName.get(name)) || []);
  const own = [...aliased(text), byName.get(alias) ?? []].flat();
  if (own.length > 0) return own;
  return schema.flatMap(({ type, sql }) => (type === "view" ? aliased(sql) : []));
}
