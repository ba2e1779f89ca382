/**
 * A `Database` that records its operations for `assertNoStaleReads`.
 *
 * Each operation is recorded with its start and end times and the log index of the state that it
 * read or wrote. Nodes return this index with every result.
 */

import { inspect } from "node:util";
import type { Database, RowIterator, Statement, Transaction } from "../client/index.ts";
import { type SqlTag, tagOf } from "../client/statement/query.ts";
import { checkFunction } from "../client/transaction/transaction.ts";
import type { TransactionStatement } from "../client/transaction/transaction-statement.ts";
import { type Given, toArgs } from "../model/args.ts";
import { routeOf } from "../model/statement-route.ts";
import { performance } from "../std/timers.ts";

/**
 * A successful operation. Failed operations are not recorded because they may or may not have taken
 * effect.
 */
export interface RecordedOperation {
  readonly kind: "read" | "write";
  /** A description for reports. */
  readonly text: string;
  /** Based on `performance.now()`, adjusted so that timestamps are unique within the process. */
  readonly invokedAt: number;
  readonly returnedAt: number;
  /** For a read, the last log entry that it saw. For a write, its own log entry. */
  readonly index: number;
  /** ID of the node that served a read, or 0 for a write. */
  readonly node: number;
}

/** Maximum number of operations in a recording. A full recording uses about 100 MB. */
const OPERATIONS_MAX = 500_000;

export class Recording {
  readonly operations: RecordedOperation[] = [];
  /** Whether operations were dropped because the limit was reached. */
  isFull = false;

  add(operation: Omit<RecordedOperation, "returnedAt">): void {
    if (this.operations.length < OPERATIONS_MAX) {
      this.operations.push({ ...operation, returnedAt: tick() });
    } else {
      this.isFull = true;
    }
  }
}

const recordings = new WeakMap<Database, Recording>();

/** @returns undefined if the database does not come from `record` */
export function recordingOf(db: Database): Recording | undefined {
  return recordings.get(db);
}

/**
 * Wraps a client so that its operations are recorded for `assertNoStaleReads`. Pass the result to
 * your service instead of `db`. At most 500,000 operations are recorded, and blob operations and
 * procedure calls are not included.
 *
 * @example
 * const db = record(cluster.connect());
 * await db.transaction(transfer);
 * assertNoStaleReads(db);
 */
export function record(db: Database): Database {
  return recordedDatabase(db, recordingOf(db) ?? new Recording());
}

function recordedDatabase(db: Database, recording: Recording): Database {
  const recorded: Database = override(db, {
    get sql(): SqlTag {
      return tagOf(recorded);
    },
    prepare: (sql: string) => recordedStatement(db.prepare(sql), recording),
    with: (...options: Parameters<Database["with"]>) =>
      recordedDatabase(db.with(...options), recording),
    database: (name: string) => recordedDatabase(db.database(name), recording),
    async exec(...given: Parameters<Database["exec"]>) {
      const invokedAt = tick();
      const result = await db.exec(...given);
      const { index } = result;
      recording.add({ kind: "write", text: textOf(given[0]), invokedAt, index, node: 0 });
      return result;
    },
    async batch(...given: Parameters<Database["batch"]>) {
      const invokedAt = tick();
      const results = await db.batch(...given);
      const text = textOf(given[0].map(({ sql }) => sql).join("; "));
      const [first] = results;
      if (first !== undefined) {
        recording.add({ kind: "write", text, invokedAt, index: first.index, node: 0 });
      }
      return results;
    },
    async transaction(...[run, options]: Parameters<Database["transaction"]>) {
      checkFunction(run);
      const invokedAt = tick();
      let served = { index: 0, node: 0 };
      let steps = new Steps();
      const observed = async (tx: Transaction) => {
        steps = new Steps();
        const result = await run(recordedTransaction(tx, steps));
        served = tx.served;
        return result;
      };
      const result = await db.transaction(observed, options);
      const text = `transaction: ${steps}`;
      if (options?.readOnly !== true) {
        // This is the transaction's own entry, or a later one that this client has already seen.
        recording.add({ kind: "write", text, invokedAt, index: db.seenIndex, node: 0 });
      } else if (served.node !== 0) {
        const { index, node } = served;
        recording.add({ kind: "read", text, invokedAt, index, node });
      }
      return result;
    },
  });
  recordings.set(recorded, recording);
  return recorded;
}

/** The first statements of a transaction, for reports. */
class Steps {
  readonly #texts: string[] = [];
  #count = 0;

  /** Records a statement if it succeeds. Returns the same promise. */
  add<T>(result: Promise<T>, text: () => string): Promise<T> {
    const succeeded = () => {
      this.#count += 1;
      if (this.#count <= STEPS_SHOWN_MAX) this.#texts.push(text());
    };
    result.then(succeeded, () => {});
    return result;
  }

  toString(): string {
    const rest = this.#count - this.#texts.length;
    return [...this.#texts, ...(rest > 0 ? [`… and ${rest} more`] : [])].join("; ");
  }
}

function recordedTransaction(tx: Transaction, steps: Steps): Transaction {
  const recorded: Transaction = override(tx, {
    get sql(): SqlTag {
      return tagOf(recorded);
    },
    prepare: (sql: string) => recordedStep(tx.prepare(sql), steps),
    exec: (...given: Parameters<Transaction["exec"]>) =>
      steps.add(tx.exec(...given), () => textOf(given[0])),
    batch: (...given: Parameters<Transaction["batch"]>) =>
      steps.add(tx.batch(...given), () => textOf(given[0].map(({ sql }) => sql).join("; "))),
    transaction(...[run, ...extra]: Parameters<Transaction["transaction"]>) {
      checkFunction(run);
      return tx.transaction((inner) => run(recordedTransaction(inner, steps)), ...extra);
    },
  });
  return recorded;
}

function recordedStep<R>(
  statement: TransactionStatement<R>,
  steps: Steps,
): TransactionStatement<R> {
  const recorded = (name: "run" | "get" | "all" | "query") => {
    return (...given: Given) => {
      const result: Promise<unknown> = statement[name](...given);
      return steps.add(result, () => textOf(statement.source, given));
    };
  };
  return override(statement, {
    raw: (isOn?: true) => recordedStep(statement.raw(isOn), steps),
    pluck: (isOn?: true) => recordedStep(statement.pluck(isOn), steps),
    safeIntegers: (isOn?: true) => recordedStep(statement.safeIntegers(isOn), steps),
    run: recorded("run"),
    get: recorded("get"),
    all: recorded("all"),
    query: recorded("query"),
    async *iterate(...given: Given) {
      yield* (await recorded("all")(...given)) as R[];
    },
  });
}

function recordedStatement<R>(statement: Statement<R>, recording: Recording): Statement<R> {
  const { source } = statement;
  const route = routeOf(source);
  const kind = route === "read" ? "read" : "write";
  const add = (given: Given, invokedAt: number, index: number, node: number) => {
    recording.add({ kind, text: textOf(source, given), invokedAt, index, node });
  };
  const query = async (...given: Given) => {
    const invokedAt = tick();
    const result = await statement.query(...given);
    add(given, invokedAt, result.index, result.node ?? 0);
    return result;
  };
  const iterate = (...given: Given): RowIterator<R> => {
    const rows = statement.iterate(...given);
    let invokedAt = 0;
    return override(rows, {
      async next() {
        const isFirst = invokedAt === 0;
        if (isFirst) invokedAt = tick();
        const result = await rows.next();
        // For a write, `served` is null, so there is no index to record.
        if (isFirst && rows.served !== null) {
          add(given, invokedAt, rows.served.index, rows.served.node);
        }
        return result;
      },
      [Symbol.asyncIterator]() {
        return this;
      },
    });
  };
  return override(statement, {
    with: (...options: Parameters<Statement["with"]>) =>
      recordedStatement(statement.with(...options), recording),
    raw: (isOn?: true) => recordedStatement(statement.raw(isOn), recording),
    pluck: (isOn?: true) => recordedStatement(statement.pluck(isOn), recording),
    safeIntegers: (isOn?: true) => recordedStatement(statement.safeIntegers(isOn), recording),
    async run(...given: Given) {
      const invokedAt = tick();
      const result = await statement.run(...given);
      add(given, invokedAt, result.index, 0);
      return result;
    },
    async get(...given: Given) {
      if (route === "write") return statement.get(...given);
      if (route === "returning") return (await query(...given)).rows[0];
      for await (const row of iterate(...given)) return row;
      return undefined;
    },
    all: async (...given: Given) =>
      route === "write" ? statement.all(...given) : (await query(...given)).rows,
    query,
    iterate,
  });
}

/**
 * Overrides methods of an object through a proxy, because an instance with private fields cannot be
 * copied.
 */
function override<T extends object>(object: T, methods: object): T {
  return new Proxy(object, {
    get(target, name) {
      if (Object.hasOwn(methods, name)) return Reflect.get(methods, name);
      const value: unknown = Reflect.get(target, name, target);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}

const STEPS_SHOWN_MAX = 10;
const SQL_LENGTH_MAX = 300;
const SHORT = { breakLength: Infinity, depth: 2, maxArrayLength: 10, maxStringLength: 50 };

function textOf(sql: string, given: Given = []): string {
  const text = sql.trim().replaceAll(/\s+/g, " ");
  const short = text.length > SQL_LENGTH_MAX ? `${text.slice(0, SQL_LENGTH_MAX)}…` : text;
  const args = toArgs(given);
  return Object.keys(args).length === 0 ? short : `${short}  ${inspect(args, SHORT)}`;
}

let last = 0;

/** Returns a strictly increasing timestamp, so that events in the same turn keep their order. */
function tick(): number {
  last = Math.max(performance.now(), last + 1e-6);
  return last;
}
