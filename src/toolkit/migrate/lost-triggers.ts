/**
 * Detects triggers that a migration loses by rebuilding their table, as Drizzle and Prisma do to
 * alter a column.
 */

import type { Database, Transaction } from "../../client/index.ts";
import { foldCase, HEAD_TOKENS, nameAt, placedStatements, wordOf } from "../../model/tokenizer.ts";
import { terminalText } from "../../std/terminal-text.ts";
import type { Migration } from "./migration-files.ts";

interface SchemaObject {
  readonly type: string;
  readonly name: string;
  readonly parent: string;
}

/** A warning is emitted once per process, however many databases are migrated. */
const emitted = new Set<string>();

/** Follows one run of migrations. It reads the schema only if one of them drops a table. */
export class LostTriggers {
  readonly #db: Database | Transaction;
  readonly #migrations: readonly Migration[];
  /**
   * The triggers of dropped tables by name, except those that the same or a later migration drops
   * explicitly.
   */
  readonly #atRisk = new Map<string, { readonly table: string; readonly path: string }>();

  constructor(db: Database | Transaction, migrations: readonly Migration[]) {
    this.#db = db;
    this.#migrations = migrations;
  }

  /** Records the triggers that the migration is about to drop along with their tables. */
  async before(migration: Migration): Promise<void> {
    const tables = droppedBy(migration, "table");
    if (tables.length === 0) return;
    const remaining = this.#migrations.slice(this.#migrations.indexOf(migration));
    const intended = remaining.flatMap((each) => droppedBy(each, "trigger"));
    for (const { type, name, parent } of await this.#schema()) {
      if (type === "trigger" && tables.includes(parent) && !intended.includes(name))
        this.#atRisk.set(name, { table: parent, path: migration.path });
    }
  }

  /** Emits a warning for each recorded trigger that is missing although its table exists. */
  async warn(): Promise<void> {
    if (this.#atRisk.size === 0) return;
    const existing = new Set((await this.#schema()).map(({ type, name }) => `${type} ${name}`));
    for (const [name, { table, path }] of this.#atRisk) {
      if (existing.has(`trigger ${name}`) || !existing.has(`table ${table}`)) continue;
      const message =
        `${path} rebuilds the table ${table}, which drops its trigger ${name}: ` +
        "add a migration that creates the trigger again, or that confirms the loss with DROP TRIGGER IF EXISTS";
      if (emitted.has(message)) continue;
      emitted.add(message);
      process.emitWarning(terminalText(message), {
        type: "BalsaWarning",
        code: "BALSA_LOST_TRIGGER",
      });
    }
  }

  async #schema(): Promise<SchemaObject[]> {
    const rows = await this.#db
      .prepare("SELECT type, name, tbl_name FROM sqlite_schema")
      .raw()
      .all();
    return rows.map(([type, name, parent]) => {
      return { type: `${type}`, name: foldCase(`${name}`), parent: foldCase(`${parent}`) };
    });
  }
}

/** Returns the names in a migration's DROP statements, in lower case. */
function droppedBy({ sql }: Migration, type: "table" | "trigger"): string[] {
  return [...placedStatements(sql, HEAD_TOKENS)].flatMap(({ text, tokens }) => {
    const isDrop = wordOf(text, tokens[0]) === "drop" && wordOf(text, tokens[1]) === type;
    return isDrop ? (nameAt(text, tokens.at(-1)) ?? []) : [];
  });
}
