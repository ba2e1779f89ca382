/**
 * Tracks SQLite's per-connection state and sends it with each request: last_insert_rowid(),
 * changes() and `PRAGMA foreign_keys`. See docs/decisions/clients.md#connections.
 */

import type { ConnectionKeys, ConnectionState } from "../../model/connection.ts";
import { pragmaSwitchOf, readsPragma } from "../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { LEGACY_ALTER } from "../../model/pragma.ts";
import { lastValuesOf, type Rowid } from "../../wire/result-codec.ts";
import { withConnection } from "../../wire/statement-codec.ts";
import { type CallKind, CallOrder, type SharedOrder } from "./call-order.ts";
import type { StepRowids } from "./rowids.ts";
import { TurnOrder } from "./turn-order.ts";

/** The state of a newly opened connection. */
const OPENED: ConnectionState = { rowid: 0n, changes: 0, keys: "default" };

/** A fork uses the order of its parent instead. */
const UNUSED: SharedOrder = { turnOrder: new TurnOrder() };

/** The latest values, and the calls that may change them. */
interface History {
  rowid: Rowid;
  isRowidKnown: boolean;
  changes: number | null;
  defersNext: boolean;
  isLegacyAlter: boolean;
  /** Call counters. */
  started: number;
  running: number;
  writing: number;
  forks: number;
  readonly order: CallOrder;
}

/**
 * A value of `PRAGMA foreign_keys` that a fork has shared. The values form a linked list from
 * oldest to newest.
 */
interface SharedKeys {
  readonly keys: ConnectionKeys;
  /** The sequence number of the fork that shared the value. */
  readonly fork: number;
  next: SharedKeys | null;
}

export class ConnectionTracker {
  #history: History;
  /** Null if this tracker has not set the pragma. */
  #ownKeys: ConnectionKeys | null = null;
  /** The latest shared value or, for a fork, the latest value at the time it was created. */
  #sharedKeys: SharedKeys;
  #parent: ConnectionTracker | null = null;
  #number = 0;

  /** @param shared is the client, unless the connection is independent of the client's others */
  constructor(
    { rowid, changes, keys }: ConnectionState = OPENED,
    shared: SharedOrder = { turnOrder: new TurnOrder() },
  ) {
    this.#sharedKeys = { keys, fork: 0, next: null };
    const exact = rowid ?? 0n;
    this.#history = {
      rowid: Number.isSafeInteger(Number(exact)) ? Number(exact) : exact,
      isRowidKnown: rowid !== null,
      changes,
      defersNext: false,
      isLegacyAlter: false,
      started: 0,
      running: 0,
      writing: 0,
      forks: 0,
      order: new CallOrder(shared),
    };
  }

  /**
   * Creates a tracker that shares last_insert_rowid() and changes() with this one but has its own
   * `keys`.
   */
  fork(): ConnectionTracker {
    const fork = new ConnectionTracker(OPENED, UNUSED);
    fork.#history = this.#history;
    fork.#sharedKeys = this.#sharedKeys;
    fork.#parent = this;
    fork.#number = ++this.#history.forks;
    return fork;
  }

  /**
   * The foreign key setting. As in a pool of size one, a fork inherits it from earlier forks but
   * not from later ones.
   */
  get keys(): ConnectionKeys {
    let { keys, next } = this.#sharedKeys;
    for (; next !== null; next = next.next) if (next.fork < this.#number) keys = next.keys;
    return this.#ownKeys ?? keys;
  }

  set keys(keys: ConnectionKeys) {
    this.#ownKeys = keys;
  }

  /** Shares this fork's `keys` with later forks. */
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

  /**
   * The `lastInsertRowid` for a statement that inserts nothing. A transaction updates it only when
   * it ends.
   */
  get rowid(): Rowid {
    return this.#history.rowid;
  }

  /**
   * The state to send with a request that begins now. The values are unknown while a write is in
   * progress.
   */
  get state(): ConnectionState {
    const { rowid, isRowidKnown, changes, writing } = this.#history;
    if (writing > 0) return { rowid: null, changes: null, keys: this.keys };
    return { rowid: isRowidKnown ? BigInt(rowid) : null, changes, keys: this.keys };
  }

  /**
   * Whether the last statement was `PRAGMA defer_foreign_keys = ON`. As in SQLite, it applies to
   * the next transaction.
   */
  get defersNext(): boolean {
    return this.#history.defersNext;
  }

  set defersNext(isOn: boolean) {
    this.#history.defersNext = isOn;
  }

  get isLegacyAlter(): boolean {
    return this.#history.isLegacyAlter;
  }

  /** Call this just before sending a statement. Returns the text to send in its place. */
  trackLegacyAlter(sql: string): string {
    const history = this.#history;
    history.isLegacyAlter = pragmaSwitchOf(sql, LEGACY_ALTER) ?? history.isLegacyAlter;
    const isShown = history.isLegacyAlter && readsPragma(sql, LEGACY_ALTER);
    return isShown ? `SELECT 1 AS ${LEGACY_ALTER}` : sql;
  }

  /**
   * Runs a request or a transaction in order with the connection's other calls.
   *
   * With a synchronous driver, a caller's consecutive statements are never interleaved with another
   * caller's. Here they can be, so values set while another call was running become unknown: the
   * next statement could come from either caller.
   */
  async track<T>(kind: CallKind, run: (call: TrackedCall) => Promise<T>): Promise<T> {
    const history = this.#history;
    const isWrite = kind === "write" || kind === "transaction";
    // The pragma can change within a transaction, but a request may still have to wait.
    const pragmas = kind === "transaction" ? history : { isLegacyAlter: history.isLegacyAlter };
    const call = new TrackedCall(this.state, history.rowid, pragmas);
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
      if (changes !== null || !isCertain) history.changes = isKnown ? changes : null;
    }
  }
}

/** One request, or all steps of a transaction. */
export class TrackedCall {
  /** The `lastInsertRowid` that results report until the call inserts a row. */
  readonly rowidBefore: Rowid;
  /** Null if the call has not set changes(). */
  changes: number | null = null;
  keys: ConnectionKeys;
  readonly #state: ConnectionState;
  readonly #pragmas: Pick<History, "isLegacyAlter">;
  #rowid: Rowid | StepRowids | null = null;

  constructor(state: ConnectionState, rowidBefore: Rowid, pragmas: Pick<History, "isLegacyAlter">) {
    this.#state = state;
    this.#pragmas = pragmas;
    this.keys = state.keys;
    this.rowidBefore = rowidBefore;
  }

  /** Null if the call has not set last_insert_rowid(). */
  get rowid(): Rowid | null {
    const rowid = this.#rowid;
    return rowid !== null && typeof rowid === "object" ? rowid.last : rowid;
  }

  /** Adds the state from before the call to an encoded statement or batch. */
  encode(bytes: Uint8Array, kind: "statement" | "batch"): Uint8Array {
    const { isLegacyAlter } = this.#pragmas;
    return withConnection(bytes, kind, { ...this.#state, keys: this.keys, isLegacyAlter });
  }

  /**
   * Sends an encoded batch and records the resulting values, even if it fails. `rowids` may change
   * until the commit.
   */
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
      if (rowid !== undefined) {
        this.#rowid = Number.isSafeInteger(Number(rowid)) ? Number(rowid) : BigInt(rowid);
      }
      if (changes !== undefined) this.changes = Number(changes);
      throw error;
    }
  }

  /** Resets the recorded values before the transaction is retried. */
  restart(): void {
    this.#rowid = null;
    this.changes = null;
  }
}
