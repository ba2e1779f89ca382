/**
 * Derives properties of a statement from its compiled bytecode, as listed by EXPLAIN.
 *
 * Each check accepts only known instructions, so a newer version of SQLite can affect performance
 * but never correctness.
 */

import type { Database } from "better-sqlite3";
import { foldCase } from "../../../model/tokenizer.ts";
import { invariant } from "../../../std/invariant.ts";
import type { BoundArgs } from "../../../wire/statement-codec.ts";
import { bindArguments, type PreparedStatement } from "./prepared-statement.ts";
import { COUNTED_VERBS, type ParameterList, type StatementShape } from "./statement-shape.ts";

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

/**
 * Returns the bytecode that works for any parameters. They are bound to NULL, because other values
 * may select a partial index. `text` must have the same parameters as `prepared`. The default is
 * the text that is executed, because rewriting a query of the schema can change what its names
 * refer to.
 */
export function programOf(
  database: Database,
  prepared: PreparedStatement,
  text = prepared.statement.source,
): Instruction[] {
  return compile(database, prepared.shape, text);
}

/** Like `programOf`, for a statement that has not been prepared. */
export function compile(database: Database, shape: StatementShape, text: string): Instruction[] {
  return explainOf(database, shape, text).all();
}

/** Like `programOf`, but loads one instruction at a time. */
export function instructionsOf(
  database: Database,
  { shape, statement }: PreparedStatement,
): Iterable<Instruction> {
  return explainOf(database, shape, statement.source).iterate();
}

function explainOf(database: Database, shape: StatementShape, text: string) {
  invariant(shape.pragma === null, "EXPLAIN of a PRAGMA may execute it");
  const explain = database.prepare<unknown[], Instruction>(`EXPLAIN ${text}`).safeIntegers();
  return explain.bind(...bindArguments({ shape }, unknownValues(shape.parameters)));
}

/**
 * Returns the steps of the query plan for `text`, which must have the same parameters as
 * `prepared`.
 */
export function planOf(database: Database, prepared: PreparedStatement, text: string): string[] {
  const explain = database.prepare<unknown[], { detail: string }>(`EXPLAIN QUERY PLAN ${text}`);
  const args = bindArguments(prepared, unknownValues(prepared.shape.parameters));
  return explain.all(...args).map(({ detail }) => detail);
}

function unknownValues({ names }: ParameterList): BoundArgs {
  return { kind: "positional", values: names.map(() => null) };
}

// --- at most one row -----------------------------------------------------------------------------

/** Instructions that always fall through to the next instruction. */
const STRAIGHT = new Set(
  `Add Affinity AggFinal AggStep BitAnd BitNot BitOr Blob Cast Close ClrSubtype CollSeq Column ColumnsUsed Concat Copy Count
  CursorHint DeferredSeek Divide Explain Function Halt IdxRowid Int64 Integer Move Multiply Noop Not Null OffsetLimit OpenRead
  PureFunc Real RealAffinity ReleaseReg Remainder ResultRow Rowid SCopy SeekHit ShiftLeft ShiftRight String8 Subtract
  TableLock Transaction Variable`.split(/\s+/),
);
/** Instructions that either fall through or jump to p2. */
const BRANCHES = new Set(
  `DecrJumpZero ElseEq Eq Found Ge Goto Gt IdxGE IdxGT IdxLE IdxLT If IfNot IfNullRow IfPos Init IsNull Le Lt MustBeInt Ne
  NoConflict NotExists NotFound NotNull Once SeekGE SeekGT SeekLE SeekLT SeekRowid`.split(/\s+/),
);

/**
 * Whether a query returns at most one row for any data and parameters under the current schema, so
 * that get() is sufficient. Returns false on the first use of a statement, because the analysis
 * would cost more than it saves.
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

/** Whether a program emits at most one result row. */
export function givesNoSecondRow(program: readonly Instruction[]): boolean {
  const results = program.filter(({ opcode }) => opcode === "ResultRow");
  return results.length <= 1 && hasNoLoop(program, STRAIGHT);
}

/**
 * Whether a program only jumps forward, except for its last instruction, which returns to the part
 * that Init skipped. `straight` contains the known instructions that fall through.
 */
function hasNoLoop(program: readonly Instruction[], straight: ReadonlySet<string>): boolean {
  return program.every(({ addr, opcode, p2 }, at) => {
    if (straight.has(opcode)) return true;
    if (!BRANCHES.has(opcode)) return false;
    if (p2 > addr) return true;
    // Without a jump target, MustBeInt raises an error instead of jumping.
    if (opcode === "MustBeInt") return p2 === 0n;
    return opcode === "Goto" && p2 === 1n && at === program.length - 1;
  });
}

// --- short ---------------------------------------------------------------------------------------

/**
 * Instructions that do a bounded amount of work. `Count` is excluded because it visits every page
 * of a table.
 */
const SHORT = new Set([
  ...[...STRAIGHT].filter((opcode) => opcode !== "Count"),
  ...`AddImm And Delete HaltIfNull IdxDelete IdxInsert Insert IntCopy MakeRecord MemMax NewRowid OpenWrite Or SoftNull
  TypeCheck`.split(/\s+/),
]);

/** Whether the statement runs quickly regardless of table size, like a read or write by key. */
export function isShort(database: Database, prepared: PreparedStatement): boolean {
  if (prepared.isShort !== null) return prepared.isShort;
  const { verb, explain } = prepared.shape;
  const isKnown = !explain && (verb === "select" || COUNTED_VERBS.has(verb));
  const program = isKnown ? programOf(database, prepared) : [];
  // The remaining instructions only load constants and look up the sequence of an AUTOINCREMENT
  // table.
  const end = program.findIndex(({ opcode }) => opcode === "Transaction");
  prepared.isShort = end > 0 && hasNoLoop(program.slice(0, end), SHORT);
  return prepared.isShort;
}

// --- atomic without a savepoint ------------------------------------------------------------------

/**
 * Instructions that perform or prepare a write. They never jump, and they fail only if the host has
 * a fault.
 */
const WRITING = new Set(["Clear", "Column", "Delete", "IdxDelete", "IdxInsert", "Insert", "Rowid"]);

/** The instructions at the end of a program that store the sequence of an AUTOINCREMENT table. */
const SEQUENCE = ["Le", "OpenWrite", "NotNull", "NewRowid", "MakeRecord", "Insert", "Close"];

/** Instructions that change nothing, but may fail. */
const HARMLESS = new Set(
  `Add AddImm Affinity And Blob Cast Close Column Concat Copy DeferredSeek Divide Eq Function Ge Goto Gt Halt HaltIfNull IdxGT
  IdxRowid If IfNot Init Int64 IntCopy Integer IsNull Le Lt MakeRecord MemMax Multiply MustBeInt Ne NewRowid Next NoConflict Noop
  Not NotExists NotNull Null Once OpenRead OpenWrite Or PureFunc Real RealAffinity ReleaseReg Remainder Rewind Rowid SCopy SeekGE
  SeekRowid SoftNull String8 Subtract Transaction TypeCheck Variable`.split(/\s+/),
);

/**
 * SQLite always uses a unique index of up to this many columns if the statement constrains all of
 * them. It may use a wider or partial index only for some values, and for other values the same
 * statement could change several rows.
 */
const KEY_COLUMNS_MAX = 3;
const PARTIAL_INDEX =
  "SELECT 1 FROM main.sqlite_schema WHERE type = 'index' AND sql LIKE '%where%' LIMIT 1";

/**
 * Whether this write leaves no changes behind when it fails, even without a savepoint.
 *
 * SQLite rolls back a failed statement only if it opened a statement journal, which it skips when
 * it expects no failure. A function error, a type error in a STRICT table or malformed JSON then
 * leaves the earlier rows in place. All changes must therefore occur in one straight run of
 * instructions at the end of the program, none of which can fail.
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

/**
 * Whether an atomic write calls an SQL function, which includes defaults, checks and indexed
 * expressions.
 */
export function callsFunction(database: Database, prepared: PreparedStatement): boolean {
  const [own = []] = splitPrograms(programOf(database, prepared));
  return own.some(({ opcode }) => opcode === "Function" || opcode === "PureFunc");
}

// --- state of the connection ---------------------------------------------------------------------

/**
 * The connection state that a statement and its triggers depend on. When in doubt, a flag is set to
 * true.
 */
export interface ConnectionUse {
  /** Whether the statement may call last_insert_rowid() before it has inserted a row. */
  readonly rowid: boolean;
  /** Whether the statement may call changes() before a trigger statement has set its value. */
  readonly changes: boolean;
  /** Whether the statement includes an ON DELETE or ON UPDATE action of a foreign key. */
  readonly keyActions: boolean;
  /** The lowercase names of the triggers that the statement may fire, directly or indirectly. */
  readonly triggers: ReadonlySet<string>;
}

/** The flag that makes an Insert instruction set last_insert_rowid(). */
const LAST_ROWID = 0x20n;
/** The first instruction of a trigger contains this text, followed by the trigger's name. */
const TRIGGER = "-- TRIGGER ";
/** The names of the change feed's triggers begin with this. */
export const CAPTURE_TRIGGER = "balsa_capture_";
const uses = new WeakMap<PreparedStatement, ConnectionUse>();

export function connectionUseOf(database: Database, prepared: PreparedStatement): ConnectionUse {
  const use = uses.get(prepared) ?? findConnectionUse(database, prepared);
  uses.set(prepared, use);
  return use;
}

function findConnectionUse(database: Database, prepared: PreparedStatement): ConnectionUse {
  // EXPLAIN lists triggers and actions after the statement, in the order in which it encounters
  // them.
  const hasProgram = prepared.shape.pragma === null && !prepared.shape.explain;
  const programs = hasProgram ? splitPrograms(programOf(database, prepared)) : [];
  const setsRowid = ({ opcode, p1, p5 }: Instruction) =>
    opcode === "Insert" ? (p5 & LAST_ROWID) !== 0n : opcode === "VUpdate" && p1 !== 0n;
  const labels = programs.slice(1).map(([first]) => first?.p4 ?? "");
  const triggers = labels.filter((label) => label.startsWith(TRIGGER));
  return {
    rowid: callsBefore(programs, "last_insert_rowid(0)", setsRowid),
    changes: callsBefore(programs, "changes(0)", ({ opcode }) => opcode === "ResetCount"),
    keyActions: triggers.length < labels.length,
    triggers: new Set(triggers.map((label) => foldCase(label.slice(TRIGGER.length)))),
  };
}

/**
 * Whether a function may be called before an instruction sets its value. The statement's own
 * program must come first.
 */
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

/**
 * Splits the output of EXPLAIN into the statement's own program, followed by those of its triggers.
 */
export function splitPrograms(instructions: readonly Instruction[]): (readonly Instruction[])[] {
  const starts = instructions.flatMap(({ addr }, at) => (addr === 0n ? [at] : []));
  return starts.map((start, at) => instructions.slice(start, starts[at + 1]));
}

/** Returns the trigger's name if a program of `splitPrograms` belongs to the change feed. */
export function captureTriggerOf([first]: readonly Instruction[]): string | null {
  return first?.p4?.startsWith(TRIGGER + CAPTURE_TRIGGER) ? first.p4.slice(TRIGGER.length) : null;
}

/**
 * Whether an INSERT has a single row, and only the change feed's triggers. Without those, SQLite
 * would check its foreign keys before it stores the row.
 */
export function isCapturedSingleInsert(database: Database, prepared: PreparedStatement): boolean {
  if (prepared.shape.insertTarget === null || prepared.columns !== null) return false;
  const [own = [], ...triggered] = splitPrograms(programOf(database, prepared));
  const isCaptured = triggered.length > 0 && triggered.every(captureTriggerOf);
  return isCaptured && !own.some(({ opcode }) => opcode === "InitCoroutine");
}

/**
 * Like `isAtomic`, for such an insert into a rowid table without FAIL. A trigger of the feed can
 * abort it, so SQLite keeps a statement journal.
 */
export function isAtomicCaptured(database: Database, prepared: PreparedStatement): boolean {
  if (!isCapturedSingleInsert(database, prepared)) return false;
  const [own = []] = splitPrograms(programOf(database, prepared));
  return own.every(
    ({ opcode }) => HARMLESS.has(opcode) || WRITING.has(opcode) || /^(Program|Fk.*)$/.test(opcode),
  );
}
