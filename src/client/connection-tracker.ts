/**
 * Keeps what SQLite keeps for a connection, and sends it with each request: last_insert_rowid(), changes() and
 * `PRAGMA foreign_keys`. See docs/decisions/connections.md.
 */

import type { ConnectionKeys, ConnectionState } from "../model/connection.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import { lastValuesOf, type Rowid } from "../wire/result-codec.ts";
import { withConnection } from "../wire/statement-codec.ts";
import { type CallKind, CallOrder } from "./call-order.ts";
import type { StepRowids } from "./transaction/rowids.ts";

/** A connection that has just been opened. */
const OPENED: ConnectionState = { rowid: 0n, changes: 0, keys: "default" };

/** The last values, and the calls that may change them. */
interface History {
  rowid: Rowid;
  isRowidKnown: boolean;
  changes: number | null;
  defersNext: boolean;
  /** Numbers of calls. */
  started: number;
  running: number;
  writing: number;
  forks: number;
  readonly order: CallOrder;
}

/** A value of `PRAGMA foreign_keys` that a fork has shared, in a list from old to new. */
interface SharedKeys {
  readonly keys: ConnectionKeys;
  /** The number of that fork. */
  readonly fork: number;
  next: SharedKeys | null;
}

export class ConnectionTracker {
  #history: History;
  /** Null: it has not set the pragma. */
  #ownKeys: ConnectionKeys | null = null;
  /** For a fork, the last value before it was made; else the last value. */
  #sharedKeys: SharedKeys;
  #parent: ConnectionTracker | null = null;
  #number = 0;

  constructor({ rowid, changes, keys }: ConnectionState = OPENED) {
    this.#sharedKeys = { keys, fork: 0, next: null };
    const exact = rowid ?? 0n;
    this.#history = {
      rowid: Number.isSafeInteger(Number(exact)) ? Number(exact) : exact,
      isRowidKnown: rowid !== null,
      changes,
      defersNext: false,
      started: 0,
      running: 0,
      writing: 0,
      forks: 0,
      order: new CallOrder(),
    };
  }

  /** A tracker with the same last_insert_rowid() and changes(), now and later, but with `keys` of its own. */
  fork(): ConnectionTracker {
    const fork = new ConnectionTracker();
    fork.#history = this.#history;
    fork.#sharedKeys = this.#sharedKeys;
    fork.#parent = this;
    fork.#number = ++this.#history.forks;
    return fork;
  }

  /** As in a pool of one connection, a fork has the value that earlier forks leave, but not that of later ones. */
  get keys(): ConnectionKeys {
    let { keys, next } = this.#sharedKeys;
    for (; next !== null; next = next.next) if (next.fork < this.#number) keys = next.keys;
    return this.#ownKeys ?? keys;
  }

  set keys(keys: ConnectionKeys) {
    this.#ownKeys = keys;
  }

  /** Passes the `keys` of a fork on to later forks. */
  shareKeys(): void {
    const parent = this.#parent;
    if (parent === null) return;
    const shared = { keys: this.keys, fork: this.#number, next: null };
    parent.#sharedKeys.next = shared;
    parent.#sharedKeys = shared;
  }

  get order(): CallOrder {
    return this.#history.order;
  }

  /** `lastInsertRowid` of a statement that inserts nothing. An open transaction changes it only when it ends. */
  get rowid(): Rowid {
    return this.#history.rowid;
  }

  /** For a request that begins now. During a write, the values are not known. */
  get state(): ConnectionState {
    const { rowid, isRowidKnown, changes, writing } = this.#history;
    if (writing > 0) return { rowid: null, changes: null, keys: this.keys };
    return { rowid: isRowidKnown ? BigInt(rowid) : null, changes, keys: this.keys };
  }

  /** The last statement was `PRAGMA defer_foreign_keys = ON`: as in SQLite, it applies to a transaction that begins next. */
  get defersNext(): boolean {
    return this.#history.defersNext;
  }

  set defersNext(isOn: boolean) {
    this.#history.defersNext = isOn;
  }

  /**
   * Runs a request or a transaction, in its order with other calls.
   *
   * With a synchronous driver, no other caller runs between two statements of one caller. Here one can, so values that were set
   * while another call was running are not known afterwards: the next statement may be that of either caller.
   */
  async track<T>(kind: CallKind, run: (call: TrackedCall) => Promise<T>): Promise<T> {
    const history = this.#history;
    const isWrite = kind === "write" || kind === "transaction";
    const call = new TrackedCall(this.state, history.rowid);
    const wasIdle = history.running === 0;
    const number = ++history.started;
    history.defersNext = false;
    history.running += 1;
    if (isWrite) history.writing += 1;
    let isCertain = true;
    try {
      return await history.order.run(kind, () => {
        call.keys = this.keys;
        return () => run(call);
      });
    } catch (error) {
      isCertain = !(isWrite && error instanceof BalsaError && error.outcome !== "not-applied");
      throw error;
    } finally {
      history.running -= 1;
      if (isWrite) history.writing -= 1;
      const isKnown = isCertain && wasIdle && history.started === number;
      const { rowid, changes } = call;
      if (rowid !== null) history.rowid = rowid;
      if (rowid !== null || !isCertain) history.isRowidKnown = isKnown;
      else if (call.isRowidLost) history.isRowidKnown = false;
      if (changes !== null || !isCertain) history.changes = isKnown ? changes : null;
    }
  }
}

/** One request, or all steps of a transaction. */
export class TrackedCall {
  /** `lastInsertRowid` of results until it has inserted a row. */
  readonly rowidBefore: Rowid;
  /** Null: it has not set changes(). */
  changes: number | null = null;
  /** A failed insert has left last_insert_rowid() unknown, unless `rowid` was set since. */
  isRowidLost = false;
  keys: ConnectionKeys;
  readonly #state: ConnectionState;
  #rowid: Rowid | StepRowids | null = null;

  constructor(state: ConnectionState, rowidBefore: Rowid) {
    this.#state = state;
    this.keys = state.keys;
    this.rowidBefore = rowidBefore;
  }

  /** Null: it has not set last_insert_rowid(). */
  get rowid(): Rowid | null {
    const rowid = this.#rowid;
    return rowid !== null && typeof rowid === "object" ? rowid.last : rowid;
  }

  /** Adds the state from before the call to an encoded statement or batch. */
  encode(bytes: Uint8Array, kind: "statement" | "batch"): Uint8Array {
    return withConnection(bytes, kind, { ...this.#state, keys: this.keys });
  }

  /** Notes the values that an encoded batch leaves, also if it fails. `rowids`: they may change until the commit. */
  async send<R extends { readonly result: Uint8Array; readonly rowids?: StepRowids | null }>(
    batch: Uint8Array,
    send: (batch: Uint8Array) => Promise<R>,
  ): Promise<R> {
    try {
      const response = await send(this.encode(batch, "batch"));
      const { rowid, changes } = lastValuesOf(response.result);
      if (rowid !== null) this.#rowid = response.rowids ?? rowid;
      this.changes = changes ?? this.changes;
      return response;
    } catch (error) {
      const { lastInsertRowid: rowid, changes } = error instanceof SqlError ? error.facts : {};
      if (rowid === "unknown") {
        this.#rowid = null;
        this.isRowidLost = true;
      } else if (rowid !== undefined) {
        this.#rowid = Number.isSafeInteger(Number(rowid)) ? Number(rowid) : BigInt(rowid);
      }
      if (changes !== undefined) this.changes = Number(changes);
      throw error;
    }
  }

  /** The transaction runs again from its beginning. */
  restart(): void {
    this.isRowidLost = false;
    this.#rowid = null;
    this.changes = null;
  }
}
