/**
 * Replaces time and random functions with constants, because plain SQLite would return different
 * values. test/soak/determinism tests these functions.
 */

import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { BindValue } from "../../../src/model/value.ts";

const MOMENT = "2024-02-29 10:11:12";

/**
 * Unlike plain SQLite, Balsa ignores these pragmas or applies them to one request only (see
 * test/engine/writer/execution/keys-off.test.ts and
 * test/engine/writer/execution/tool-scripts.test.ts).
 */
const SWITCH = /^PRAGMA (?:optimize|foreign_keys = .*)$/gim;

const REPLACED: readonly (readonly [RegExp, string])[] = [
  [SWITCH, "SELECT 1"],
  [/\brandom\(\)/gi, "abs(17)"],
  [/\brandomblob\([^()]*\)/gi, "x'c0ffee'"],
  [/x'6e6f77'|'now'/gi, `'${MOMENT}'`],
  [/\b(date|time|datetime|julianday|unixepoch)\(\)/gi, `$1('${MOMENT}')`],
  [/\bstrftime\(('[^']*')\)/gi, `strftime($1, '${MOMENT}')`],
  [/\bcurrent_(?:timestamp|date|time)\b/gi, `'${MOMENT}'`],
];

/**
 * With FTS5, SQLite's changes() also counts index rows whenever a statement makes FTS5 flush its
 * buffer.
 */
export function fixedText(sql: string, hasFullText: boolean): string {
  const text = hasFullText ? sql.replace(/\bchanges\(\)/gi, "abs(16)") : sql;
  return REPLACED.reduce((fixed, [pattern, value]) => fixed.replace(pattern, value), text);
}

export function fixedStatement(
  { sql, args }: StatementWithArgs,
  hasFullText: boolean,
): StatementWithArgs {
  const text = fixedText(sql, hasFullText);
  if (args === undefined) return { sql: text };
  const fixed = (value: BindValue): BindValue =>
    typeof value === "string" && value.toLowerCase() === "now" ? MOMENT : value;
  if (Array.isArray(args)) return { sql: text, args: args.map(fixed) };
  const named = Object.entries(args).map(([name, value]) => [name, fixed(value as BindValue)]);
  return { sql: text, args: Object.fromEntries(named) as { [name: string]: BindValue } };
}
