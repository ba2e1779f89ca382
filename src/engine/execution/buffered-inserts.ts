/** Detects cases in which Balsa's own INSERT triggers (max-rowid.ts) would affect last_insert_rowid(). See also row-by-row.ts. */

import { BalsaError } from "../../model/errors.ts";
import { tokenize } from "../../model/tokenizer.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";
import { beginsNextRow, rowByRowTargets } from "../statement/row-by-row.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";
import { insertsOneRow } from "./max-rowid.ts";

/**
 * Rejects inserts that could behave differently than in SQLite. `triggers` lists the triggers that may fire. @throws
 * BalsaError REFUSED
 */
export function refuseBufferedRows(
  prepared: PreparedStatement,
  facts: SchemaFacts,
  triggers: readonly string[],
): void {
  const { insertTarget, functions, names, text } = prepared.shape;
  if (insertTarget !== null && functions.has("last_insert_rowid") && isReordered(prepared, facts)) {
    if (rowByRowTargets(text, tokenize(text)).length > 0) throw refused(insertTarget);
  }
  for (const trigger of triggers) {
    for (const table of facts.rowByRowWriters.get(trigger) ?? []) {
      // REPLACE removes rows without firing the DELETE trigger that guards such a table.
      if (facts.replaces || names.has("replace") || facts.storedDates.has(table))
        throw refused(table);
    }
  }
}

/**
 * Like `refuseBufferedRows`, for a statement whose bytecode calls last_insert_rowid() although its text does not.
 * Only new requests are checked, because earlier releases accepted such inserts.
 */
export function refuseBufferedView(prepared: PreparedStatement, facts: SchemaFacts): void {
  const { insertTarget, functions, names } = prepared.shape;
  if (insertTarget === null || functions.has("last_insert_rowid") || !names.has("from")) return;
  if (isReordered(prepared, facts)) throw refused(insertTarget);
}

/** Whether Balsa adds a trigger or a RETURNING clause to an insert that would otherwise fire no triggers. */
export function isReordered(
  { shape, givesRowids }: PreparedStatement,
  facts: SchemaFacts,
): boolean {
  const table = shape.insertTarget;
  if (table === null || facts.insertTriggerTables.has(table)) return false;
  return givesRowids || facts.guardedTables.has(table) || facts.storedDates.has(table);
}

/** Whether Balsa may make SQLite evaluate later rows of an insert before it writes the first one. */
export function buffersRows(prepared: PreparedStatement, facts: SchemaFacts): boolean {
  const { text } = prepared.shape;
  return isReordered(prepared, facts) && !insertsOneRow(text, tokenize(text));
}

function refused(table: string): BalsaError {
  const message =
    `an insert of several rows into ${table} calls last_insert_rowid(), which SQLite would update after each row but Balsa ` +
    "cannot: use (SELECT max(rowid) FROM …) or a parameter, or insert one row at a time";
  return new BalsaError("REFUSED", message);
}

/** Whether SQLite would detect a missing parent before inserting the row. Balsa's triggers delay that check. */
export function checksKeysFirst({ shape }: PreparedStatement, facts: SchemaFacts): boolean {
  const { insertTarget, names, text } = shape;
  if (insertTarget === null || facts.insertTriggerTables.has(insertTarget)) return false;
  if (["select", "replace", "conflict", "returning"].some((word) => names.has(word))) return false;
  const tokens = tokenize(text);
  return !tokens.some((_, at) => beginsNextRow(text, tokens, at));
}
