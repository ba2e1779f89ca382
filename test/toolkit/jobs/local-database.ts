/**
 * The part of the client that the job queue uses, on an in-memory SQLite database whose log time
 * the test controls.
 */

import { EventEmitter, on } from "node:events";
import Sqlite from "better-sqlite3";
import type { Database, StatementInput, Transaction } from "../../../src/client/index.ts";

/** Converts integers to numbers where that is exact, as the client does. */
function withAutoIntegers(row: object): object {
  const convert = (value: unknown) =>
    typeof value === "bigint" && Number.isSafeInteger(Number(value)) ? Number(value) : value;
  return Object.fromEntries(Object.entries(row).map(([name, value]) => [name, convert(value)]));
}

export class LocalJobDatabase {
  readonly sqlite = new Sqlite(":memory:");
  nowMs = Date.parse("2027-01-01T00:00:00Z");
  /** The number of batches that were executed. */
  batches = 0;
  /** Runs before a batch, and can throw to reject it, or return a promise to delay it. */
  beforeBatch: (statements: StatementInput[]) => unknown = () => {};
  /** Runs after a batch has taken effect, and can throw to simulate a lost response. */
  afterBatch: () => void = () => {};
  readonly #changes = new EventEmitter().setMaxListeners(0);

  readonly #name: string;

  constructor(name = "main") {
    this.#name = name;
    this.sqlite.function("unixepoch", (_modifier) => this.nowMs / 1_000);
  }

  get db(): Database & Transaction {
    const prepare = (sql: string, signal?: AbortSignal) => ({
      with: (options: { signal: AbortSignal }) => prepare(sql, options.signal),
      all: async (args: object) => this.#execute({ sql, args }).rows,
      run: async (args: object) => this.#execute({ sql, args }),
      watch: (args: object) => this.#watch(sql, args, signal),
    });
    const client = {
      served: {},
      databaseName: this.#name,
      with: () => client,
      prepare,
      exec: async (sql: string) => this.sqlite.exec(sql),
      batch: async (statements: StatementInput[]) => {
        const delay = this.beforeBatch(statements);
        if (delay instanceof Promise) await delay;
        const results = this.sqlite.transaction(() =>
          statements.map((one) => this.#execute(one)),
        )();
        this.batches += 1;
        this.afterBatch();
        return results;
      },
    };
    return client as unknown as Database & Transaction;
  }

  #execute({ sql, args = {} }: { sql: string; args?: object | undefined }) {
    const statement = this.sqlite.prepare(sql);
    const toSqlite = (value: unknown) =>
      typeof value === "boolean" || Number.isInteger(value) ? BigInt(value as number) : value;
    const bound = Object.fromEntries(
      Object.entries(args).map(([name, value]) => [name, toSqlite(value)]),
    );
    if (!statement.readonly) queueMicrotask(() => this.#changes.emit("change"));
    if (statement.reader) {
      const rows = statement.safeIntegers().all(bound) as object[];
      return { rows: rows.map(withAutoIntegers), changes: 0 };
    }
    return { rows: [], changes: statement.run(bound).changes };
  }

  async *#watch(sql: string, args: object, signal: AbortSignal | undefined) {
    const changes = on(this.#changes, "change", signal === undefined ? {} : { signal });
    try {
      let last: string | null = null;
      do {
        const { rows } = this.#execute({ sql, args });
        if (JSON.stringify(rows) === last) continue;
        last = JSON.stringify(rows);
        yield { rows };
      } while (!(await changes.next()).done);
    } finally {
      await changes.return?.();
    }
  }
}
