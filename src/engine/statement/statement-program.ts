/**
 * What SQLite's compiled program of a statement, as EXPLAIN shows it, says about the statement.
 *
 * Each question allows only known instructions, so a newer version of SQLite can cost speed, but never correctness.
 */

import type { Database } from "better-sqlite3";
import { foldCase } from "../../model/tokenizer.ts";
import { invariant } from "../../std/invariant.ts";
import type { BoundArgs } from "../../wire/statement-codec.ts";
import { bindArguments, type PreparedStatement } from "./prepared-statement.ts";
import type { ParameterList } from "./statement-shape.ts";

/** A row of EXPLAIN. */
export interface Instruction {
  readonly addr: bigint;
  readonly opcode: string;
  readonly p1: bigint;
  readonly p2: bigint;
  readonly p3: bigint;
  readonly p4: string | null;
  readonly p5: bigint;
}

/** The program for any values: parameters are bound to NULL, because for other values SQLite may choose a partial index. */
export function programOf(database: Database, prepared: PreparedStatement): Instruction[] {
  const { text, parameters, pragma } = prepared.shape;
  invariant(pragma === null, "EXPLAIN of a PRAGMA may execute it");
  const explain = database.prepare<unknown[], Instruction>(`EXPLAIN ${text}`);
  return explain.all(...bindArguments(prepared, unknownValues(parameters)));
}

function unknownValues({ names }: ParameterList): BoundArgs {
  return { kind: "positional", values: names.map(() => null) };
}

// --- at most one row --------------------------------------------------------------------------------------------------

/** Instructions that continue with the next one. */
const STRAIGHT = new Set(
  `Add Affinity AggFinal AggStep BitAnd BitNot BitOr Blob Cast Close ClrSubtype CollSeq Column ColumnsUsed Concat Copy Count
  CursorHint DeferredSeek Divide Explain Function Halt IdxRowid Int64 Integer Move Multiply Noop Not Null OffsetLimit OpenRead
  PureFunc Real RealAffinity ReleaseReg Remainder ResultRow Rowid SCopy SeekHit ShiftLeft ShiftRight String8 Subtract
  TableLock Transaction Variable`.split(/\s+/),
);
/** Instructions that continue with the next one or at p2. */
const BRANCHES = new Set(
  `DecrJumpZero ElseEq Eq Found Ge Goto Gt IdxGE IdxGT IdxLE IdxLT If IfNot IfNullRow IfPos Init IsNull Le Lt MustBeInt Ne
  NoConflict NotExists NotFound NotNull Once SeekGE SeekGT SeekLE SeekLT SeekRowid`.split(/\s+/),
);

/**
 * Whether a query returns at most one row for any data and any values, as long as the schema stays: then get() is enough.
 * False for a statement that is used for the first time, because this costs more than it gains.
 */
export function givesOneRow(database: Database, prepared: PreparedStatement): boolean {
  if (prepared.wasUsed) prepared.givesOneRow ??= hasOneRow(database, prepared);
  return prepared.givesOneRow === true;
}

function hasOneRow(database: Database, prepared: PreparedStatement): boolean {
  const { verb, explain } = prepared.shape;
  const isQuery = !explain && (verb === "select" || verb === "with" || verb === "values");
  return isQuery && givesNoSecondRow(programOf(database, prepared));
}

/** Whether a program executes its one ResultRow at most once. */
export function givesNoSecondRow(program: readonly Instruction[]): boolean {
  const results = program.filter(({ opcode }) => opcode === "ResultRow");
  return results.length <= 1 && hasNoLoop(program, STRAIGHT);
}

/**
 * Whether a program only jumps forward, except for its last instruction, which returns to the part that Init skipped.
 * `straight`: known instructions that continue with the next one.
 */
function hasNoLoop(program: readonly Instruction[], straight: ReadonlySet<string>): boolean {
  return program.every(({ addr, opcode, p2 }, at) => {
    if (straight.has(opcode)) return true;
    if (!BRANCHES.has(opcode)) return false;
    if (p2 > addr) return true;
    // Without a target it raises an error instead of a jump.
    if (opcode === "MustBeInt") return p2 === 0n;
    return opcode === "Goto" && p2 === 1n && at === program.length - 1;
  });
}

// --- short ------------------------------------------------------------------------------------------------------------

/** `Count` visits all pages of a table. */
const SHORT = new Set([
  ...[...STRAIGHT].filter((opcode) => opcode !== "Count"),
  ...`AddImm And Delete HaltIfNull IdxDelete IdxInsert Insert IntCopy MakeRecord MemMax NewRowid OpenWrite Or SoftNull
  TypeCheck`.split(/\s+/),
]);

/** Whether the statement takes the same short time however many rows the tables have, such as a read or a write by key. */
export function isShort(database: Database, prepared: PreparedStatement): boolean {
  if (prepared.isShort !== null) return prepared.isShort;
  const { verb, explain } = prepared.shape;
  const isKnown = !explain && /^(select|insert|replace|update|delete)$/.test(verb);
  const program = isKnown ? programOf(database, prepared) : [];
  // Then come constants, and for an AUTOINCREMENT table the search for its sequence.
  const end = program.findIndex(({ opcode }) => opcode === "Transaction");
  prepared.isShort = end > 0 && hasNoLoop(program.slice(0, end), SHORT);
  return prepared.isShort;
}

// --- atomic without a savepoint ---------------------------------------------------------------------------------------

/** Instructions that change the database, or prepare that. They do not jump, and fail only if the machine does. */
const WRITING = new Set(["Clear", "Column", "Delete", "IdxDelete", "IdxInsert", "Insert", "Rowid"]);

/** Stores the sequence of an AUTOINCREMENT table at the end of a program. */
const SEQUENCE = ["Le", "OpenWrite", "NotNull", "NewRowid", "MakeRecord", "Insert", "Close"];

/** Instructions that change nothing, but may fail. */
const HARMLESS = new Set(
  `Add AddImm Affinity And Blob Cast Close Column Concat Copy DeferredSeek Divide Eq Function Ge Goto Gt Halt HaltIfNull IdxGT
  IdxRowid If IfNot Init Int64 IntCopy Integer IsNull Le Lt MakeRecord MemMax Multiply MustBeInt Ne NewRowid Next NoConflict Noop
  Not NotExists NotNull Null Once OpenRead OpenWrite Or PureFunc Real RealAffinity ReleaseReg Remainder Rewind Rowid SCopy SeekGE
  SeekRowid SoftNull String8 Subtract Transaction TypeCheck Variable`.split(/\s+/),
);

/**
 * SQLite always uses a unique index of up to this many columns if all of them are given. It may use a larger or a partial index
 * for some values only, and for others the same statement could change several rows.
 */
const KEY_COLUMNS_MAX = 3;
const PARTIAL_INDEX =
  "SELECT 1 FROM main.sqlite_schema WHERE type = 'index' AND sql LIKE '%where%' LIMIT 1";

/**
 * Whether a failure of this write leaves no changes, without a savepoint.
 *
 * SQLite undoes a failed statement only if it opened a statement journal. It opens none where it expects no failure, but an error
 * in a function, a wrong type in a STRICT table or malformed JSON then leaves the rows written before. So all changes must be in
 * one straight run of instructions at the end of the program, none of which can fail.
 */
export function isAtomic(database: Database, prepared: PreparedStatement): boolean {
  const program = programOf(database, prepared);
  const first = program.findIndex(({ opcode }) => !HARMLESS.has(opcode));
  if (first < 0) return false;
  let end = program.findIndex(({ opcode }, at) => at >= first && !WRITING.has(opcode));
  if (SEQUENCE.every((opcode, at) => program[end + at]?.opcode === opcode)) end += SEQUENCE.length;
  const last = program[end];
  if (last?.opcode !== "Halt" || last.p1 !== 0n) return false;
  if (!program.slice(end).every(({ opcode }) => HARMLESS.has(opcode))) return false;
  const seeks = program.filter(({ opcode }) => opcode === "SeekGE");
  if (seeks.some(({ p4 }) => Number(p4) > KEY_COLUMNS_MAX)) return false;
  return seeks.length === 0 || database.prepare(PARTIAL_INDEX).get() === undefined;
}

// --- state of the connection ------------------------------------------------------------------------------------------

/** What a statement needs from its connection, with its triggers. In doubt a field is true. */
export interface ConnectionUse {
  /** It may call last_insert_rowid() before it has inserted a row. */
  readonly rowid: boolean;
  /** It may call changes() before a statement of a trigger has set that. */
  readonly changes: boolean;
  /** It contains an ON DELETE or ON UPDATE action of a foreign key. */
  readonly keyActions: boolean;
  /** Names of the triggers that it may fire, in lower case. */
  readonly triggers: readonly string[];
}

/** Flag of an Insert that sets last_insert_rowid(). */
const LAST_ROWID = 0x20n;

export function connectionUseOf(database: Database, prepared: PreparedStatement): ConnectionUse {
  const programs: Instruction[][] = [];
  if (prepared.shape.pragma === null && !prepared.shape.explain) {
    // EXPLAIN lists triggers and actions after the statement, in the order in which it meets them.
    for (const instruction of programOf(database, prepared)) {
      if (instruction.addr === 0n) programs.push([]);
      programs.at(-1)?.push(instruction);
    }
  }
  const setsRowid = ({ opcode, p1, p5 }: Instruction) =>
    opcode === "Insert" ? (p5 & LAST_ROWID) !== 0n : opcode === "VUpdate" && p1 !== 0n;
  // The first instruction of a trigger has its name.
  const names = programs.slice(1).map(([first]) => first?.p4?.slice("-- TRIGGER ".length) ?? "");
  return {
    rowid: callsBefore(programs, "last_insert_rowid(0)", setsRowid),
    changes: callsBefore(programs, "changes(0)", ({ opcode }) => opcode === "ResetCount"),
    keyActions: names.includes(""),
    triggers: names.filter((name) => name !== "").map(foldCase),
  };
}

/** Whether a function may be called before an instruction that sets its value. `programs`: the statement's is first. */
function callsBefore(
  programs: readonly (readonly Instruction[])[],
  name: string,
  sets: (instruction: Instruction) => boolean,
): boolean {
  const heads = programs.map((program) => {
    const end = program.findIndex(sets);
    return end < 0 ? program : program.slice(0, end);
  });
  const triggersIn = (head: readonly Instruction[] = []) =>
    head.filter(({ opcode }) => opcode === "Program").length;
  const direct = heads.slice(0, 1 + triggersIn(heads[0]));
  const isNested = direct.slice(1).some((head) => triggersIn(head) > 0);
  return (isNested ? heads : direct)
    .flat()
    .some(({ opcode, p4 }) => opcode === "Function" && p4 === name);
}
