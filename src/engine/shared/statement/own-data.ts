/** Refuses queries whose meaning would change when Balsa's own tables are hidden from them. */

import { isDeepStrictEqual } from "node:util";
import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { isOperator, nameOf, tokenize } from "../../../model/tokenizer.ts";
import { ROWID_NAMES } from "../sqlite/table-reader.ts";
import { compile } from "./bytecode.ts";
import { mayListSchema, TABLE_LIST, unqualify } from "./read-only-statement.ts";
import type { StatementShape } from "./statement-shape.ts";

const SCHEMA_PAGE = 1n;
const unchanged = new WeakSet<StatementShape>();

/**
 * Checks that a query's names refer to the same things after read-only-statement.ts has hidden
 * Balsa's tables from it.
 *
 * @throws BalsaError REFUSED if they might not, or SQLite's error for the original text
 */
export function refuseChangedMeaning(database: Database, shape: StatementShape): void {
  if (!mayListSchema(shape) || shape.explain || unchanged.has(shape)) return;
  const original = compile(database, shape, shape.text);
  const { text } = unqualify(shape);
  if (text !== shape.text && !isDeepStrictEqual(original, compile(database, shape, text)))
    throw new BalsaError(
      "REFUSED",
      "the query gives a table or column the name of a schema table, such as sqlite_schema: choose another name",
    );
  const readsList =
    shape.names.has(TABLE_LIST) ||
    original.some(({ opcode, p2 }) => opcode === "OpenRead" && p2 === SCHEMA_PAGE);
  if (readsList && needsHiddenRowid(shape))
    throw new BalsaError(
      "REFUSED",
      "a query of the schema cannot combine rowid or oid with *, NATURAL JOIN or single quotes: name the columns instead",
    );
  unchanged.add(shape);
}

/**
 * A rewritten table has either no rowid, so that SQLite would use that of another table, or an
 * ordinary column in its place.
 */
function needsHiddenRowid({ text, names, allColumns }: StatementShape): boolean {
  const isRowid = (name: string) => ROWID_NAMES.some((rowid) => rowid === name);
  if ((allColumns || names.has("natural")) && [...names].some(isRowid)) return true;
  return tokenize(text).some(
    (token, at, tokens) =>
      token.kind === "string" &&
      isOperator(text, tokens[at - 1], ".") &&
      isRowid(nameOf(text, token)),
  );
}
