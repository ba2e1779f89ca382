/**
 * Reports errors from statements that use OR FAIL, ON CONFLICT FAIL or RAISE(FAIL).
 *
 * SQLite keeps the changes that such a statement made before the error. Balsa rolls them back,
 * because failed requests are not replicated. If Balsa returned SQLite's error code, the caller
 * would assume that the changes had been stored.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { type Instruction, programOf, splitPrograms } from "../../shared/statement/bytecode.ts";
import type { PreparedStatement } from "../../shared/statement/prepared-statement.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";

/** The codes of conflict clauses, found in p2 of a Halt and in p5 of a VUpdate. */
const ROLLBACK = 1n;
const FAIL = 3n;
const WRITES = new Set(["Clear", "Delete", "IdxInsert", "Insert", "VUpdate"]);
const rollsBack = new WeakMap<PreparedStatement, boolean>();

/**
 * `message` is SQLite's constraint error. `hasChanges` is true if the statement increased
 * total_changes().
 *
 * @returns the error to report instead of SQLite's, or null if SQLite would definitely not have
 *   kept any changes
 */
export function refusalOfFail(
  database: Database,
  prepared: PreparedStatement,
  message: string,
  hasChanges: boolean,
): BalsaError | null {
  const programs = splitPrograms(programOf(database, prepared));
  const direct = programs[0]?.filter(({ opcode }) => opcode === "Program").length ?? 0;
  const mayKeep = programs.some((program, at) => {
    if (!failsWith(program, message)) return false;
    // SQLite does not count changes made by a trigger statement that the error interrupted.
    const isInWrite = at > direct || (at > 0 && program.some(({ opcode }) => WRITES.has(opcode)));
    return hasChanges || isInWrite;
  });
  if (!mayKeep) return null;
  return new BalsaError(
    "REFUSED",
    `${message}; with FAIL, SQLite would keep the statement's earlier changes, but Balsa has rolled them back: ` +
      "use ABORT or IGNORE instead of FAIL, or write one row at a time",
  );
}

/** Whether a constraint or trigger of the statement may end the transaction with ROLLBACK. */
export function mayRollBack(
  database: Database,
  prepared: PreparedStatement,
  facts: SchemaFacts,
): boolean {
  if (!facts.mayRollBack && !prepared.shape.names.has("rollback")) return false;
  const isRollback = ({ opcode, p2 }: Instruction) => opcode.startsWith("Halt") && p2 === ROLLBACK;
  const found = rollsBack.get(prepared) ?? programOf(database, prepared).some(isRollback);
  rollsBack.set(prepared, found);
  return found;
}

function failsWith(program: readonly Instruction[], message: string): boolean {
  return program.some(({ opcode, p2, p4, p5 }, at) => {
    if (opcode === "VUpdate") return p5 === FAIL;
    if (!opcode.startsWith("Halt") || p2 !== FAIL) return false;
    // For RAISE, the previous instruction loads the message.
    const before = program[at - 1];
    return message.endsWith(p4 ?? (before?.opcode === "String8" ? before.p4 : null) ?? "");
  });
}
