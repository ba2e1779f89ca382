/**
 * Idle streams awaiting their next request, keyed by the baton (continuation token) issued to the
 * client.
 */

import { randomBytes } from "node:crypto";
import { CALL_DEFAULTS } from "../client/options/options.ts";
import { CONNECTION_KEYS, type ConnectionState } from "../model/connection.ts";
import { isMain, MAIN } from "../model/databases.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import type { Caller } from "../rpc/access/access.ts";
import { clearTimeout, setTimeout } from "../std/timers.ts";
import { UserLimit } from "../std/user-limit.ts";
import type { SqlStream } from "./sql-stream.ts";

const STREAMS_MAX = 1_000;
/**
 * How long a stream outlasts a transaction's idle timeout, so that the client can learn why its
 * transaction ended.
 */
const GRACE_MS = 5_000;
/**
 * Prefix of a baton that encodes the stream's entire state, so that any node can continue the
 * stream.
 */
const FRESH = "new.";
/** Baton prefix for a stream whose only server-side state is stored SQL. */
const TEXTS = "sql.";

/** Decodes the state from a fresh stream's baton. Returns undefined for any other baton. */
export function stateOf(baton: string | null): ConnectionState | undefined {
  const [, rowid, changes, name] =
    /^new\.(-?\d{1,19})?\.(\d{1,15})?\.(\w+)\./.exec(baton ?? "") ?? [];
  const keys = CONNECTION_KEYS.find((one) => one === name);
  if (keys === undefined) return undefined;
  return {
    rowid: rowid === undefined ? null : BigInt.asIntN(64, BigInt(rowid)),
    changes: changes === undefined ? null : Number(changes),
    keys,
  };
}

/**
 * Returns the id of the node that holds a baton's stream, or 0 if the stream is not tied to a node.
 */
export function nodeOf(baton: string | null): number {
  return Number(/@(\d{1,15})$/.exec(baton ?? "")?.[1] ?? 0);
}

/** Returns the name of the database that a baton was issued for. */
function databaseOf(baton: string): string {
  return /~([^@]*)/.exec(baton)?.[1] ?? MAIN;
}

interface Waiting {
  readonly stream: SqlStream;
  readonly caller: Caller;
  readonly timer: NodeJS.Timeout;
}

export class OpenStreams {
  readonly #waiting = new Map<string, Waiting>();
  readonly #shares = new UserLimit(STREAMS_MAX);
  readonly #node: number;
  readonly #idleMs: number;

  /**
   * @param node this node's id, which is embedded in batons, or 0 inside an application
   * @param idleMs the idle timeout of the streams' transactions
   */
  constructor(node = 0, idleMs = CALL_DEFAULTS.idleMs) {
    this.#idleMs = idleMs;
    this.#node = node;
  }

  /**
   * Redeems a single-use baton. Returns null if the caller should open a new stream.
   * @throws if the stream no longer exists
   */
  take(baton: string | null, { delegation, role }: Caller, database: string): SqlStream | null {
    // A stream is stored under its whole baton, so changing the name in a baton cannot move the
    // stream to another database.
    if (baton !== null && databaseOf(baton) !== database) {
      const message =
        "the baton belongs to another database: send all requests of a stream to the same URL";
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    if (baton === null || baton.startsWith(FRESH)) return null;
    const waiting = this.#waiting.get(baton);
    // A user whose role has changed must start a new stream.
    if (
      waiting === undefined ||
      waiting.caller.delegation !== delegation ||
      waiting.caller.role !== role
    ) {
      const message =
        "the stream was rolled back: it was idle for too long, or its node had too many streams, restarted or is unreachable";
      // This code makes libSQL's Go client retry the request on a new stream.
      if (baton.startsWith(TEXTS)) throw new SqlError("STREAM_EXPIRED", message);
      throw new BalsaError("TRANSACTION_ABORTED", message);
    }
    clearTimeout(waiting.timer);
    this.#waiting.delete(baton);
    this.#shares.add(waiting.caller.user, -1);
    return waiting.stream;
  }

  /** Stores a stream until its next request, and returns the baton for that request. */
  keep(stream: SqlStream, caller: Caller): string {
    const { database } = stream;
    const id = randomBytes(18).toString("base64url") + (isMain(database) ? "" : `~${database}`);
    if (stream.isFresh) {
      const { rowid, changes, keys } = stream.state;
      return `${FRESH}${rowid ?? ""}.${changes ?? ""}.${keys}.${id}`;
    }
    const secret = `${stream.hasOnlyTexts ? TEXTS : ""}${id}@${this.#node}`;
    if (this.#shares.isExceeded(caller.user, 1)) {
      // Fail the next request instead. An error now would hide this request's results and cause its
      // writes to be retried.
      void stream.close();
      return secret;
    }
    const timer = setTimeout(() => {
      this.#waiting.delete(secret);
      this.#shares.add(caller.user, -1);
      void stream.close();
    }, this.#idleMs + GRACE_MS);
    this.#waiting.set(secret, { stream, caller, timer });
    this.#shares.add(caller.user, 1);
    return secret;
  }

  hasUser(user: string): boolean {
    return this.#shares.of(user) > 0;
  }

  /** The credentials of the waiting streams. */
  delegations(): Set<Caller["delegation"]> {
    return new Set([...this.#waiting.values()].map(({ caller }) => caller.delegation));
  }

  /** Closes all streams, rolling back their transactions. */
  async close(): Promise<void> {
    const waiting = [...this.#waiting.values()];
    this.#waiting.clear();
    for (const { timer, caller } of waiting) {
      clearTimeout(timer);
      this.#shares.add(caller.user, -1);
    }
    await Promise.all(waiting.map(({ stream }) => stream.close()));
  }
}
