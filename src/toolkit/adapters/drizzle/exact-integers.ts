/**
 * Keeps integers beyond 2^53 exact where Drizzle would convert them to numbers: in its column
 * types, and in the JSON that holds the nested rows of a relational query.
 */

import { exactNumber } from "../../../client/adapter/better-sqlite3.ts";

/** Drizzle 0.45's function that builds the result of a relational query. */
type RelationalMapper = (rows: unknown[][], mapColumn?: (value: unknown) => unknown) => unknown;

/** Drizzle 1.0's function that creates the mapper of a relational query, whose rows are arrays. */
type MapperGenerator = (options: {
  /** An item with a `selection` of its own is a relation. */
  readonly selection: readonly { readonly selection?: unknown }[];
  readonly parseJson: boolean;
}) => RelationalMapper;

/** An integer beyond 2^53 has at least 16 digits. */
const LONG_DIGITS = /[^.\d]\d{16}/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;
/** The key of the object that stands for a bigint. */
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
        const parsed = parseExactly(value, parse);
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

/** The same for Drizzle 1.0, which says which values are nested rows. */
export function withExactMappers(generate: MapperGenerator): MapperGenerator {
  return (options) => {
    const map = generate(options);
    const isNested = (value: unknown, at: number): value is string =>
      options.selection[at]?.selection !== undefined && typeof value === "string";
    const isLong = (value: unknown, at: number) => isNested(value, at) && LONG_DIGITS.test(value);
    const parse = (value: unknown, at: number) =>
      isNested(value, at) ? parseExactly(value) : value;
    let mapParsed: RelationalMapper | undefined;
    return (rows) => {
      if (!rows.some((row) => row.some(isLong))) return map(rows);
      mapParsed ??= generate({ ...options, parseJson: false });
      return mapParsed(rows.map((row) => row.map(parse)));
    };
  };
}

/** Like `JSON.parse`, but an integer beyond 2^53 becomes a bigint. */
function parseExactly(json: string, revive = (value: unknown) => value): unknown {
  return JSON.parse(json.replace(STRING_OR_NUMBER, marked), (_, value) =>
    value?.[MARK] === undefined ? revive(value) : BigInt(value[MARK]),
  );
}

function marked(token: string): string {
  return typeof exactNumber(token) === "bigint" ? JSON.stringify({ [MARK]: token }) : token;
}
