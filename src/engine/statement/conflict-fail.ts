/**
 * Reports a statement that has failed with OR FAIL, ON CONFLICT FAIL or RAISE(FAIL).
 *
 * SQLite keeps what such a statement changed before its error. Balsa undoes it, because a request that fails is not replicated.
 * With SQLite's error code, the caller would assume that those changes are stored.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import type { PreparedStatement } from "./prepared-statement.ts";
import { type Instruction, programOf } from "./statement-program.ts";

/** The conflict clause FAIL, in p2 of a Halt and in p5 of a VUpdate. */
const FAIL = 3n;
const WRITES = new Set(["Clear", "Delete", "IdxInsert", "Insert", "VUpdate"]);

/**
 * `message`: of the violated constraint. `hasCounted`: the statement has increased total_changes().
 *
 * @returns the error to report instead of SQLite's; null if SQLite would certainly have kept nothing
 */
export function refusalOfFail(
  database: Database,
  prepared: PreparedStatement,
  message: string,
  hasCounted: boolean,
): BalsaError | null {
  const programs = splitPrograms(programOf(database, prepared));
  const direct = programs[0]?.filter(({ opcode }) => opcode === "Program").length ?? 0;
  const mayKeep = programs.some((program, at) => {
    const isGuard = program[0]?.p4?.startsWith("-- TRIGGER balsa_") === true;
    if (isGuard || !failsWith(program, message)) return false;
    // SQLite does not count the changes of a trigger's statement that the error interrupts.
    const isInWrite = at > direct || (at > 0 && program.some(({ opcode }) => WRITES.has(opcode)));
    return hasCounted || isInWrite;
  });
  if (!mayKeep) return null;
  return new BalsaError(
    "REFUSED",
    `${message}; with FAIL, SQLite would keep what the statement has changed before, but here it has changed nothing: ` +
      "use ABORT or IGNORE instead of FAIL, or write one row at a time",
  );
}

/** The statement's own program, then those of its triggers, then those of their triggers. */
function splitPrograms(instructions: readonly Instruction[]): (readonly Instruction[])[] {
  const starts = instructions.flatMap(({ addr }, at) => (addr === 0n ? [at] : []));
  return starts.map((start, at) => instructions.slice(start, starts[at + 1]));
}

function failsWith(program: readonly Instruction[], message: string): boolean {
  return program.some(({ opcode, p2, p4, p5 }, at) => {
    if (opcode === "VUpdate") return p5 === FAIL;
    if (!opcode.startsWith("Halt") || p2 !== FAIL) return false;
    // RAISE computes its message before.
    const before = program[at - 1];
    return message.endsWith(p4 ?? (before?.opcode === "String8" ? before.p4 : null) ?? "");
  });
}
