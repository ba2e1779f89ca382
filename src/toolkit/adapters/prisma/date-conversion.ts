/** The error that refuses a statement because of its dates, with the SQL that converts them. */

import { BalsaError } from "../../../model/errors.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { DateColumn } from "./date-columns.ts";
import { FORMAT_NAMES } from "./date-formats.ts";
import { instant } from "./date-ranges.ts";

export function severalFormats(
  problem: string,
  columns: readonly DateColumn[],
  formats: ReadonlyMap<DateColumn, readonly string[]>,
): BalsaError {
  const updates = [...new Set(columns)]
    .filter((column) => formats.get(column)?.some((one) => one !== FORMAT_NAMES.iso8601))
    .map(({ table, name }) => {
      const column = quoteName(name);
      const text = `strftime('%Y-%m-%dT%H:%M:%f+00:00', ${instant(column)} / 1000.0, 'unixepoch')`;
      return `UPDATE ${quoteName(table)} SET ${column} = ${text} WHERE typeof(${instant(column)}) != 'text';`;
    });
  const advice = `or convert the stored dates (for a view, in its table) with ${updates.join(" ")}`;
  return new BalsaError("REFUSED", `${problem}, ${advice}`);
}
