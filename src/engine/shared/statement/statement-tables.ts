/**
 * Finds the tables that statements read and write, for live queries
 * (docs/decisions/reads.md#live-queries).
 */

import type { Database } from "better-sqlite3";
import { FEED_TABLE } from "../../../model/changes.ts";
import { FEED_TABLES } from "../sqlite/own-tables.ts";
import { type Instruction, instructionsOf } from "./bytecode.ts";
import { KEEP_TEXT, type PreparedStatement } from "./prepared-statement.ts";
import { COUNTED_VERBS } from "./statement-shape.ts";

/**
 * Beyond this many different statements in one commit, analyzing them would slow down the writer
 * too much.
 */
const STATEMENTS_MAX = 100;

/** The same goes for a longer program, because a write is analyzed outside its time limit. */
const INSTRUCTIONS_MAX = 10_000;

const TABLES_AT = `
  SELECT tbl_name FROM temp.json_each(?) LEFT JOIN main.sqlite_schema ON rootpage = value ORDER BY 1`;

/** A schema change empties the statement caches, so an entry here never outlives its schema. */
const analyzed = new WeakMap<PreparedStatement, readonly string[] | null>();

/**
 * Returns the tables that a query reads, or that a write changes, including through views, triggers
 * and foreign key actions. Returns null if they cannot be determined.
 */
export function tablesOf(
  database: Database,
  prepared: PreparedStatement,
): readonly string[] | null {
  let tables = analyzed.get(prepared);
  if (tables === undefined) {
    tables = analyze(database, prepared);
    analyzed.set(prepared, tables);
  }
  return tables;
}

function analyze(database: Database, prepared: PreparedStatement): readonly string[] | null {
  if (!accessesOnlyRows(prepared)) return null;
  const rootPage = prepared.class === "replicated" ? writtenPage : readPage;
  try {
    const pages = new Set<bigint>();
    let count = 0;
    for (const step of instructionsOf(database, prepared)) {
      if (++count > INSTRUCTIONS_MAX) return null;
      const page = rootPage(step);
      if (page !== null) pages.add(page);
    }
    const names = database.prepare<[string], string | null>(TABLES_AT).pluck(true);
    const tables = names.all(`[${[...pages].join()}]`);
    if (!tables.every((name) => name !== null)) return null;
    return [...new Set(tables)].filter((name) => !FEED_TABLES.includes(name));
  } catch {
    // The statement itself has already compiled, and a failed analysis must not stop the writer.
    return null;
  }
}

function accessesOnlyRows({ shape: { verb, explain } }: PreparedStatement): boolean {
  return !explain && (verb === "select" || verb === "with" || COUNTED_VERBS.has(verb));
}

/** Stands for a virtual table, which may access any other table. No table has this root page. */
const UNKNOWN_PAGE = -1n;

function readPage({ opcode, p2 }: Instruction): bigint | null {
  if (opcode === "OpenRead" || opcode === "ReopenIdx") return p2;
  return opcode === "VOpen" ? UNKNOWN_PAGE : null;
}

function writtenPage({ opcode, p1, p2 }: Instruction): bigint | null {
  if (opcode === "OpenWrite") return p2;
  if (opcode === "Clear") return p1;
  return opcode === "VUpdate" ? UNKNOWN_PAGE : null;
}

/**
 * Collects the writes of one connection. They are analyzed only on request, so this costs little
 * unless a query is watched.
 */
export class WrittenTables {
  readonly #database: Database;
  readonly #epoch: () => number;
  /** The writes since the last call to `take`, or null if any table may have changed. */
  #writes: Set<PreparedStatement> | null = null;
  #takenIn = 0;
  #hasFeedGrown = false;

  /** @param epoch returns a number that changes with every pragma that affects compilation */
  constructor(database: Database, epoch: () => number) {
    this.#database = database;
    this.#epoch = epoch;
  }

  /** Records a write before it is executed. */
  add(prepared: PreparedStatement): void {
    const writes = this.#writes;
    if (writes === null || writes.has(prepared)) return;
    const isCheap = writes.size < STATEMENTS_MAX && prepared.shape.text.length <= KEEP_TEXT;
    if (isCheap && accessesOnlyRows(prepared)) writes.add(prepared);
    else this.#writes = null;
  }

  addFeed(): void {
    this.#hasFeedGrown = true;
  }

  /** Records that any table may have changed. */
  addAll(): void {
    this.#writes = null;
  }

  /**
   * Returns the tables that may have changed since the last call, or null if any table may have.
   */
  take(): string[] | null {
    const writes = this.#writes;
    const takenIn = this.#takenIn;
    const feed = this.#hasFeedGrown ? [FEED_TABLE] : [];
    this.#hasFeedGrown = false;
    this.#writes = new Set();
    this.#takenIn = this.#epoch();
    // After a pragma, a write may compile without the foreign key actions or triggers that it ran
    // with.
    if (writes === null || takenIn !== this.#takenIn) return null;
    const tables = [...writes].flatMap((prepared) => tablesOf(this.#database, prepared));
    return tables.every((name) => name !== null) ? [...new Set(tables), ...feed] : null;
  }
}
