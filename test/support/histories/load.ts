/**
 * Clients that write and read under load, and record their operations for linearizability.ts.
 *
 * They access contended rows and append-only lists through every node.
 */

import { strictEqual } from "node:assert";
import { setTimeout as pause } from "node:timers/promises";
import {
  BalsaError,
  type ConnectOptions,
  type Database,
  SqlError,
} from "../../../src/client/index.ts";
import { askPorcupine, hasGo } from "../../soak/porcupine/porcupine.ts";
import { isSoak } from "../runner/cases.ts";
import { randomOf } from "../runner/random.ts";
import { History, type Pending } from "./history.ts";
import { assertLinearizable } from "./linearizability.ts";
import {
  appendList,
  type ListOperation,
  type RegisterOperation,
  register,
} from "./linearizability-models.ts";

export interface LoadOptions {
  /**
   * The number of clients (default 12). A third of them connect to all nodes, and the others to one
   * node each.
   */
  readonly clients?: number;
  /** The number of rows in use at any time (default 12). */
  readonly keys?: number;
  /**
   * The number of operations on a row before it is replaced, which keeps its history short enough
   * to check (default 400).
   */
  readonly operationsPerKey?: number;
  /** The longest that a client pauses between two operations, in milliseconds (default 20). */
  readonly paceMs?: number;
  /** The deadline of each call (default 2,500). */
  readonly deadlineMs?: number;
  /** The relative frequency of each kind of operation. */
  readonly mix?: Mix;
  readonly seed?: number;
  /**
   * Whether to occupy one of the leader's readers part of the time. With `--readers-max 1`, reads
   * then move to followers.
   */
  readonly occupiesLeader?: boolean;
}

export interface LoadTarget {
  readonly ids: readonly number[];
  connect(options: Partial<ConnectOptions> & { readonly only?: number }): Database;
}

export type Mix = { readonly [kind in RegisterOperation["kind"] | "list"]: number };

const MIX: Mix = {
  read: 40,
  write: 18,
  insert: 13,
  delete: 7,
  "compare-and-set": 10,
  list: 12,
};

const SCHEMA = `
  CREATE TABLE IF NOT EXISTS cell (k TEXT PRIMARY KEY, v INTEGER NOT NULL) WITHOUT ROWID;
  CREATE TABLE IF NOT EXISTS list (k TEXT PRIMARY KEY, items TEXT NOT NULL);
`;
const SQL = {
  read: "SELECT v FROM cell WHERE k = ?",
  write: "INSERT INTO cell VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
  insert: "INSERT INTO cell VALUES (?, ?)",
  "compare-and-set": "UPDATE cell SET v = ? WHERE k = ? AND v = ?",
  delete: "DELETE FROM cell WHERE k = ?",
  append: `INSERT INTO list VALUES (?, ?)
    ON CONFLICT (k) DO UPDATE SET items = items || ' ' || excluded.items`,
  readList: "SELECT items FROM list WHERE k = ?",
};

/**
 * A new list is started after this many appends, because the cost of reading a list grows with its
 * length.
 */
const APPENDS_PER_LIST = 60;

const OCCUPIED_MS = 200;

interface Start {
  readonly client: string;
  readonly key: string;
}

export class Load {
  readonly registers = new History<RegisterOperation>();
  readonly lists = new History<ListOperation>();
  /** The number of failures, by code and outcome. */
  readonly failures = new Map<string, number>();
  /** Results that must not occur, whatever faults are injected. */
  readonly anomalies: string[] = [];
  /** The number of operations that have received a response. */
  answered = 0;
  /**
   * The number of reads that a client of all nodes received from a follower while the leader was
   * occupied.
   */
  spreadReads = 0;
  /** The node whose reader is occupied, or null if there is none. */
  #occupied: number | null = null;
  readonly #options: Required<LoadOptions>;
  readonly #random: () => number;
  readonly #databases: Database[] = [];
  #loops: Promise<void>[] = [];
  #isOver = false;
  #started = 0;
  #appended = 0;
  #value = 0;

  constructor(cluster: LoadTarget, options: LoadOptions = {}) {
    this.#options = {
      clients: 12,
      keys: 12,
      operationsPerKey: 400,
      paceMs: 20,
      deadlineMs: 2_500,
      mix: MIX,
      seed: 1,
      occupiesLeader: false,
      ...options,
    };
    this.#random = randomOf(this.#options.seed);
    const { ids } = cluster;
    for (let at = 0; at < this.#options.clients; at += 1) {
      const only = at % 3 === 0 ? undefined : ids[Math.floor(at / 3) % ids.length];
      const { deadlineMs } = this.#options;
      const rest = { deadlineMs, connectTimeoutMs: 500, silenceMs: 500 };
      this.#databases.push(cluster.connect(only === undefined ? rest : { only, ...rest }));
    }
  }

  async start(): Promise<void> {
    await this.#databases[0]?.exec(SCHEMA, { deadlineMs: 30_000 });
    this.#isOver = false;
    this.#loops = this.#databases.map((db, at) => this.#work(db, `c${at}`));
    if (this.#options.occupiesLeader) this.#loops.push(this.#occupyLeader());
  }

  /** Waits for pending operations. The clients stay open, so that `start` can resume the load. */
  async stop(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#loops);
  }

  /** Resolves when `count` more operations have received a response. */
  async progress(count: number, limitMs = 60_000): Promise<void> {
    const [from, began] = [this.answered, performance.now()];
    while (this.answered < from + count) {
      if (performance.now() - began > limitMs) {
        throw new Error(`only ${this.answered - from} of ${count} operations in ${limitMs} ms`);
      }
      await pause(10);
    }
  }

  /** Reads every row and list, so that lost writes are noticed. Call it after `stop`. */
  async readAll(): Promise<void> {
    const db = this.#databases[0] as Database;
    const client = "last reads";
    const cells = new Set(this.registers.operations().map(({ key }) => key));
    const lists = new Set(this.lists.operations().map(({ key }) => key));
    await Promise.all([
      ...[...cells].map((key) => this.#readCell(db, { client, key }, new Map())),
      ...[...lists].map((key) => this.#readList(db, { client, key })),
    ]);
  }

  /** Throws if there were anomalies, or if a history is not linearizable. Returns a summary. */
  expectLinearizable(): string {
    const all = [...new Set(this.anomalies)];
    if (all.length > 0) throw new Error(`unexpected results:\n${all.slice(0, 10).join("\n")}`);
    const cells = assertLinearizable(register, this.registers.operations());
    const lists = assertLinearizable(appendList, this.lists.operations());
    const unknown = cells.unknown + lists.unknown;
    const summary = `${cells.operations + lists.operations} operations, ${unknown} of unknown outcome`;
    if (!isSoak || !hasGo()) return summary;
    strictEqual(askPorcupine("register", this.registers.operations()), "Ok");
    strictEqual(askPorcupine("list", this.lists.operations()), "Ok");
    return `${summary}; Porcupine agrees`;
  }

  async #work(db: Database, client: string): Promise<void> {
    const seen = new Map<string, number>();
    while (!this.#isOver) {
      this.#started += 1;
      const kind = this.#draw();
      if (kind === "list") await this.#workOnList(db, client);
      else await this.#workOnCell(kind, db, client, seen);
      if (this.#options.paceMs > 0) await pause(this.#random() * this.#options.paceMs);
    }
  }

  /** Repeatedly holds a read-only transaction open, which keeps a reader process to itself. */
  async #occupyLeader(): Promise<void> {
    const db = this.#databases[0] as Database;
    while (!this.#isOver) {
      const held = db.transaction(
        async (tx) => {
          await tx.prepare("SELECT 1").get();
          this.#occupied = tx.served?.node ?? null;
          await pause(OCCUPIED_MS);
        },
        { readOnly: true },
      );
      await held.catch(() => {});
      this.#occupied = null;
      await pause(4 * OCCUPIED_MS);
    }
  }

  #draw(): keyof Mix {
    const { mix } = this.#options;
    const kinds = Object.keys(mix) as (keyof Mix)[];
    const total = kinds.reduce((sum, kind) => sum + mix[kind], 0);
    let left = this.#random() * total;
    for (const kind of kinds) {
      left -= mix[kind];
      if (left < 0) return kind;
    }
    return "read";
  }

  async #workOnCell(
    kind: RegisterOperation["kind"],
    db: Database,
    client: string,
    seen: Map<string, number>,
  ): Promise<void> {
    const { keys, operationsPerKey } = this.#options;
    const age = Math.floor(this.#started / (keys * operationsPerKey));
    const key = `k${Math.floor(this.#random() * keys)}.${age}`;
    const input = ++this.#value;
    const start = { client, key };
    switch (kind) {
      case "read":
        return this.#readCell(db, start, seen);
      case "write": {
        const pending = this.registers.invoke({ ...start, kind, input });
        return this.#settle(pending, async () => {
          await db.prepare(SQL.write).run([key, input]);
          return "ok";
        });
      }
      case "insert": {
        const pending = this.registers.invoke({ ...start, kind, input });
        return this.#settle(pending, () => insert(db, key, input));
      }
      case "delete": {
        const pending = this.registers.invoke({ ...start, kind, input: null });
        return this.#settle(pending, async () => {
          const { changes } = await db.prepare(SQL.delete).run([key]);
          return changes === 1 ? "ok" : "absent";
        });
      }
      case "compare-and-set": {
        const swap = { expected: seen.get(key) ?? 0, next: input };
        const pending = this.registers.invoke({ ...start, kind, input: swap });
        return this.#settle(pending, async () => {
          const { changes } = await db.prepare(SQL[kind]).run([input, key, swap.expected]);
          return changes === 1 ? "ok" : "differs";
        });
      }
    }
  }

  async #readCell(db: Database, start: Start, seen: Map<string, number>): Promise<void> {
    const pending = this.registers.invoke({ ...start, kind: "read", input: null });
    await this.#settle(pending, async () => {
      const row = await db.prepare<{ v: number }>(SQL.read).get([start.key]);
      if (row !== undefined) seen.set(start.key, row.v);
      return { value: row?.v ?? null };
    });
  }

  async #readList(db: Database, start: Start): Promise<void> {
    const pending = this.lists.invoke({ ...start, kind: "read", input: null });
    await this.#settle(pending, async () => {
      const { rows, node } = await db.prepare<{ items: string }>(SQL.readList).query([start.key]);
      const [row] = rows;
      const hasAllNodes = this.#databases.indexOf(db) % 3 === 0;
      if (hasAllNodes && (this.#occupied ?? node) !== node) this.spreadReads += 1;
      return { values: row === undefined ? [] : row.items.split(" ").map(Number) };
    });
  }

  async #workOnList(db: Database, client: string): Promise<void> {
    const key = `l${Math.floor(this.#appended / APPENDS_PER_LIST)}`;
    if (this.#random() < 0.4) return this.#readList(db, { client, key });
    this.#appended += 1;
    const input = ++this.#value;
    const pending = this.lists.invoke({ client, key, kind: "append", input });
    await this.#settle(pending, async () => {
      await db.prepare(SQL.append).run([key, `${input}`]);
      return "ok";
    });
  }

  async #settle<Op extends RegisterOperation | ListOperation>(
    pending: Pending<Op>,
    call: () => Promise<NonNullable<Op["output"]>>,
  ): Promise<void> {
    try {
      pending.returned(await call());
      this.answered += 1;
    } catch (error) {
      this.#fail(pending, error);
    }
  }

  #fail(pending: Pending<never>, error: unknown): void {
    if (!isA(BalsaError, error)) {
      this.anomalies.push(isA(SqlError, error) ? `${error.code} ${error.message}` : `${error}`);
      return;
    }
    const what = `${error.code} ${error.outcome}`;
    this.failures.set(what, (this.failures.get(what) ?? 0) + 1);
    if (["INTERNAL", "PROTOCOL", "INVALID_ARGUMENT", "REFUSED"].includes(error.code)) {
      this.anomalies.push(`${error.code} ${error.message}`);
    }
    if (error.outcome === "not-applied") pending.nothing();
    if (error.outcome === "applied") pending.applied();
  }
}

/** Compares names, because an embedded node's errors come from the built package. */
function isA<E extends Error>(kind: new (...args: never[]) => E, error: unknown): error is E {
  return error instanceof Error && error.name === kind.name;
}

async function insert(db: Database, key: string, value: number): Promise<"ok" | "exists"> {
  try {
    await db.prepare(SQL.insert).run([key, value]);
    return "ok";
  } catch (error) {
    if (isA(SqlError, error) && error.code === "SQLITE_CONSTRAINT_PRIMARYKEY") return "exists";
    throw error;
  }
}
