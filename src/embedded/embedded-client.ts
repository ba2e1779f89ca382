/**
 * The client of an embedded node. Its writes resolve only once they are visible in the node's local
 * database file. See docs/decisions/reads.md#embedded-nodes.
 */

import type { Call } from "../client/call/call.ts";
import { AllRowsCall, FirstRowCall } from "../client/call/read-call.ts";
import { Client, type WriteResponse } from "../client/core/client.ts";
import type { LocalNode } from "../client/core/local-node.ts";
import { Database } from "../client/database/database.ts";
import {
  type CallOptions,
  type ConnectOptions,
  type ResolvedCallOptions,
  resolveConnectOptions,
} from "../client/options/options.ts";
import { UNPUBLISHED } from "../client/tracking/diagnostics.ts";
import { enclosingGuard } from "../client/tracking/transaction-scope.ts";
import { ALL_DATABASES, CATALOG, databaseNameOf, isDatabaseName } from "../model/databases.ts";
import { BalsaError, toFailure } from "../model/errors.ts";
import { performance, sleep } from "../std/timers.ts";
import { isCatalogChange } from "../wire/catalog-codec.ts";
import type { GateClient } from "./gate-client.ts";
import type { LocalReads } from "./local-reads.ts";
import type { LocalSnapshots } from "./local-snapshots.ts";

type Limits = Pick<CallOptions, "deadlineMs" | "signal">;

const DEADLINE_MS = 10_000;
/**
 * Minimum time to wait for a write, regardless of its deadline or signal, because a timeout makes
 * all `local` reads fail.
 */
const WAIT_MS_MIN = 1_000;
/** The pause after the node has refused to wait, for example because it is replacing its files. */
const RETRY_MS = 20;

interface ReplicaParts {
  readonly id: number;
  readonly snapshots: LocalSnapshots;
  readonly gate: GateClient;
  /** Null without the option `localReads`. */
  readonly reads: LocalReads | null;
}

/** Waits for log entries to be applied to an embedded node's database file. */
export class Replica implements LocalNode {
  /** Whether the node has halted and no longer applies entries. */
  isHalted = false;
  readonly #id: number;
  readonly #snapshots: LocalSnapshots;
  readonly #gate: GateClient;
  readonly #reads: LocalReads | null;
  /** A client that connects only to this node. */
  readonly #own: Database;
  /**
   * The first index that was not applied in time, or 0. Writes skip the wait until that index has
   * been applied.
   */
  #overdue = 0;

  constructor({ id, snapshots, gate, reads }: ReplicaParts, options: ConnectOptions) {
    this.#gate = gate;
    this.#reads = reads;
    this.#id = id;
    this.#snapshots = snapshots;
    snapshots.onDamage = (error) => gate.readFailed(toFailure(error));
    const { client, call } = resolveConnectOptions({ ...options, discover: false });
    this.#own = new Database(new Client(client), { ...call, observed: UNPUBLISHED });
  }

  /**
   * Waits until all previously acknowledged writes are applied locally.
   * @param database the one whose long write is waited for, if not all
   * @throws the errors of a linearizable read
   */
  async barrier(limits: Limits, database = ALL_DATABASES): Promise<void> {
    const { deadlineMs = DEADLINE_MS } = limits;
    const end = performance.now() + deadlineMs;
    const probe = this.#own.prepare("SELECT 1").with({ ...limits, consistency: "linearizable" });
    this.#reads?.requireLatest();
    for (let leftMs = deadlineMs; leftMs > 0; leftMs = Math.ceil(end - performance.now())) {
      const { node, index } = await probe.with({ deadlineMs: leftMs }).query();
      // A follower that is applying a long write forwards reads to the leader.
      const known = await this.#gate.reach(index, database, Math.min(leftMs, WAIT_MS_MIN));
      if (node === this.#id && known !== null) return this.#snapshots.refresh();
    }
    throw new BalsaError(
      "DEADLINE_EXCEEDED",
      `node ${this.#id} is still applying a long write after ${deadlineMs} ms`,
    );
  }

  serve(call: Call, send: () => void): void {
    if (this.#reads !== null && isPlainRead(call)) this.#reads.serve(call, send);
    else send();
  }

  /**
   * Refuses reads of the local file inside this client's transactions. They cannot wait for the
   * lock, so they could miss the earlier writes of others as well as the transaction's own.
   */
  attach(client: Client): void {
    this.#snapshots.onRead = (database) => {
      const guard = enclosingGuard(client, database);
      if (guard === undefined) return;
      throw guard.refuse(
        "node.local inside a transaction would miss its writes and could lose an update: " +
          'use the tx that the function receives, or node.db.with({ consistency: "stale" }) if that is intended',
      );
    };
  }

  sawUnindexed(): void {
    this.#reads?.requireLatest();
  }

  /**
   * Waits until `index` is applied locally, in the database that has been written.
   * Never rejects, because the write has already committed. On timeout, local reads fail until the
   * node catches up.
   */
  async waitForIndex(index: number, waitMs: number, database: string): Promise<void> {
    if (this.#overdue !== 0 && this.#snapshots.has(this.#overdue)) this.#overdue = 0;
    if (this.#overdue !== 0 || this.isHalted) return this.#snapshots.requireIndex(index, database);
    const end = performance.now() + Math.max(WAIT_MS_MIN, waitMs);
    for (
      let leftMs = end - performance.now();
      leftMs > 0 && !this.isHalted;
      leftMs = end - performance.now()
    ) {
      const known = await this.#gate.reach(index, database, leftMs);
      if (known !== null)
        return this.#snapshots.requireIndex(Math.min(index, known.applied), database);
      await sleep(RETRY_MS);
    }
    this.#overdue ||= index;
    this.#snapshots.requireIndex(index, database);
  }

  close(): Promise<void> {
    this.isHalted = true;
    this.#reads?.close();
    return this.#own.close({ deadlineMs: 0 });
  }
}

/**
 * Streams would hold a snapshot for long, and live queries depend on the node that has served them.
 */
function isPlainRead(call: Call): call is AllRowsCall | FirstRowCall {
  const isPlain = call.constructor === AllRowsCall || call.constructor === FirstRowCall;
  return isPlain && isDatabaseName(databaseNameOf(call));
}

export function connectEmbedded(replica: Replica, options: ConnectOptions): Database {
  const { client, call } = resolveConnectOptions(options);
  return new EmbeddedDatabase(new EmbeddedClient(client, replica), call);
}

class EmbeddedClient extends Client {
  override readonly local: Replica;

  constructor(options: Client["options"], replica: Replica) {
    super(options);
    this.local = replica;
    replica.attach(this);
  }

  override write(...[batch, options, kind]: Parameters<Client["write"]>): Promise<WriteResponse> {
    const end = performance.now() + options.deadlineMs;
    return super.write(batch, options, kind).then(async (response) => {
      // The index is from another cluster if the database has moved.
      const index = Math.min(response.index, this.seenIndex);
      const database = isCatalogChange(batch) ? CATALOG : databaseNameOf(options);
      await this.local.waitForIndex(index, end - performance.now(), database);
      return response;
    });
  }
}

class EmbeddedDatabase extends Database {
  readonly #replica: Replica;

  constructor(client: EmbeddedClient, options: ResolvedCallOptions) {
    super(client, options);
    this.#replica = client.local;
  }

  /**
   * Waits for the cluster. There is no default deadline, because other instances may be deployed
   * much later.
   */
  override async ready(options: CallOptions = {}): Promise<void> {
    while (options?.deadlineMs === undefined && !this.#replica.isHalted) {
      try {
        return await this.#replica.barrier(options, this.databaseName);
      } catch (error) {
        if (!(error instanceof BalsaError) || error.code !== "DEADLINE_EXCEEDED") throw error;
      }
    }
    await super.ready(options);
  }
}
