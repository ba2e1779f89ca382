/** The query plan of a statement from the statistics, with warnings about large scans. */

import { BalsaError } from "../../model/errors.ts";
import { foldCase, nameAt, quoteName, tokenize, wordOf } from "../../model/tokenizer.ts";
import type { Database } from "../database/database.ts";

export interface StatementPlan {
  /** The rows of EXPLAIN QUERY PLAN. */
  readonly steps: { id: number; parent: number; detail: string }[];
  /** One or two sentences for each large table that the statement scans. */
  readonly warnings: string[];
}

interface SchemaEntry {
  readonly type: string;
  readonly name: string;
  readonly sql: string;
}

/** A table is large from the first number of rows on, and is counted up to the second. */
const ROWS = { large: 1_000, counted: 1_000_000 };
const HAS_PLAN = /^(select|with|values|insert|replace|update|delete)\b/i;
/** SQLite builds an automatic index by scanning the table, in every execution. */
const SCAN = /^SCAN (.+?)(?: USING .*| LEFT-JOIN)?$|^SEARCH (.+?) USING AUTOMATIC /s;
const SCHEMA = "SELECT type, name, sql FROM sqlite_schema WHERE type IN ('table', 'view')";
const VALUE_DEPENDENT_INDEXES = `SELECT name FROM pragma_index_list(?) AS list
  WHERE partial OR EXISTS (SELECT 1 FROM pragma_index_xinfo(list.name) WHERE cid = -2)`;

/**
 * Explains a normalized statement without running it.
 * @throws BalsaError REFUSED if it is not a query, INSERT, UPDATE or DELETE; SqlError
 */
export async function explainStatement(given: Database, text: string): Promise<StatementPlan> {
  if (!HAS_PLAN.test(text))
    throw new BalsaError("REFUSED", "only a query, INSERT, UPDATE or DELETE has a plan");
  if (text.endsWith("…"))
    throw new BalsaError("REFUSED", "the statement is too long to be kept, so it has no plan");
  const db = given.with({ integers: "number" });
  const rows = await db.prepare<StatementPlan["steps"][0]>(`EXPLAIN QUERY PLAN ${text}`).all();
  const steps = rows.map(({ id, parent, detail }) => ({ id, parent, detail }));
  const names = steps.flatMap(({ detail }) => SCAN.exec(detail)?.slice(1).find(Boolean) ?? []);
  const schema = names.length === 0 ? [] : await db.prepare<SchemaEntry>(SCHEMA).all();
  const warnings: string[] = [];
  for (const table of new Set(names.flatMap((name) => tableOf(name, text, schema) ?? []))) {
    const limited = `SELECT 1 FROM ${quoteName(table)} LIMIT ${ROWS.counted}`;
    const count = Number(await db.prepare(`SELECT count(*) FROM (${limited})`).pluck().get());
    if (count < ROWS.large) continue;
    const indexes = await db.prepare(VALUE_DEPENDENT_INDEXES).pluck().all(table);
    warnings.push(scanWarning(table, count, text, indexes.join(" or ")));
  }
  return { steps, warnings };
}

function scanWarning(table: string, count: number, text: string, indexes: string): string {
  const size = `${count === ROWS.counted ? "at least " : ""}${count.toLocaleString("en")} rows`;
  const end = /\blimit\b/i.test(text) ? ", unless its LIMIT stops it early" : "";
  const scan = `It scans the table ${table}, which has ${size}${end}.`;
  return `${scan} ${adviceFor(table, text, indexes)}`;
}

function adviceFor(table: string, text: string, indexes: string): string {
  const isNamed = tokenize(text).some((token) => nameAt(text, token) === foldCase(table));
  if (!isNamed && !/^(select|with)\b/i.test(text))
    return "If its foreign key refers to the changed rows, create an index on that key's columns.";
  if (indexes !== "")
    return `With its real values it may use ${indexes}: check with EXPLAIN QUERY PLAN.`;
  if (/\b(like|glob)\b/i.test(text))
    return "A pattern can use an index only if it starts with fixed text; otherwise use full-text search.";
  if (/\bwhere\b.*\w\(/is.test(text))
    return "A filter such as lower(name) = ? needs an index on that expression, and any other one on its columns.";
  return "An index on the columns that it filters, joins or sorts by may avoid that.";
}

/** Returns the table that a plan's name stands for. It may be an alias, also inside a view. */
function tableOf(shown: string, text: string, schema: readonly SchemaEntry[]): string | undefined {
  const tables = schema.filter(({ type }) => type === "table");
  const byName = new Map(tables.map(({ name }) => [foldCase(name), name]));
  const alias = foldCase(shown).replace(/^main\./, "");
  const aliased = (sql: string) => {
    const tokens = tokenize(sql).filter((token) => wordOf(sql, token) !== "as");
    const names = tokens.map((token) => nameAt(sql, token) ?? "");
    return names.find((name, at) => names[at + 1] === alias && byName.has(name));
  };
  const views = schema.filter(({ type }) => type === "view");
  const inView = () => views.map(({ sql }) => aliased(sql)).find(Boolean) ?? "";
  return byName.get(aliased(text) ?? alias) ?? byName.get(inView());
}
