/** Formats a statement's parameters for people. Long values are cut. */

import type { BoundArgs } from "./statement-codec.ts";

const BLOB_BYTES_SHOWN = 32;
const TEXT_SHOWN = 200;

type SqliteValue = null | bigint | number | string | Uint8Array;

/** Returns text such as `?1 = 'Lisboa', ?2 = 7`, in which control characters are not escaped. */
export function parametersText(args: BoundArgs): string {
  const values: [string, SqliteValue][] =
    args.kind === "positional"
      ? args.values.map((value, at) => [`?${at + 1}`, value])
      : Object.entries(args.values);
  return values.map(([name, value]) => `${name} = ${valueText(value)}`).join(", ");
}

function valueText(value: SqliteValue): string {
  if (typeof value === "string") {
    const cut = value.length > TEXT_SHOWN ? `… (${value.length} characters)` : "";
    return `'${value.slice(0, TEXT_SHOWN).replaceAll("'", "''")}'${cut}`;
  }
  if (value instanceof Uint8Array) {
    const cut = value.length > BLOB_BYTES_SHOWN ? `… (${value.length} bytes)` : "";
    return `x'${Buffer.from(value.subarray(0, BLOB_BYTES_SHOWN)).toString("hex")}'${cut}`;
  }
  return value === null ? "NULL" : String(value);
}
