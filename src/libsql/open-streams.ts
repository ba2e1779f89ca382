/** Streams that wait for their next request, by the baton that their client was given. */

import { randomBytes } from "node:crypto";
import { CONNECTION_KEYS, type ConnectionState } from "../model/connection.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import type { Caller } from "../rpc/access/access.ts";
import { clearTimeout, setTimeout } from "../std/timers.ts";
import { UserLimit } from "../std/user-limit.ts";
import type { SqlStream } from "./sql-stream.ts";

const STREAMS_MAX = 1_000;
/** Above the idle time of a transaction (5 s), so that its client learns why it has ended. */
const IDLE_MS_MAX = 10_000;
/** Prefix of a baton that holds a stream's whole state, so that any node can continue the stream. */
const FRESH = "new.";
/** Begins the baton of a stream that has only stored texts. */
const TEXTS = "sql.";

/** The state in the baton of a fresh stream; undefined for any other baton. */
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

/** Id of the node that has the stream of a baton; 0: none. */
export function nodeOf(baton: string | null): number {
  return Number(/@(\d{1,15})$/.exec(baton ?? "")?.[1] ?? 0);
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

  /** @param node id of this node, which batons name; 0 in an app */
  constructor(node = 0) {
    this.#node = node;
  }

  /** The stream of a baton, which is valid once. Null: a new stream is to be used. @throws if there is none */
  take(baton: string | null, { delegation, role }: Caller): SqlStream | null {
    if (baton === null || baton.startsWith(FRESH)) return null;
    const waiting = this.#waiting.get(baton);
    // A user whose role has changed begins again.
    if (
      waiting === undefined ||
      waiting.caller.delegation !== delegation ||
      waiting.caller.role !== role
    ) {
      const message =
        "the stream was rolled back: it was idle for too long, or its node had too many, was restarted or cannot be reached";
      // After this code, libSQL's client for Go repeats the request on another stream.
      if (baton.startsWith(TEXTS)) throw new SqlError("STREAM_EXPIRED", message);
      throw new BalsaError("TRANSACTION_ABORTED", message);
    }
    clearTimeout(waiting.timer);
    this.#waiting.delete(baton);
    this.#shares.add(waiting.caller.user, -1);
    return waiting.stream;
  }

  /** Returns the baton for the next request. */
  keep(stream: SqlStream, caller: Caller): string {
    const random = randomBytes(18).toString("base64url");
    if (stream.isFresh) {
      const { rowid, changes, keys } = stream.state;
      return `${FRESH}${rowid ?? ""}.${changes ?? ""}.${keys}.${random}`;
    }
    const secret = `${stream.hasOnlyTexts ? TEXTS : ""}${random}@${this.#node}`;
    if (this.#shares.isExceeded(caller.user, 1)) {
      // Only the next request fails: an error now would hide the results of this one, and its writes would be repeated.
      void stream.close();
      return secret;
    }
    const timer = setTimeout(() => {
      this.#waiting.delete(secret);
      this.#shares.add(caller.user, -1);
      void stream.close();
    }, IDLE_MS_MAX);
    this.#waiting.set(secret, { stream, caller, timer });
    this.#shares.add(caller.user, 1);
    return secret;
  }

  /** Rolls back what is open. */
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
