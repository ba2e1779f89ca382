/**
 * Reports the named databases in which a table may have changed, without opening their files
 * (docs/decisions/writes.md#jobs).
 *
 * One watch covers all databases of a cluster, and its response names them. If the node cannot name
 * them, as after a failover, the catalog shows which databases have been written since.
 */

import { CATALOG, type DatabaseVersion, isDatabaseName } from "../../model/databases.ts";
import { needsAllShards, SHARD_MARK } from "../../model/moves.ts";
import { performance } from "../../std/timers.ts";
import { NO_BYTES } from "../../wire/codec.ts";
import { ChangeCall } from "../call/watch-call.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { pause } from "../statement/watch.ts";
import { Databases } from "./databases.ts";

/** The catalog is read at least this often. */
const REFRESH_MS = 30_000;
/** Limits the cost of reading a large catalog after every change. */
const PAUSE_MS_PER_DATABASE = 0.1;
const RETRY_MS = 1_000;
const SHARDS_REFRESH_MS = 5_000;

export interface DatabaseSubscription {
  readonly table: string;
  readonly prefix: string;
  /** The minimum time between two reports for one cluster. */
  readonly intervalMs: number;
  readonly signal: AbortSignal;
  /**
   * Receives all databases at first, and then those that may have been changed, created, replaced
   * or dropped.
   * It is also called with an empty list, at least every 30 s.
   */
  changed(names: readonly string[]): void;
  /** Receives the error of each attempt. The subscription continues. */
  failed(error: unknown): void;
}

interface FollowedCluster {
  readonly stop: AbortController;
  /** The id of each database that has been reported, or null until the catalog has listed it. */
  ids: Map<string, number | null>;
  /** All changes up to this log index have been reported. */
  index: number;
}

export class DatabaseChanges {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;
  readonly #subscription: DatabaseSubscription;
  readonly #clusters = new Map<Client, FollowedCluster>();

  constructor(databases: Databases, subscription: DatabaseSubscription) {
    [this.#client, this.#options] = Databases.partsOf(databases);
    this.#subscription = subscription;
  }

  /** Follows every shard until the signal aborts. Never rejects. */
  async run(): Promise<void> {
    const { signal, failed } = this.#subscription;
    const { placer } = this.#client;
    while (!signal.aborted) {
      try {
        this.#setClusters((await placer?.clusters({ ...this.#options, signal })) ?? [this.#client]);
      } catch (error) {
        if (!signal.aborted) failed(error);
      }
      await pause(SHARDS_REFRESH_MS, signal);
    }
    this.#setClusters([]);
  }

  /**
   * Reports a database again if a catalog still lists it. A shard has a new database before clients
   * can find it there.
   */
  forget(name: string): void {
    for (const { ids } of this.#clusters.values()) ids.delete(name);
  }

  #setClusters(clients: readonly Client[]): void {
    for (const [client, { stop }] of this.#clusters) {
      if (clients.includes(client)) continue;
      stop.abort();
      this.#clusters.delete(client);
    }
    for (const client of clients) if (!this.#clusters.has(client)) void this.#follow(client);
  }

  async #follow(client: Client): Promise<void> {
    const cluster: FollowedCluster = { stop: new AbortController(), ids: new Map(), index: 0 };
    this.#clusters.set(client, cluster);
    const { signal } = cluster.stop;
    const options: ResolvedCallOptions = {
      ...this.#options,
      signal,
      consistency: "linearizable",
      writeOptions: { database: CATALOG },
    };
    while (!signal.aborted) {
      try {
        const count = await this.#compareCatalog(client, cluster, options);
        await pause(count * PAUSE_MS_PER_DATABASE, signal);
        await this.#watch(client, cluster, options);
      } catch (error) {
        if (!signal.aborted) this.#subscription.failed(error);
        await pause(RETRY_MS, signal);
      }
    }
  }

  /**
   * Reports the databases that are new or gone, or in which any table has been written.
   * @returns the size of the catalog
   */
  async #compareCatalog(client: Client, cluster: FollowedCluster, options: ResolvedCallOptions) {
    const versions = await client.readCatalog<DatabaseVersion[]>({ subject: "versions" }, options);
    const listed = versions.answer;
    const before = cluster.ids;
    const ids = new Map(listed.map(([name, id]) => [name, id]));
    if (ids.has(SHARD_MARK) && this.#client.placer === null)
      throw needsAllShards("reach all databases");
    const written = listed.filter(
      ([name, id, index]) => before.get(name) !== id || index === null || index > cluster.index,
    );
    const dropped = [...before.keys()].filter((name) => !ids.has(name));
    cluster.ids = ids;
    cluster.index = versions.index;
    this.#report([...written.map(([name]) => name), ...dropped]);
    return listed.length;
  }

  /** Reports the databases that a node names, until the catalog must be read again. */
  async #watch(client: Client, cluster: FollowedCluster, options: ResolvedCallOptions) {
    const { table, intervalMs } = this.#subscription;
    const { signal } = cluster.stop;
    const endsAt = performance.now() + REFRESH_MS;
    for (;;) {
      await pause(intervalMs, signal);
      const deadlineMs = Math.ceil(endsAt - performance.now());
      if (deadlineMs <= 0) return;
      const watch = { tables: [table], after: cluster.index, allDatabases: true };
      const call = client.readWith(
        ChangeCall,
        NO_BYTES,
        { ...options, deadlineMs },
        { watch, database: undefined },
      );
      await call.promise.catch((error: { code?: string }) => {
        if (error.code !== "DEADLINE_EXCEEDED") throw error;
      });
      if (call.databases.length === 0) return;
      for (const name of call.databases) cluster.ids.set(name, cluster.ids.get(name) ?? null);
      cluster.index = call.served?.index ?? 0;
      this.#report(call.databases);
    }
  }

  #report(names: readonly string[]): void {
    const { prefix, signal, changed } = this.#subscription;
    if (!signal.aborted)
      changed(names.filter((name) => isDatabaseName(name) && name.startsWith(prefix)));
  }
}
