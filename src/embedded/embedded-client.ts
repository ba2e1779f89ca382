/**
 * The client of an embedded node. Its writes resolve only once they are visible in the node's local database file.
 * See docs/decisions/embedded-node.md.
 */

import { Client, type WriteResponse } from "../client/client.ts";
import { Database } from "../client/database.ts";
import { UNPUBLISHED } from "../client/diagnostics.ts";
import {
  type CallOptions,
  type ConnectOptions,
  type ResolvedCallOptions,
  resolveConnectOptions,
} from "../client/options.ts";
import { BalsaError } from "../model/errors.ts";
import { performance } from "../std/timers.ts";
import type { LocalFile } from "./local-file.ts";

type Limits = Pick<CallOptions, "deadlineMs" | "signal">;

const DEADLINE_MS = 10_000;
/** Minimum time to wait for a write, regardless of its deadline or signal, because a timeout makes all `local` reads fail. */
const WAIT_MS_MIN = 1_000;

/** Waits for log entries to be applied to an embedded node's database file. */
export class Replica {
  /** Whether the node has halted and no longer applies entries. */
  isHalted = false;
  readonly #id: number;
  readonly #file: LocalFile;
  /** A client that connects only to this node. */
  readonly #own: Database;
  /** The first index that was not applied in time, or 0. Writes skip the wait until that index has been applied. */
  #overdue = 0;

  constructor(id: number, file: LocalFile, options: ConnectOptions) {
    this.#id = id;
    this.#file = file;
    const { client, call } = resolveConnectOptions({ ...options, discover: false });
    this.#own = new Database(new Client(client), { ...call, observed: UNPUBLISHED });
  }

  /** Waits until all previously acknowledged writes are applied locally. @throws the errors of a linearizable read */
  barrier(limits: Limits): Promise<void> {
    return this.#read({ ...limits, consistency: "linearizable" });
  }

  /**
   * Waits until `index` is applied locally.
   * Never rejects, because the write has already committed. On timeout, local reads fail until the node catches up.
   */
  async waitForIndex(index: number, waitMs: number): Promise<void> {
    if (this.#overdue !== 0 && this.#file.has(this.#overdue)) this.#overdue = 0;
    if (this.#overdue !== 0 || this.isHalted) return this.#file.requireIndex(index);
    try {
      const deadlineMs = Math.max(WAIT_MS_MIN, Math.floor(waitMs));
      await this.#read({ deadlineMs, consistency: "session", atLeast: index });
    } catch {
      this.#overdue ||= index;
      this.#file.requireIndex(index);
    }
  }

  async #read(options: CallOptions): Promise<void> {
    const { deadlineMs = DEADLINE_MS } = options;
    const end = performance.now() + deadlineMs;
    const probe = this.#own.prepare("SELECT 1");
    for (let leftMs = deadlineMs; ; ) {
      const { node } = await probe.with({ ...options, deadlineMs: leftMs }).query();
      // A follower that is applying a long write forwards reads to the leader.
      if (node === this.#id) return this.#file.advance();
      leftMs = Math.ceil(end - performance.now());
      if (leftMs > 0) continue;
      const message = `node ${this.#id} is still applying a long write after ${deadlineMs} ms`;
      throw new BalsaError("DEADLINE_EXCEEDED", message);
    }
  }

  close(): Promise<void> {
    return this.#own.close({ deadlineMs: 0 });
  }
}

export function connectEmbedded(replica: Replica, options: ConnectOptions): Database {
  const { client, call } = resolveConnectOptions(options);
  return new EmbeddedDatabase(new EmbeddedClient(client, replica), call);
}

class EmbeddedClient extends Client {
  readonly replica: Replica;

  constructor(options: Client["options"], replica: Replica) {
    super(options);
    this.replica = replica;
  }

  override write(batch: Uint8Array, options: ResolvedCallOptions): Promise<WriteResponse> {
    const end = performance.now() + options.deadlineMs;
    return super.write(batch, options).then(async (response) => {
      // The index is from another cluster if the database has moved.
      const index = Math.min(response.index, this.seenIndex);
      await this.replica.waitForIndex(index, end - performance.now());
      return response;
    });
  }

  override awaitLocal({ deadlineMs }: ResolvedCallOptions): Promise<void> {
    return this.replica.waitForIndex(this.seenIndex, deadlineMs);
  }
}

class EmbeddedDatabase extends Database {
  readonly #replica: Replica;

  constructor(client: EmbeddedClient, options: ResolvedCallOptions) {
    super(client, options);
    this.#replica = client.replica;
  }

  /** Waits for the cluster. There is no default deadline, because other instances may be deployed much later. */
  override async ready(options: CallOptions = {}): Promise<void> {
    while (options?.deadlineMs === undefined && !this.#replica.isHalted) {
      try {
        return await this.#replica.barrier(options);
      } catch (error) {
        if (!(error instanceof BalsaError) || error.code !== "DEADLINE_EXCEEDED") throw error;
      }
    }
    await super.ready(options);
  }
}
