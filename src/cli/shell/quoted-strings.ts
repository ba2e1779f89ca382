/**
 * Finds strings in double quotes in a script's views and triggers. sqlite3 accepts them and nodes
 * do not, but SQLite compiles these objects only on use, so the script would succeed.
 */

import {
  END_OF_TRIAL,
  QUOTED_DEFINITION,
  statementThatUses,
  unresolvedName,
} from "../../client/adapter/double-quotes.ts";
import type { SqlConnection } from "../../client/adapter/sql-connection.ts";
import { BalsaError, SqlError } from "../../client/index.ts";
import { quoteName } from "../../model/tokenizer.ts";
import { LineError } from "./write-batcher.ts";

interface NewDefinition {
  readonly sql: string;
  readonly line: number;
}

export class QuotedStrings {
  readonly #connection: SqlConnection;
  /** The definitions that have not compiled yet, for example because a table is still missing. */
  readonly #unchecked = new Set<NewDefinition>();

  constructor(connection: SqlConnection) {
    this.#connection = connection;
  }

  /** Call this before each statement. @throws LineError if it would commit such a string */
  async before(sql: string, line: number): Promise<void> {
    if (/^(commit|end|release)\b/i.test(sql)) return this.check();
    if (!QUOTED_DEFINITION.test(sql)) return;
    const definition = { sql, line };
    this.#unchecked.add(definition);
    if (this.#connection.isInTransaction) return;
    const trial = (explain: string) =>
      this.#connection.step([{ sql }, { sql: explain }, { sql: END_OF_TRIAL }]).catch((error) => {
        if (!(error instanceof SqlError && error.message.includes("end_of_trial"))) throw error;
      });
    if (await this.#compile(definition, trial)) this.#unchecked.delete(definition);
  }

  /** Compiles the definitions that have been executed. @throws LineError */
  async check(): Promise<void> {
    for (const definition of this.#unchecked) {
      if (await this.#compile(definition, (explain) => this.#connection.queryRaw(explain)))
        this.#unchecked.delete(definition);
    }
  }

  /** Returns false after any other error in the SQL, which is left to its first real use. */
  async #compile(
    { sql, line }: NewDefinition,
    run: (explain: string) => Promise<unknown>,
  ): Promise<boolean> {
    try {
      await run(`EXPLAIN QUERY PLAN ${await statementThatUses(this.#connection, sql)}`);
      return true;
    } catch (error) {
      const name = unresolvedName(error);
      // The string may be in another view or trigger.
      if (name !== undefined && sql.includes(quoteName(name))) throw new LineError(error, line);
      const isRefused = error instanceof BalsaError && error.code === "REFUSED";
      if (error instanceof SqlError || isRefused) return false;
      throw error;
    }
  }
}
