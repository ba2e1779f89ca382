/** Values of cells and parameters. */

/** A value in a result: NULL, INTEGER, REAL, TEXT or BLOB. */
export type Value = null | number | bigint | string | Uint8Array;

/**
 * A parameter that is bound as REAL even if it is a whole number, which would otherwise be bound as INTEGER.
 *
 * @example
 * await db.prepare("SELECT 1999 / ? AS price").get(new Real(100)); // { price: 19.99 }, and 19 with a plain 100
 */
export class Real {
  readonly value: number;

  constructor(value: number) {
    if (typeof value !== "number") throw new TypeError(`Real takes a number, not ${typeof value}`);
    this.value = value;
  }
}

/** A value of a parameter. A boolean is stored as 0 or 1, a Date as its ISO 8601 text in UTC, a typed array as a blob. */
export type BindValue = Value | Real | boolean | Date | ArrayBufferView;

/** Parameters of one statement: by position (`?`, `?1`) or by name without its prefix (`:id`, `@id`, `$id`). */
export type Args = readonly BindValue[] | { readonly [name: string]: BindValue };

/** A result row, by column name. A name that occurs twice keeps the last value, as in better-sqlite3. */
export type Row = { [column: string]: Value };

/** Type of an INTEGER in results. `auto` (default): a number if it is safe, else a bigint. `number` fails beyond 2^53. */
export type IntegerMode = "auto" | "number" | "bigint";
