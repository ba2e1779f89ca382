/**
 * Simulated clients that issue sequential numbered writes, both kinds of transaction, and
 * linearizable and session reads.
 */

import { LeaseWitness } from "../../src/client/call/lease-witness.ts";
import type { Failure } from "../../src/model/errors.ts";
import type {
  ExecuteSink,
  NodeService,
  QueryCall,
  QueryCallSink,
} from "../../src/ports/node-service.ts";
import type { StepKind } from "../../src/wire/generated/messages.ts";
import { decodeBatchResult, decodeRowChunk } from "../../src/wire/result-codec.ts";
import { encodeBatch, encodeStatement } from "../../src/wire/statement-codec.ts";
import { demand } from "./checkers/violation.ts";
import type { ClientHistory } from "./client-history.ts";
import { BEGIN } from "./refused-client.ts";
import { type SessionParts, SimSession } from "./sim-session.ts";
import type { Trace } from "./trace.ts";

export const SCHEMA = [
  "CREATE TABLE IF NOT EXISTS ledger (row INTEGER, counter INTEGER, noise INTEGER, at TEXT)",
  "CREATE TABLE IF NOT EXISTS counter (id INTEGER PRIMARY KEY, value INTEGER NOT NULL)",
];

const INSERT = "INSERT INTO ledger VALUES (?, ?, random(), datetime('now'))";
const SELECT = "SELECT coalesce(max(value), 0) AS value FROM counter WHERE id = ?";
const SET =
  "INSERT INTO counter VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET value = excluded.value";
const ROLL_BACK = "INSERT OR ROLLBACK INTO counter VALUES (-1, NULL)";
/** A step that fills a part of a large transaction. */
const FILL = `UPDATE ledger SET noise = random() WHERE rowid = last_insert_rowid() -- ${"x".repeat(99)}`;
const NOTHING = new Uint8Array(0);

export interface WorkloadParts extends SessionParts {
  readonly history: ClientHistory;
  readonly trace: Trace;
  /** Whether the nodes run SQLite. The model's transactions must lock rows. */
  readonly isSqlite: boolean;
  /** Returns a row number that is unique to this write. */
  nextRow(): number;
  /** Sends a linearizable read that the client confirms. The clients share their probes. */
  readProbed(node: NodeService, call: QueryCall, sink: QueryCallSink): void;
}

export class SimClient extends SimSession {
  readonly #parts: WorkloadParts;
  /**
   * The counters in this client's database. No other database has them, so one history covers all
   * databases.
   */
  readonly #keys: readonly number[];
  readonly #id: number;
  /** The highest index that a read has reported, and the highest value read from each counter. */
  #readIndex = 0;
  readonly #readValues = new Map<number, number>();
  /** The lease of each connection. The client's clock is exact. */
  readonly #leases = new WeakMap<NodeService, LeaseWitness>();

  constructor(parts: WorkloadParts, id: number, keys: readonly number[]) {
    super(parts);
    this.#parts = parts;
    this.#id = id;
    this.#keys = keys;
  }

  protected opened(): void {
    const batch = encodeBatch(SCHEMA.map((sql) => ({ sql })));
    const failed = (): void => {
      throw new Error("the tables could not be made");
    };
    this.send(
      this.numbered(batch, () => {}, failed),
      false,
    );
  }

  protected next(): void {
    if (this.isStopped) return;
    const choice = this.#parts.random.next();
    if (choice < 0.3) this.#read();
    else if (choice < 0.6) this.#transact();
    else if (choice < 0.8 && this.#parts.isSqlite) this.#hold();
    else this.#write();
  }

  #key(): number {
    return this.#keys[this.#parts.random.below(this.#keys.length)] as number;
  }

  #write(): void {
    const { history, random, trace, coverage } = this.#parts;
    const row = this.#parts.nextRow();
    const key = this.#key();
    const fails = random.chance(0.1);
    const raise =
      "INSERT INTO counter VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET value = value + 1";
    const statements = [
      { sql: INSERT, args: [row, key] },
      { sql: raise, args: [key] },
    ];
    // A request that fails partway through must change nothing.
    const verb = this.#parts.isSqlite && row % 2 === 0 ? "INSERT OR ROLLBACK" : "INSERT";
    if (fails) statements.push({ sql: `${verb} INTO counter VALUES (?, NULL)`, args: [-1] });
    const counter = fails ? -1 : key;
    history.attempt(counter, row);
    this.busy = true;
    const done = (): void => {
      if (fails) throw new Error(`row ${row} should have failed`);
      trace.event("done", row);
      history.acknowledge(counter, row);
    };
    const refused = (bySql: boolean): void => {
      if (bySql && !fails) throw new Error(`row ${row} should not have failed`);
      if (!bySql) coverage.add("writes refused");
      history.refuse(counter, row);
    };
    this.send(this.numbered(encodeBatch(statements), done, refused), true);
  }

  /**
   * Increments a counter in an interactive transaction, which is idle between its steps, and is
   * sometimes rolled back by one. Some are large enough to be logged as a chain.
   */
  #hold(): void {
    const { history, random, trace, coverage, writeOptions } = this.#parts;
    const [key, row] = [this.#key(), this.#parts.nextRow()];
    const ticket = history.beginRead(key);
    const select = encodeBatch([{ sql: "SELECT value FROM counter WHERE id = ?", args: [key] }]);
    const [isDoomed, idleMs] = [random.chance(0.1), random.pick([1, 5, 40])];
    let value: number | null = null;
    let isOver = false;
    const committed = (): void => {
      demand(value !== null && !isDoomed, "atomicity", () => `row ${row} was committed`);
      history.endRead(ticket, value ?? 0);
      history.acknowledge(key, row);
      coverage.add("interactive transactions");
      trace.event("done", row);
    };
    const write = this.numbered(NOTHING, committed, () => {
      if (value !== null) history.refuse(key, row);
    });
    /** Continues after a commit, and otherwise asks for the outcome. */
    const end = (isCommitted = false): void => {
      isOver = true;
      if (!isCommitted) return this.send({ ...write, batch: null, isDefinite: false }, false);
      this.busy = false;
      committed();
      this.later(5, () => this.next());
    };
    this.busy = true;
    this.ask(
      (node, once) => {
        const failed = () => once(end);
        const step = (batch: Uint8Array, done: (result: Uint8Array) => void) =>
          this.later(idleMs, () => {
            if (isOver || !this.#parts.nodes().includes(node)) return;
            const kind = batch === NOTHING ? "commit" : "run";
            running.step({ step: kind, batch, timeoutMs: 1_000 }, { done, failed });
          });
        const raise = (result: Uint8Array): void => {
          if (isOver) return;
          value = Number(decodeBatchResult(result, "number")[0]?.rows[0]?.["value"] ?? 0);
          history.attempt(key, row, new Map([[key, value]]));
          const set = isDoomed ? { sql: ROLL_BACK } : { sql: SET, args: [key, value + 1] };
          step(encodeBatch([{ sql: INSERT, args: [row, key] }]), () => {
            for (let left = row % 3 === 0 ? 2 + (row % 23) : 0; left > 0; left -= 1) {
              const fill = { step: "run", batch: encodeBatch([{ sql: FILL }]) } as const;
              running.step({ ...fill, timeoutMs: 1_000 }, { done() {}, failed });
            }
            step(encodeBatch([set]), () => step(NOTHING, () => once(() => end(true))));
          });
        };
        const { sequence } = write;
        const numbers = { session: this.session, sequence, acknowledgedThrough: sequence - 1 };
        const batch = random.pick([select, NOTHING]);
        const running = node.begin(
          { ...BEGIN, ...numbers, writeOptions, batch, idleMs: 300 },
          {
            opened: (_at, first) => (first.length > 0 ? raise(first) : step(select, raise)),
            failed,
          },
        );
      },
      end,
      true,
    );
  }

  /**
   * Reads two counters in a transaction that locks rows, in any order, and then either increments
   * one or ends without writing. Some take the database's lock on the way.
   */
  #transact(): void {
    const { history, random, trace, coverage, writeOptions, isSqlite } = this.#parts;
    const keys = [this.#key(), this.#key()] as const;
    const tickets = keys.map((key) => history.beginRead(key));
    const [row, raises] = [this.#parts.nextRow(), random.chance(0.7)];
    const raised = keys[row % 2 === 0 ? 0 : 1];
    const seen = new Map<number, number>();
    let [isOver, isAttempted] = [false, false];
    const confirmed = (): void => {
      for (const ticket of tickets) history.endRead(ticket, seen.get(ticket.key) ?? 0);
      if (!raises) return;
      coverage.add("transactions");
      trace.event("done", row);
      history.acknowledge(raised, row);
    };
    const write = this.numbered(
      NOTHING,
      confirmed,
      () => isAttempted && history.refuse(raised, row),
    );
    /** Continues after its end is confirmed, and otherwise asks for the outcome. */
    const end = (isConfirmed = false): void => {
      isOver = true;
      if (!isConfirmed) return this.send({ ...write, batch: null, isDefinite: false }, false);
      this.busy = false;
      confirmed();
      this.later(5, () => this.next());
    };
    const select = (key: number) => encodeBatch([{ sql: SELECT, args: [key] }]);
    const note = (key: number, result: Uint8Array) =>
      seen.set(key, Number(decodeBatchResult(result, "number")[0]?.rows[0]?.["value"]));
    this.busy = true;
    const send: Parameters<SimClient["ask"]>[0] = (node, once) => {
      const failed = ({ facts }: Failure) => {
        if (facts["reason"] === "conflict") coverage.add("conflicts");
        if (facts["reason"] === "deadlock") coverage.add("deadlocks");
        once(end);
      };
      const step = (kind: StepKind, batch: Uint8Array, done: ExecuteSink["done"]) =>
        this.later(2, () => {
          if (isOver || !this.#parts.nodes().includes(node)) return;
          running.step({ step: kind, batch, timeoutMs: 1_000 }, { done, failed });
        });
      const finish = () =>
        step(raises ? "commit" : "rollback", NOTHING, () => once(() => end(true)));
      const raise = (result: Uint8Array): void => {
        if (isOver) return;
        note(keys[1], result);
        if (!raises) return finish();
        isAttempted = true;
        history.attempt(raised, row, seen);
        const set = { sql: SET, args: [raised, (seen.get(raised) ?? 0) + 1] };
        const batch = encodeBatch([{ sql: INSERT, args: [row, raised] }, set]);
        if (!isSqlite || row % 5 > 0) return step("run", batch, finish);
        step("run", encodeBatch([{ sql: SCHEMA[0] as string }]), () => step("run", batch, finish));
      };
      const second = (result: Uint8Array): void => {
        note(keys[0], result);
        step("run", select(keys[1]), raise);
      };
      const { sequence } = write;
      const numbers = { session: this.session, sequence, acknowledgedThrough: sequence - 1 };
      const batch = select(keys[0]);
      const running = node.begin(
        { ...BEGIN, ...numbers, writeOptions, batch, idleMs: 300, locksRows: true },
        {
          opened: (_at, first) => (first.length > 0 ? second(first) : step("run", batch, second)),
          failed,
        },
      );
    };
    this.ask(send, end, true);
  }

  #read(): void {
    const { history, random, trace } = this.#parts;
    const key = this.#key();
    // Before its first read, a client has no index at which the table exists.
    const isSession = random.chance(0.4) && this.#readIndex > 0;
    const ticket = isSession ? null : history.beginRead(key);
    const before = this.#readValues.get(key) ?? 0;
    const next = (): void => this.later(5, () => this.next());
    this.ask((node, once) => {
      const sentAtMs = this.#parts.scheduler.nowMs;
      const witness = this.#leases.get(node) ?? new LeaseWitness();
      this.#leases.set(node, witness);
      const call = {
        lease: witness.idAt(sentAtMs),
        statement: encodeStatement({ sql: "SELECT value FROM counter WHERE id = ?", args: [key] }),
        consistency: isSession ? ("session" as const) : ("linearizable" as const),
        atLeast: isSession ? this.#readIndex : 0,
        maxStalenessMs: 0,
        database: this.#parts.writeOptions?.database,
        timeoutMs: 1_000,
        window: 0,
      };
      const sink: QueryCallSink = {
        chunk: (bytes, _done, { index, lease }) =>
          once(() => {
            if (lease !== undefined) witness.granted(lease, sentAtMs);
            const value = Number(decodeRowChunk(bytes, "number").rows[0]?.[0] ?? 0);
            trace.event("read", this.#id, key, value);
            if (ticket !== null) history.endRead(ticket, value);
            history.sessionReads.add({ key, value, index });
            demand(value >= before, "session reads never go back", () => {
              return `client ${this.#id} read ${value} in counter ${key}, and ${before} before`;
            });
            this.#readIndex = Math.max(this.#readIndex, index);
            this.#readValues.set(key, value);
            next();
          }),
        failed: ({ code, message }) =>
          once(() => {
            if (!this.mayRetry(code)) throw new Error(`a read failed with ${code}: ${message}`);
            next();
          }),
      };
      if (isSession || random.chance(0.3)) node.query(call, sink);
      else this.#parts.readProbed(node, call, sink);
    }, next);
  }
}
