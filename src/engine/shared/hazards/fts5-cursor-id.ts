/**
 * Finds statements whose result depends on FTS5's cursor ids, which a counter in the connection
 * assigns.
 *
 * The hidden column that is named after a full-text table holds that id. It is safe only as the
 * subject of a search, which does not read it, and as the first argument of an auxiliary function
 * such as bm25(), which looks the cursor up.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { onlyStatement, quoteName, tokenize } from "../../../model/tokenizer.ts";
import { compile, type Instruction, splitPrograms } from "../statement/bytecode.ts";
import {
  FTS5_AUXILIARY,
  type Fts5CursorFacts,
  mayUseCursorId,
  operandsOf,
} from "../statement/schema-facts.ts";
import { type StatementShape, shapeOf } from "../statement/statement-shape.ts";
import { isCompileError } from "./column-names.ts";

/** The flag of a column that an UPDATE passes on unchanged. */
const UNCHANGED = 1n;

/**
 * Whether the statement, with its views and triggers, depends on a cursor id. `text` is the text
 * that SQLite executes.
 */
export function usesCursorId(
  database: Database,
  shape: StatementShape,
  text: string,
  facts: Fts5CursorFacts,
): boolean {
  if (shape.pragma !== null || shape.explain) return false;
  if (!facts.mayUseCursorId) {
    if (
      !mayUseCursorId(facts.fts5Tables, (name) => shape.names.has(name) || shape.strings.has(name))
    )
      return false;
    const operands = operandsOf(text, tokenize(text));
    if (!mayUseCursorId(facts.fts5Tables, (name) => operands.has(name))) return false;
  }
  return dependsOnId(database, compile(database, shape, text), facts);
}

/**
 * FTS5 reads external content with queries of its own.
 * @throws BalsaError REFUSED if those depend on a cursor id
 */
export function refuseCursorIdAsContent(database: Database, facts: Fts5CursorFacts): void {
  const columnsOf = database
    .prepare<[string], string>("SELECT name FROM temp.pragma_table_info(?, 'main')")
    .pluck();
  for (const { name, table, key } of facts.externalContents) {
    const program = orNothing(() => {
      const columns = [key, ...columnsOf.all(name)].map((column) => `t.${quoteName(column)}`);
      return programOfText(database, `SELECT ${columns.join()} FROM main.${quoteName(table)} t`);
    });
    if (dependsOnId(database, program, facts)) throw cursorIdRefused();
  }
}

export function cursorIdRefused(): BalsaError {
  const message =
    "the hidden column that is named after a full-text table differs between nodes: in a write, use it only with MATCH and as " +
    "the first argument of functions such as bm25(), and select rowid or a declared column instead";
  return new BalsaError("REFUSED", message);
}

function dependsOnId(
  database: Database,
  instructions: readonly Instruction[],
  facts: Fts5CursorFacts,
): boolean {
  if (!instructions.some(({ opcode }) => opcode === "VOpen")) return false;
  // The bytecode identifies a virtual table by its address, and a column by its number.
  const hidden = new Map(
    facts.fts5Tables.map(quoteName).map((table) => {
      const program = orNothing(() =>
        programOfText(database, `SELECT ${table} FROM main.${table}`),
      );
      const find = (wanted: string) => program.find(({ opcode }) => opcode === wanted);
      return [find("VOpen")?.p4, find("VColumn")?.p2];
    }),
  );
  return splitPrograms(instructions).some((program) => {
    const opened = program.filter(({ opcode }) => opcode === "VOpen");
    const hiddenOf = new Map(opened.map(({ p1, p4 }) => [p1, hidden.get(p4)]));
    /** The registers that hold an id which no auxiliary function has received yet. */
    const ids = new Set<bigint>();
    for (const { opcode, p1, p2, p3, p4, p5 } of program) {
      const isColumn = opcode === "VColumn" || opcode === "Column";
      if (opcode === "Function" && FTS5_AUXILIARY.includes(p4?.split("(")[0] ?? "")) {
        if (!ids.delete(p2)) return true;
      } else if (ids.has(p3) || (!isColumn && ids.has(p2))) return true;
      if (opcode === "VColumn" && hiddenOf.get(p1) === p2 && (p5 & UNCHANGED) === 0n) ids.add(p3);
    }
    return ids.size > 0;
  });
}

function programOfText(database: Database, text: string): Instruction[] {
  return compile(database, shapeOf(onlyStatement(text)), text);
}

/** A query that does not compile cannot read anything. */
function orNothing(compileQuery: () => Instruction[]): Instruction[] {
  try {
    return compileQuery();
  } catch (error) {
    if (isCompileError(error)) return [];
    throw error;
  }
}
