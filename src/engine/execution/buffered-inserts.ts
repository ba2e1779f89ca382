/** Detects cases in which Balsa's own INSERT triggers (max-rowid.ts) would change an insert's result. See also row-by-row.ts. */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { tokenize, wordOf } from "../../model/tokenizer.ts";
import { isSqliteError, isStatementError, isViolation } from "../engine-fault.ts";
import { IGNORE, INSTEAD_OF_FAIL, mayFail, mayRollBack } from "../statement/conflict-fail.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";
import { beginsNextRow } from "../statement/row-by-row.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";
import { type Instruction, programOf, splitPrograms } from "../statement/statement-program.ts";
import { countsChanges } from "../statement/statement-rules.ts";

/** The instructions that copy an insert's rows to a temporary table, and then open the target (`sqlite3Insert` in insert.c). */
const BUFFERING = ["Yield", "MakeRecord", "NewRowid", "Insert", "Goto", "OpenWrite"];
const TABLE_OF_ROOT = "SELECT lower(tbl_name) FROM main.sqlite_schema WHERE rootpage = ?";
const cache = new WeakMap<PreparedStatement, readonly BufferedInsert[]>();

/** An insert of several rows that SQLite would evaluate and write one by one, but that Balsa's triggers make it buffer. */
interface BufferedInsert {
  readonly table: string;
  /** Whether the rows call last_insert_rowid(). */
  readonly callsRowid: boolean;
  /** The conflict clauses of the RAISE functions in the rows. */
  readonly raises: readonly bigint[];
}

/**
 * Rejects inserts that could store other values than in SQLite. `triggers` lists the triggers that may fire.
 *
 * @throws BalsaError REFUSED
 */
export function refuseBufferedRows(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
  triggers: readonly string[],
): void {
  const buffered = bufferedInserts(database, prepared, facts).find(({ callsRowid }) => callsRowid);
  if (buffered !== undefined) throw refused(buffered.table);
  // REPLACE removes rows without firing the DELETE trigger that guards a row-by-row table.
  if (!facts.replaces && !prepared.shape.names.has("replace")) return;
  const [table] = triggers.flatMap((trigger) => facts.rowByRowWriters.get(trigger) ?? []);
  if (table !== undefined) throw refused(table);
}

/** @throws BalsaError REFUSED if RAISE(IGNORE) could discard changes that SQLite would already have made row by row */
export function refuseBufferedIgnore(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
): void {
  if (!facts.ignoresInWrite || !countsChanges(prepared) || prepared.wroteUnder === facts) return;
  const table =
    bufferedInserts(database, prepared, facts).find(({ raises }) => raises.includes(IGNORE))
      ?.table ?? findIgnoringChange(database, prepared, facts);
  if (table === undefined) return;
  const message =
    `a trigger calls RAISE(IGNORE) in a statement that may write several rows of ${table}, where SQLite would keep the ` +
    "earlier rows but Balsa cannot: filter the rows with WHERE, or call RAISE in a separate SELECT";
  throw new BalsaError("REFUSED", message);
}

/** Returns the table of an UPDATE or DELETE with RAISE(IGNORE) whose rows SQLite collects first because of Balsa's triggers. */
function findIgnoringChange(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
): string | undefined {
  const roots = database.prepare<[bigint], string>(TABLE_OF_ROOT).pluck(true);
  let [isChange, ignores] = [false, false];
  for (const { opcode, p2, p3, p4 } of programOf(database, prepared)) {
    if (opcode === "Trace") [isChange, ignores] = [/^-- (update|delete)/i.test(p4 ?? ""), false];
    ignores ||= isChange && opcode === "Halt" && p2 === IGNORE;
    const table = ignores && opcode === "OpenWrite" && p3 === 0n ? roots.get(p2) : undefined;
    if (table !== undefined && (facts.storedDates.has(table) || facts.rowByRowTables.has(table)))
      return table;
  }
  return undefined;
}

/**
 * Call this when a statement fails. The error may come from evaluating a row that SQLite would never have reached.
 *
 * @throws BalsaError REFUSED if SQLite might have stopped earlier, and then kept some rows or rolled back the transaction
 */
export function refuseBufferedError(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
  error: unknown,
  isInTransaction: boolean,
): void {
  if (!isSqliteError(error) || !isStatementError(error) || !database.inTransaction) return;
  const { code, message } = error;
  const isRaised = code === "SQLITE_CONSTRAINT_TRIGGER";
  if (isViolation(error) && !isRaised) return;
  const fails = mayFail(database, prepared, facts);
  if (!fails && !(isInTransaction && mayRollBack(database, prepared, facts))) return;
  const buffered = bufferedInserts(database, prepared, facts);
  if (!buffered.some(({ raises }) => !isRaised || raises.length > 0)) return;
  const stopped = "SQLite might have stopped at an earlier row";
  const why = fails
    ? `with FAIL, ${stopped} and kept the rows before it, but Balsa has kept none: ${INSTEAD_OF_FAIL}`
    : `with ROLLBACK, ${stopped} and rolled back the transaction, but Balsa has undone only this statement: ` +
      "roll back yourself, or write one row at a time";
  throw new BalsaError("REFUSED", `${message}; ${why}`);
}

function bufferedInserts(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
): readonly BufferedInsert[] {
  if (!countsChanges(prepared)) return [];
  const found = cache.get(prepared) ?? [...findBuffered(database, prepared, facts)];
  cache.set(prepared, found);
  return found;
}

/**
 * Searches the bytecode of the statement and its triggers. SQLite itself buffers an insert's rows if there is an INSERT trigger
 * or a RETURNING clause, or if the program has already read the table.
 */
function* findBuffered(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
): Generator<BufferedInsert> {
  const { text } = prepared.shape;
  const hasReturning = tokenize(text).some((token) => wordOf(text, token) === "returning");
  const roots = database.prepare<[bigint], string>(TABLE_OF_ROOT).pluck(true);
  const tableOf = ({ p2, p3 }: Instruction) => (p3 === 0n ? roots.get(p2) : undefined);
  const programs = splitPrograms(programOf(database, prepared, prepared.statement.source));
  for (const program of programs.slice(hasReturning ? 1 : 0)) {
    for (const at of program.keys()) {
      if (!BUFFERING.every((opcode, next) => program[at + next]?.opcode === opcode)) continue;
      const table = tableOf(program[at + BUFFERING.length - 1] as Instruction);
      if (table === undefined || facts.insertTriggerTables.has(table)) continue;
      const before = program.slice(0, at);
      // Each statement of a trigger starts with Trace.
      const rows = before.slice(before.findLastIndex(({ opcode }) => opcode === "Trace") + 1);
      const opens = (opcode: string) => (each: Instruction) =>
        each.opcode === opcode && tableOf(each) === table;
      // An earlier UPDATE or DELETE may read the table only because of Balsa's triggers.
      const isRead = (before.some(opens("OpenWrite")) ? rows : before).some(opens("OpenRead"));
      if (isRead || !mayYieldAgain(rows)) continue;
      const calls = rows.some(
        ({ opcode, p4 }) => opcode === "Function" && p4 === "last_insert_rowid(0)",
      );
      const raises = rows
        .filter(({ opcode, p2 }) => opcode === "Halt" && p2 !== 0n)
        .map(({ p2 }) => p2);
      yield { table, callsRowid: calls && facts.rowidTables.has(table), raises };
    }
  }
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
