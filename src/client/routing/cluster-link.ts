/**
 * A client's connections to one cluster, and the calls that wait for it. Each has its own limits,
 * so an outage stays local.
 */

import { databaseNameOf } from "../../model/databases.ts";
import {
  type BalsaError,
  type Failure,
  type SqlError,
  toError,
  toFailure,
} from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import { Semaphore } from "../../std/semaphore.ts";
import { UserLimit } from "../../std/user-limit.ts";
import type { Call } from "../call/call.ts";
import { ReadCall } from "../call/read-call.ts";
import type { Connection } from "../connection/connection.ts";
import type { ClientOptions } from "../options/options.ts";
import { ReadSpreader } from "./read-spreader.ts";
import { Router, type RouterOwner } from "./router.ts";
import { WatchSlots } from "./watch-slots.ts";

/** Maximum number of blob chunks in flight to all databases. Each database has a lower limit. */
const BLOB_CHUNKS_MAX = 128;
/** Maximum number of live queries that run at once. One write can wake thousands. */
const WATCH_RUNS_MAX = 128;

export interface LinkOwner {
  dispatch(call: Call): void;
  /** Ends a call that is not on any connection. */
  reject(call: Call, failure: Failure): void;
}

export class ClusterLink implements RouterOwner {
  readonly router: Router;
  readonly spreader: ReadSpreader;
  /** The shard's name, or null for the link to the client's own endpoints. */
  readonly shard: string | null;
  /** Calls that are waiting for a leader, or for any node to become available. */
  readonly parked = new Set<Call>();
  readonly watchRuns: WatchSlots;
  readonly blobChunks = new Semaphore(BLOB_CHUNKS_MAX);
  /**
   * The pending calls and their bytes. A database whose writes are waiting leaves room for others.
   */
  readonly #requests: UserLimit;
  readonly #bytes: UserLimit;
  readonly #limits: ClientOptions["limits"];
  readonly #owner: LinkOwner;

  constructor(owner: LinkOwner, options: ClientOptions, shard: string | null) {
    this.#owner = owner;
    this.shard = shard;
    this.#limits = options.limits;
    this.#requests = new UserLimit(options.limits.pendingRequests);
    this.#bytes = new UserLimit(options.limits.pendingBytes);
    const share = Math.ceil(options.limits.pendingRequests / 2);
    this.watchRuns = new WatchSlots(Math.min(WATCH_RUNS_MAX, share));
    this.router = new Router(this, options);
    this.spreader = new ReadSpreader(this.router, owner.dispatch);
  }

  get pendingRequests(): number {
    return this.#requests.total;
  }

  /** Adds a call to the pending requests, or removes it. */
  count(call: Call, sign: 1 | -1): void {
    const database = databaseNameOf(call);
    this.#requests.add(database, sign);
    this.#bytes.add(database, sign * call.bytes);
  }

  /** Returns the error for a call that would exceed a limit on pending requests, or null. */
  overload(call: Call): BalsaError | SqlError | null {
    const database = databaseNameOf(call);
    if (this.#requests.isExceeded(database, 1))
      return toError(overloaded("client.pendingRequests", this.#limits.pendingRequests));
    if (this.pendingRequests > 0 && this.#bytes.isExceeded(database, call.bytes))
      return toError(overloaded("client.pendingBytes", this.#limits.pendingBytes));
    return null;
  }

  /** Whether the pending calls use a quarter of a limit, so that bulk work should hold back. */
  get isBusy(): boolean {
    const { pendingRequests, pendingBytes } = this.#limits;
    return 4 * this.pendingRequests >= pendingRequests || 4 * this.#bytes.total >= pendingBytes;
  }

  /** Returns the connection for a call, or null if the call must be parked. */
  route(call: Call): Connection | null {
    const { router } = this;
    if (!router.isGreeted) {
      router.search();
      return null;
    }
    const { readConsistency } = call;
    if (readConsistency === null) return router.forWrite();
    if (readConsistency === "stale") return router.forStaleRead(call.avoided);
    const routed = router.forRead(call.avoided);
    return call instanceof ReadCall ? this.spreader.route(call, routed) : routed;
  }

  unpark(): void {
    const calls = [...this.parked];
    this.parked.clear();
    for (const call of calls) this.#owner.dispatch(call);
  }

  isWaiting(): boolean {
    return this.parked.size > 0 || this.pendingRequests > 0;
  }

  hopeless(error: BalsaError): void {
    for (const call of [...this.parked]) this.#owner.reject(call, toFailure(error));
  }

  close(reason: BalsaError): Promise<void> {
    this.spreader.close();
    return this.router.close(reason);
  }
}

/**
 * Returns the link of a call that has been submitted. `Call` cannot name this class, which depends
 * on it.
 */
export function currentLink(call: Call): ClusterLink {
  return call.link as ClusterLink;
}
