/** Types for column values and parameters. */

/** A value in a result: NULL, INTEGER, REAL, TEXT or BLOB. */
export type Value = null | number | bigint | string | Uint8Array;

/**
 * A parameter that is bound as REAL even if it is a whole number, which would otherwise be bound as
 * INTEGER.
 *
 * @example
 * await db.prepare("SELECT 1999 / ? AS price").get(new Real(100));
 * // { price: 19.99 }, and 19 with a plain 100
 */
export class Real {
  readonly value: number;

  constructor(value: number) {
    if (typeof value !== "number") throw new TypeError(`Real takes a number, not ${typeof value}`);
    this.value = value;
  }
}

/**
 * A parameter value. A boolean is stored as 0 or 1, and a typed array as a blob. Convert a Date to
 * the format of its column.
 */
export type BindValue = Value | Real | boolean | ArrayBufferView;

/**
 * The parameters of one statement, either by position (`?`, `?1`, `$1`) or by name without the
 * prefix (`:id`, `@id`, `$id`).
 */
export type Args = readonly BindValue[] | { readonly [name: string]: BindValue };

/**
 * A result row, keyed by column name. If a name occurs twice, the last value wins, as in
 * better-sqlite3.
 */
export type Row = { [column: string]: Value };

/**
 * How an INTEGER is returned. Beyond 2^53, `auto` (the default) switches from number to bigint, and
 * `number` throws.
 */
export type IntegerMode = "auto" | "number" | "bigint";
