/**
 * Lets the transaction of a dump exceed the size of a log entry. While it has only created and filled new tables, it can be
 * committed in parts, and undone by dropping them. See docs/decisions/shell-scripts.md.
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
  "the transaction is too large for one commit, so other clients see its new tables in parts; they are dropped if it fails\n";

export class DumpTransaction {
  readonly #connection: SqlConnection;
  /** Outside of the connection. */
  readonly #db: Database;
  readonly #output: Output;
  /** The tables that the open transaction has written. Null: there is none, or it has done something else. */
  #written: Set<string> | null = null;
  /** The tables of its committed parts. */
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
    // BEGIN also ends a transaction whose commit has failed.
    if (kind === "rollback" || kind === "begin") await this.#undo();
    if (kind === "begin") this.#written = new Set();
    return result;
  }

  /** Executes statements in the open transaction through `send`. */
  async run<T>(statements: readonly SplitStatement[], send: () => Promise<T>): Promise<T> {
    const tables = this.#written === null ? [null] : statements.map(tableOf);
    const isOther = tables.includes(null);
    // The rest cannot be split, so it gets a whole part.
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

  /** @returns false if that could not be undone */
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
      const why = `the transaction is too large for one commit, and a part of it fails with ${errorText(error)}`;
      throw new CliError(EXIT.failed, `${why}. Use balsa load`);
    }
    await this.#connection.query("BEGIN");
    this.#written = new Set();
    return true;
  }

  /** Rolls back an open transaction, with its committed parts. */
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

  /** Leaves the committed parts to the user. */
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

/** The only table that a statement creates, fills, indexes or drops; null for any other statement. */
function tableOf({ text, tokens }: SplitStatement): string | null {
  const words = tokens.slice(0, 9).map((token) => wordOf(text, token));
  const at = BEFORE_TABLE.exec(words.join(" "))?.[0].split(" ").length;
  if (at === undefined || isOperator(text, tokens[at], ".")) return null;
  // A query could see the writes of other clients between two parts.
  const hasQuery = /select/i.test(text) && tokens.some((token) => wordOf(text, token) === "select");
  const name = nameAt(text, tokens[at - 1]);
  return hasQuery || name?.startsWith("sqlite_") === true ? null : name;
}
