/** Detects cases in which Balsa's own INSERT triggers (max-rowid.ts) would affect last_insert_rowid(). See also row-by-row.ts. */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { tokenize, wordOf } from "../../model/tokenizer.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";
import { beginsNextRow } from "../statement/row-by-row.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";
import { type Instruction, programOf, splitPrograms } from "../statement/statement-program.ts";
import { countsChanges } from "../statement/statement-rules.ts";
import { insertsOneRow } from "./max-rowid.ts";

/** The instructions that copy an insert's rows to a temporary table, and then open the target (`sqlite3Insert` in insert.c). */
const BUFFERING = ["Yield", "MakeRecord", "NewRowid", "Insert", "Goto", "OpenWrite"];
const TABLE_OF_ROOT = "SELECT lower(tbl_name) FROM main.sqlite_schema WHERE rootpage = ?";
/** For each statement that has been checked, the table of an insert that must be refused, or null. */
const checked = new WeakMap<PreparedStatement, string | null>();

/**
 * Rejects inserts that could behave differently than in SQLite. `triggers` lists the triggers that may fire.
 *
 * @throws BalsaError REFUSED
 */
export function refuseBufferedRows(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
  triggers: readonly string[],
): void {
  if (!checked.has(prepared)) checked.set(prepared, findBufferedRowid(database, prepared, facts));
  const buffered = checked.get(prepared);
  if (typeof buffered === "string") throw refused(buffered);
  // REPLACE removes rows without firing the DELETE trigger that guards a row-by-row table.
  if (!facts.replaces && !prepared.shape.names.has("replace")) return;
  const [table] = triggers.flatMap((trigger) => facts.rowByRowWriters.get(trigger) ?? []);
  if (table !== undefined) throw refused(table);
}

/**
 * Finds an insert, in the statement or its triggers, whose rows call last_insert_rowid() and are buffered only because of
 * Balsa. SQLite itself buffers rows if the table has an INSERT trigger or RETURNING clause, or if the program has read the table.
 */
function findBufferedRowid(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
): string | null {
  if (!countsChanges(prepared)) return null;
  const { text } = prepared.shape;
  const hasReturning = tokenize(text).some((token) => wordOf(text, token) === "returning");
  const roots = database.prepare<[bigint], string>(TABLE_OF_ROOT).pluck(true);
  const tableOf = ({ p2, p3 }: Instruction) => (p3 === 0n ? (roots.get(p2) ?? "") : "");
  const programs = splitPrograms(programOf(database, prepared, prepared.statement.source));
  for (const program of programs.slice(hasReturning ? 1 : 0)) {
    for (const at of program.keys()) {
      if (!BUFFERING.every((opcode, next) => program[at + next]?.opcode === opcode)) continue;
      const table = tableOf(program[at + BUFFERING.length - 1] as Instruction);
      if (!facts.rowidTables.has(table) || facts.insertTriggerTables.has(table)) continue;
      const before = program.slice(0, at);
      // Each statement of a trigger starts with Trace.
      const rows = before.slice(before.findLastIndex(({ opcode }) => opcode === "Trace") + 1);
      const opens = (opcode: string) => (each: Instruction) =>
        each.opcode === opcode && tableOf(each) === table;
      // An earlier UPDATE or DELETE may read the table only because of Balsa's triggers.
      if ((before.some(opens("OpenWrite")) ? rows : before).some(opens("OpenRead"))) continue;
      const callsRowid = rows.some(
        ({ opcode, p4 }) => opcode === "Function" && p4 === "last_insert_rowid(0)",
      );
      if (callsRowid && mayYieldAgain(rows)) return table;
    }
  }
  return null;
}

/** Whether a coroutine may produce more than one row. */
function mayYieldAgain(rows: readonly Instruction[]): boolean {
  const repeats = ({ addr, opcode, p2 }: Instruction) =>
    /Next|Prev|Gosub/.test(opcode) || (opcode === "Goto" && p2 < addr);
  return rows.some(repeats) || rows.filter(({ opcode }) => opcode === "Yield").length > 1;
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
