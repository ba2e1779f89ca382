/**
 * Keeps integers beyond 2^53 exact where Drizzle would convert them to numbers: in its column
 * types, and in the JSON that holds the nested rows of a relational query.
 */

import { exactNumber } from "../../../client/adapter/better-sqlite3.ts";

/** Drizzle 0.45's function that builds the result of a relational query. */
type RelationalMapper = (rows: unknown[][], mapColumn?: (value: unknown) => unknown) => unknown;

/** An integer beyond 2^53 has at least 16 digits. */
const LONG_DIGITS = /\d{16}/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;
/** The key of the object that stands for a bigint. Drizzle's own JSON has only arrays. */
const MARK = "balsa:bigint";

/**
 * Parses nested rows before Drizzle does. Only Drizzle knows which values are nested rows, so any
 * other text that was parsed is restored when Drizzle maps it as a column.
 */
export function withExactRelations(map: RelationalMapper): RelationalMapper {
  return (rows) => {
    const texts = new Map<unknown, string>();
    const parse = (value: unknown): unknown => {
      if (typeof value !== "string" || value[0] !== "[" || !LONG_DIGITS.test(value)) return value;
      try {
        const parsed: unknown = JSON.parse(value.replace(STRING_OR_NUMBER, marked), (_, inner) =>
          inner?.[MARK] === undefined ? parse(inner) : BigInt(inner[MARK]),
        );
        texts.set(parsed, value);
        return parsed;
      } catch {
        return value;
      }
    };
    return map(
      rows.map((row) => row.map(parse)),
      (value) => texts.get(value) ?? value,
    );
  };
}

function marked(token: string): string {
  return typeof exactNumber(token) === "bigint" ? JSON.stringify({ [MARK]: token }) : token;
}
