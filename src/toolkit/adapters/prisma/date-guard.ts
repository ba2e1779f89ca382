/**
 * Collects the checks that let a query compare and sort stored dates as they are. They run once, in
 * the query's own snapshot, and make it fail with SQLITE_MISMATCH if another format could matter.
 */

import { fragment, isMixedAround } from "./date-ranges.ts";
import type { DateStatement, Fragment } from "./date-statement.ts";

/** The instants to check in parts of one index, as JSON arrays that end with each part's key. */
interface Instants {
  readonly format: string;
  readonly rows: Set<string>;
}

/** A longer key is a list of values, which is slow to read from JSON. */
const KEY_VALUES_MAX = 8;
const PARAMETER_OR_QUOTED = /\?|'[^']*'|"[^"]*"/g;

export class DateGuard {
  /** What joins the checks to the end of the query, or null if it has no place for them. */
  readonly #joint: string | null;
  /** By the SQL of their entries, so that a long list of keys needs only one check. */
  readonly #instants = new Map<string, Instants>();
  readonly #conditions: Fragment[] = [];

  constructor(statement: DateStatement) {
    this.#joint = jointOf(statement);
  }

  get isPossible(): boolean {
    return this.#joint !== null;
  }

  /** Adds a condition that is true if the query must fail. */
  add(condition: Fragment): void {
    this.#conditions.push(condition);
  }

  /** Adds a check of the entries around some dates. */
  addDates(entries: Fragment, format: string, dates: readonly Date[]): void {
    // Among numbers, any text is out of place, whatever the instant.
    const times = format === "ms" ? [0] : dates.map(Number);
    if (entries.args.length > KEY_VALUES_MAX || !entries.args.every(fitsJson)) {
      this.add(
        checkOf(
          entries,
          format,
          times.map((ms) => `[${ms}]`),
        ),
      );
      return;
    }
    let place = 0;
    const sql = entries.sql.replace(PARAMETER_OR_QUOTED, (text) =>
      text === "?" ? `("balsa key" ->> ${++place})` : text,
    );
    const key = entries.args.map((one) => (typeof one === "string" ? JSON.stringify(one) : one));
    const instants = this.#instants.get(sql) ?? { format, rows: new Set() };
    this.#instants.set(sql, instants);
    for (const ms of times) instants.rows.add(`[${[ms, ...key]}]`);
  }

  /** Returns the query with its checks, or null if it needs none. */
  around(query: Fragment): Fragment | null {
    const cases = [...this.#instants]
      .map(([sql, { format, rows }]) => checkOf({ sql, args: [] }, format, [...rows]))
      .concat(this.#conditions);
    if (cases.length === 0) return null;
    // SQLite evaluates an offset first, and fails if it is NULL. The planner needs a plain limit.
    const offset = `CASE ${cases.map(({ sql }) => `WHEN ${sql} THEN NULL`).join(" ")} ELSE 0 END`;
    const args = [query, ...cases].flatMap((one) => one.args);
    return { sql: `${query.sql} ${this.#joint} ${offset}`, args };
  }
}

function checkOf(entries: Fragment, format: string, rows: readonly string[]): Fragment {
  const list = { sql: "?", args: [`[${rows}]`] };
  const instants = fragment`SELECT value ->> 0 AS "balsa ms", value AS "balsa key" FROM json_each(${list})`;
  return isMixedAround({ entries, hasOffsets: false }, format, instants);
}

function jointOf({ words, clauses, length }: DateStatement): string | null {
  if (!/^(?:select|with)$/.test(words[0] ?? "")) return null;
  if (clauses[length - 1] !== "limit") return words.includes("values") ? null : "LIMIT -1 OFFSET";
  return words[length - 2] === "limit" ? "OFFSET" : words[length - 2] === "offset" ? "+" : null;
}

function fitsJson(value: unknown): boolean {
  return typeof value === "string" || typeof value === "bigint" || Number.isFinite(value);
}
