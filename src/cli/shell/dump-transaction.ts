/**
 * Allows a dump's transaction to exceed the size of a log entry. As long as it has only created and
 * filled new tables, it can be committed in parts and undone by dropping those tables. See
 * docs/decisions/operations.md#shell.
 */

import { BalsaError, type Database, SqlError } from "../../client/index.ts";
import type { SqlConnection } from "../../client/sql-connection.ts";
import type { Control } from "../../model/control-statement.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  type SplitStatement,
  wordOf,
} from "../../model/tokenizer.ts";
import { CliError, EXIT, errorText, type Output } from "../result.ts";

const IN_PARTS =
  "the transaction is too large for one commit, so other clients may see its new tables partly filled; a failure drops them\n";

export class DumpTransaction {
  readonly #connection: SqlConnection;
  /** A handle that runs statements outside the connection's transaction. */
  readonly #db: Database;
  readonly #output: Output;
  /**
   * Tables written by the open transaction, or null if there is no open transaction or it can no
   * longer be split.
   */
  #written: Set<string> | null = null;
  /** Tables written by the parts already committed. */
  readonly #committed = new Set<string>();

  constructor(connection: SqlConnection, db: Database, output: Output) {
    this.#connection = connection;
    this.#db = db;
    this.#output = output;
  }

  /** Executes BEGIN, COMMIT, ROLLBACK or a pragma through `send`. */
  async control<T>({ kind }: Control, send: () => Promise<T>): Promise<T> {
    const isEnd = kind === "commit" || kind === "rollback";
    if (isEnd || kind === "defer") this.#written = null;
    let result: T;
    try {
      result = await send();
    } catch (error) {
      const isUnknown = error instanceof BalsaError && error.outcome !== "not-applied";
      if (kind === "commit" && isUnknown) this.#reportParts("If the COMMIT has not taken effect");
      else if (isEnd) await this.#undo();
      throw error;
    }
    if (kind === "commit") this.#committed.clear();
    // BEGIN also cleans up after a transaction whose commit failed.
    if (kind === "rollback" || kind === "begin") await this.#undo();
    if (kind === "begin") this.#written = new Set();
    return result;
  }

  /** Executes statements in the open transaction through `send`. */
  async run<T>(statements: readonly SplitStatement[], send: () => Promise<T>): Promise<T> {
    const tables = this.#written === null ? [null] : statements.map(tableOf);
    const isOther = tables.includes(null);
    // The remainder cannot be split, so start it in a fresh part.
    if (isOther && this.#committed.size > 0) await this.#commitPart();
    const result = await send().catch(async (error: unknown) => {
      const isFull = error instanceof BalsaError && error.facts["limit"] === "requestBytes";
      if (isFull && (await this.#commitPart())) return send();
      throw error;
    });
    if (isOther) this.#written = null;
    for (const table of tables) if (table !== null) this.#written?.add(table);
    return result;
  }

  /**
   * Commits the writes so far and begins a new part. Returns false without committing if the part
   * could not be undone later.
   */
  async #commitPart(): Promise<boolean> {
    const written = this.#written;
    if (written === null || written.size === 0) return false;
    const before = await this.#db.prepare<{ name: string }>("SELECT name FROM sqlite_schema").all();
    const others = before
      .map(({ name }) => foldCase(name))
      .filter((name) => !this.#committed.has(name));
    this.#written = null;
    if (others.some((name) => written.has(name))) return false;
    if (this.#committed.size === 0) this.#output.err(IN_PARTS);
    for (const table of written) this.#committed.add(table);
    try {
      await this.#connection.query("COMMIT");
    } catch (error) {
      if (!(error instanceof SqlError)) throw error;
      const why = `the transaction is too large for one commit, and part of it failed with ${errorText(error)}`;
      throw new CliError(EXIT.failed, `${why}. Use balsa load`);
    }
    await this.#connection.query("BEGIN");
    this.#written = new Set();
    return true;
  }

  /** Rolls back an open transaction, including its committed parts. */
  async close(): Promise<void> {
    const rollBack = async () => {
      if (this.#connection.isInTransaction) await this.#connection.query("ROLLBACK");
    };
    await this.control({ kind: "rollback" }, rollBack);
  }

  async #undo(): Promise<void> {
    if (this.#committed.size === 0) return;
    await this.#db.exec(this.#drops()).catch((error: unknown) => {
      this.#reportParts(`Because of ${errorText(error)}`);
    });
    this.#committed.clear();
  }

  /** Prints instructions for removing the committed parts manually. */
  #reportParts(why: string): void {
    if (this.#committed.size === 0) return;
    this.#output.err(
      `${why}, parts of the transaction remain. To remove them, run:\n${this.#drops()}`,
    );
    this.#committed.clear();
  }

  #drops(): string {
    return [...this.#committed]
      .map((table) => `DROP TABLE IF EXISTS ${quoteName(table)};\n`)
      .join("");
  }
}

const BEFORE_TABLE =
  /^(?:insert into|create table(?: if not exists)?|drop table(?: if exists)?|create (?:unique )?index (?:if not exists )?\S* on) /;

/**
 * Returns the table that a statement creates, fills, indexes or drops, or null for any other
 * statement.
 */
function tableOf({ text, tokens }: SplitStatement): string | null {
  const words = tokens.slice(0, 9).map((token) => wordOf(text, token));
  const at = BEFORE_TABLE.exec(words.join(" "))?.[0].split(" ").length;
  if (at === undefined || isOperator(text, tokens[at], ".")) return null;
  // A query could see writes that other clients made between two parts.
  const hasQuery = /select/i.test(text) && tokens.some((token) => wordOf(text, token) === "select");
  const name = nameAt(text, tokens[at - 1]);
  return hasQuery || name?.startsWith("sqlite_") === true ? null : name;
}
