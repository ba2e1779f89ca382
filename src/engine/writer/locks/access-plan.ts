/**
 * Finds the rows and tables that a statement accesses, from its bytecode.
 *
 * It follows constants and parameters through the registers to the instructions that position a
 * cursor. An equality on a unique key accesses a row, and anything else accesses its whole table.
 * A mistake here can cause a wait or an abort, but never a wrong result.
 */

import type { SqliteValue } from "../../../wire/value-codec.ts";
import {
  captureTriggerOf,
  type Instruction,
  splitPrograms,
} from "../../shared/statement/bytecode.ts";
import type { LockedTable, TableKeys, Tree, UniqueKey } from "./table-keys.ts";

/** Where a value comes from. */
export type ValueTerm =
  | { readonly kind: "constant"; readonly value: SqliteValue }
  /** `at` counts from 0. */
  | { readonly kind: "parameter"; readonly at: number }
  /** The rowid or primary key of a row that the statement has already found or created. */
  | { readonly kind: "row"; readonly table: LockedTable }
  | { readonly kind: "unknown" };

/** The values that a register may have. */
type Terms = readonly ValueTerm[];

export interface KeyAccess {
  readonly table: LockedTable;
  readonly key: UniqueKey;
  /** The possible values of each column. All of them are constants or parameters. */
  readonly columns: readonly Terms[];
}

export interface AccessPlan {
  readonly rows: KeyAccess[];
  /** The names of the tables that are accessed in any other way. */
  readonly tables: Set<string>;
  /** The table for which SQLite chooses a rowid, if any of `given` is NULL. */
  generates: { readonly table: LockedTable; readonly given: Terms } | null;
  writes: boolean;
  /** The names of the tables that it writes to, other than by the insert in `generates`. */
  readonly changed: Set<string>;
}

/** Stands for all virtual tables, because the bytecode does not name them. */
export const VIRTUAL_TABLES = "\0virtual";
export const SEQUENCES = "sqlite_sequence";
/** Registers are not followed through longer programs. */
const INSTRUCTIONS_MAX = 2_000;
const UNKNOWN: Terms = [{ kind: "unknown" }];
const NULL: Terms = [{ kind: "constant", value: null }];

const words = (text: string) => new Set(text.split(/\s+/));
const OPENS = words("OpenRead OpenWrite ReopenIdx");
const SCANS = words("Count IfEmpty Last Rewind SeekGT SeekLT");
const PROBES = words("Found NoConflict NotExists NotFound SeekGE SeekLE SeekRowid");
const JUMPS = /^(Eq|Found|G[et]|Goto|Idx[GL][ET]|If.*|IsNull|L[et]|Ne|No(Conflict|t.+)|Seek.*)$/;
/** Instructions that compute a value, by the operand that names their output register. */
const COMPUTES = {
  p1: words("AddImm AggFinal Cast"),
  p2: words("BitNot Blob Count IsTrue Not Param RowData Sequence ZeroOrNull"),
  p3: words(`Add AggValue And BitAnd BitOr Concat Divide Function Multiply Or PureFunc Remainder
    ShiftLeft ShiftRight Subtract VColumn`),
} as const;

/** @param namesSequence whether the statement itself uses sqlite_sequence */
export function accessPlanOf(
  instructions: readonly Instruction[],
  keys: TableKeys,
  namesSequence: boolean,
): AccessPlan {
  const [tables, changed] = [new Set<string>(), new Set<string>()];
  const plan: AccessPlan = { rows: [], tables, generates: null, writes: false, changed };
  const [own = [], ...triggered] = splitPrograms(instructions);
  const isFollowed = captureTriggerOf(triggered[0] ?? [])?.endsWith("before_insert") === true;
  new ProgramReader(plan, keys, own, true).read(isFollowed ? 1 : 0);
  if (plan.generates !== null) changed.delete(plan.generates.table.name);
  if (!namesSequence) for (const names of [tables, changed]) names.delete(SEQUENCES);
  // The change feed needs no locks, because the commit repeats all steps.
  for (const program of triggered)
    if (captureTriggerOf(program) === null) new ProgramReader(plan, keys, program, false).read();
  return plan;
}

class ProgramReader {
  readonly #plan: AccessPlan;
  readonly #keys: TableKeys;
  readonly #program: readonly Instruction[];
  readonly #isStatement: boolean;
  /** A BEFORE trigger would see a reserved rowid, where SQLite shows it -1. */
  #triggersRun = 0;
  readonly #cursors = new Map<bigint, Tree | null>();
  /** The values in the temporary tables that have a single column, such as an IN list. */
  readonly #lists = new Map<bigint, Terms>();
  #registers = new Map<bigint, Terms>();
  /** The registers at the jumps to each later address. */
  readonly #jumps = new Map<bigint, Map<bigint, Terms>[]>();
  /** The registers with each row that a coroutine has produced, by the coroutine's register. */
  readonly #yields = new Map<bigint, Map<bigint, Terms>[]>();

  constructor(plan: AccessPlan, keys: TableKeys, program: readonly Instruction[], isOwn: boolean) {
    this.#plan = plan;
    this.#keys = keys;
    this.#program = program;
    this.#isStatement = isOwn;
  }

  /** @param ownTriggers how many of the first triggers belong to the change feed */
  read(ownTriggers = 0): void {
    this.#triggersRun = -ownTriggers;
    const program = this.#program;
    const isFollowed = program.length <= INSTRUCTIONS_MAX;
    // The first instruction jumps to the end, which loads the constants and then jumps back.
    const start = Number(program[0]?.p2 ?? 0);
    let skipped = 0n;
    for (const step of [...program.slice(start), ...program.slice(1, start)]) {
      // These instructions run only while a deferred foreign key is violated.
      if (step.opcode === "FkIfZero" && step.p2 > skipped) skipped = step.p2;
      if (step.addr < skipped) continue;
      if (isFollowed) this.#merge(this.#jumps.get(step.addr));
      this.#access(step);
      if (isFollowed) this.#follow(step);
    }
  }

  #access(step: Instruction): void {
    const { opcode, p1, p2, p3 } = step;
    const plan = this.#plan;
    const tree = this.#cursors.get(p1);
    if (opcode === "OpenWrite" || opcode === "Clear" || opcode === "VUpdate") this.#write(step);
    if (opcode === "Program") this.#triggersRun += 1;
    if (OPENS.has(opcode)) this.#cursors.set(p1, p3 === 0n ? this.#keys.treeAt(p2) : null);
    else if (opcode.startsWith("Open") || opcode === "SorterOpen") this.#cursors.delete(p1);
    else if (opcode === "Clear") this.#scan(this.#keys.treeAt(p1));
    else if (opcode === "VUpdate" || opcode === "VOpen") {
      // Otherwise it is a function such as json_each.
      if (this.#keys.facts.needsSavepoint) plan.tables.add(VIRTUAL_TABLES);
    } else if (tree == null) return;
    else if (SCANS.has(opcode)) this.#scan(tree);
    else if (PROBES.has(opcode)) this.#probe(step, tree);
    else if (opcode === "NewRowid" && tree.table.name !== SEQUENCES) {
      const isOptional = this.#program[Number(step.addr) - 1]?.opcode === "NotNull";
      const given = isOptional ? this.#get(p2) : NULL;
      if (this.#isStatement && this.#triggersRun <= 0)
        plan.generates = { table: tree.table, given };
      else this.#scan(tree);
    }
  }

  #write({ opcode, p1, p2, p3 }: Instruction): void {
    this.#plan.writes = true;
    if (opcode === "VUpdate") return void this.#plan.changed.add(VIRTUAL_TABLES);
    if (opcode === "OpenWrite" && p3 !== 0n) return;
    const tree = this.#keys.treeAt(opcode === "Clear" ? p1 : p2);
    if (tree !== null) this.#plan.changed.add(tree.table.name);
  }

  #scan(tree: Tree | null): void {
    if (tree !== null) this.#plan.tables.add(tree.table.name);
  }

  #probe(step: Instruction, tree: Tree): void {
    const { table, key } = tree;
    const [next, second] = this.#program.slice(Number(step.addr) + 1, Number(step.addr) + 3);
    // A parent row needs no lock, because a statement that removes it locks the child table.
    if (step.opcode === "Found" && violatesKey(next)) return;
    if (step.opcode === "NotExists" && next?.opcode === "Goto" && violatesKey(second)) return;
    const isRowid = step.opcode === "NotExists" || step.opcode === "SeekRowid";
    const isRange = step.opcode.startsWith("Seek") && !isRowid && !endsAtKey(step, next);
    if (key === null || isRange || (!isRowid && Number(step.p4) < key.length))
      return this.#scan(tree);
    const isFound = (term: ValueTerm) => term.kind === "row" && term.table === table;
    // NULL equals no key.
    const all = Array.from({ length: key.length }, (_, at) =>
      this.#get(step.p3 + BigInt(at)).filter((term) => term !== NULL[0]),
    );
    if (all.every((terms) => terms.every(isFound))) return;
    const columns = key.length === 1 ? all.map((terms) => terms.filter((t) => !isFound(t))) : all;
    const isKnown = ({ kind }: ValueTerm) => kind === "constant" || kind === "parameter";
    if (columns.every((terms) => terms.every(isKnown)))
      this.#plan.rows.push({ table, key, columns });
    else this.#scan(tree);
  }

  #follow(step: Instruction): void {
    const { opcode, addr, p1, p2, p3 } = step;
    const registers = this.#registers;
    const loaded = this.#loadedBy(step);
    if (loaded !== null) registers.set(p2, loaded);
    else if (opcode === "Null")
      for (let to = p2; to === p2 || to <= p3; to++) registers.set(to, NULL);
    else if (opcode === "Copy" || opcode === "Move") {
      const count = opcode === "Copy" ? p3 + 1n : p3;
      for (let at = 0n; at < count; at++) registers.set(p2 + at, this.#get(p1 + at));
    } else if (opcode === "Column") registers.set(p3, this.#columnOf(step));
    else if (opcode === "MakeRecord") registers.set(p3, p2 === 1n ? this.#get(p1) : UNKNOWN);
    else if (opcode === "RowSetAdd") registers.set(p1, this.#get(p2));
    else if (opcode === "RowSetRead") registers.set(p3, this.#get(p1));
    else if (opcode === "IdxInsert" || opcode === "Insert")
      this.#lists.set(p1, [...(this.#lists.get(p1) ?? []), ...this.#get(p2)]);
    else if (opcode === "Yield" && p2 > 0n) this.#merge(this.#yields.get(p1));
    else if (opcode === "Yield") this.#save(this.#yields, p1);
    else if (JUMPS.test(opcode) && p2 > addr) this.#save(this.#jumps, p2);
    for (const output of ["p1", "p2", "p3"] as const)
      if (COMPUTES[output].has(opcode)) registers.set(step[output], UNKNOWN);
  }

  /** Returns what an instruction loads into the register p2, or null if it is another kind. */
  #loadedBy({ opcode, p1, p4 }: Instruction): Terms | null {
    switch (opcode) {
      case "Variable":
        return [{ kind: "parameter", at: Number(p1) - 1 }];
      case "Integer":
        return [{ kind: "constant", value: p1 }];
      case "Int64":
        return [{ kind: "constant", value: BigInt(p4 ?? 0) }];
      case "Real":
        return [{ kind: "constant", value: Number(p4) }];
      case "String8":
        return [{ kind: "constant", value: p4 }];
      case "SCopy":
      case "IntCopy":
        return this.#get(p1);
      case "Rowid":
      case "IdxRowid":
      case "NewRowid": {
        const table = this.#cursors.get(p1)?.table;
        return table === undefined ? UNKNOWN : [{ kind: "row", table }];
      }
      default:
        return null;
    }
  }

  #columnOf({ p1, p2 }: Instruction): Terms {
    const tree = this.#cursors.get(p1);
    if (tree === undefined) return (p2 === 0n && this.#lists.get(p1)) || UNKNOWN;
    // SQLite copies the primary key of a WITHOUT ROWID table in order to find the row again.
    return tree !== null && tree.table.rowid === undefined
      ? [{ kind: "row", table: tree.table }]
      : UNKNOWN;
  }

  #get(register: bigint): Terms {
    return this.#registers.get(register) ?? UNKNOWN;
  }

  #save(states: Map<bigint, Map<bigint, Terms>[]>, key: bigint): void {
    states.set(key, [...(states.get(key) ?? []), new Map(this.#registers)]);
  }

  /** Adds the values that the registers have on other paths to this instruction. */
  #merge(states: readonly Map<bigint, Terms>[] = []): void {
    for (const state of states)
      for (const [register, terms] of state) {
        const own = this.#registers.get(register) ?? [];
        if (own !== terms) this.#registers.set(register, [...new Set([...own, ...terms])]);
      }
  }
}

const CONSTRAINT_FOREIGN_KEY = 787n;

function violatesKey(step: Instruction | undefined): boolean {
  return (
    step?.opcode === "FkCounter" || (step?.opcode === "Halt" && step.p1 === CONSTRAINT_FOREIGN_KEY)
  );
}

/** Whether the loop that begins with a seek ends after the entries that equal its key. */
function endsAtKey(seek: Instruction, next: Instruction | undefined): boolean {
  const isEnd = next?.opcode === (seek.opcode === "SeekGE" ? "IdxGT" : "IdxLT");
  return isEnd && next.p1 === seek.p1 && next.p3 === seek.p3 && next.p4 === seek.p4;
}
