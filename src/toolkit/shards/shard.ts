/** One cluster in a set of shards, and the administrative calls to it. */

import { ClusterAdmin } from "../../client/admin/cluster-admin.ts";
import { NodeCalls } from "../../client/admin/survey.ts";
import { pauseMs, RETRY } from "../../client/call/retry.ts";
import type { Client } from "../../client/core/client.ts";
import { Database } from "../../client/database/database.ts";
import type { ResolvedCallOptions } from "../../client/options/options.ts";
import type { DatabaseLimits } from "../../model/database-limits.ts";
import { isStagingName } from "../../model/databases.ts";
import { type BalsaCode, BalsaError, toError, toFailure } from "../../model/errors.ts";
import { copyName, type MoveRecord } from "../../model/moves.ts";
import { performance, sleep } from "../../std/timers.ts";
import { encodeCatalogChange } from "../../wire/catalog-codec.ts";
import type { CatalogChange, CatalogQuery, MoveRoute } from "../../wire/generated/messages.ts";

/** A shard's row in the directory. */
export interface ShardRow {
  readonly name: string;
  /** The cluster's id. A restored cluster has another. */
  readonly cluster: string;
  /** The addresses, separated by commas. */
  readonly endpoints: string;
  /** 0 for a shard that is drained. */
  readonly weight: number;
}

/** A shard's catalog at one moment. */
export interface Inventory {
  readonly shard: Shard;
  /** The databases that the shard owns, and its hidden ones, each with its identity. */
  readonly names: ReadonlyMap<string, string>;
  readonly moves: readonly MoveRecord[];
}

export class Shard implements ShardRow {
  readonly name: string;
  readonly cluster: string;
  readonly endpoints: string;
  readonly weight: number;
  readonly client: Client;
  readonly options: ResolvedCallOptions;

  constructor(row: ShardRow, client: Client, options: ResolvedCallOptions) {
    this.name = row.name;
    this.cluster = row.cluster;
    this.endpoints = row.endpoints;
    this.weight = row.weight;
    this.client = client;
    this.options = options;
  }

  /** Like `Database.database`, but it also accepts hidden names. */
  database(database: string): Database {
    return new Database(this.client, { ...this.options, writeOptions: { database } });
  }

  /** @returns the log index of the change */
  async change(change: CatalogChange): Promise<number> {
    return (await this.named(this.client.write(encodeCatalogChange(change), this.options))).index;
  }

  async createIfMissing(name: string): Promise<Database> {
    await this.change({ verb: "create", name }).catch(ignore("DATABASE_EXISTS"));
    return this.database(name);
  }

  async dropIfExists(name: string): Promise<void> {
    await this.change({ verb: "drop", name }).catch(ignore("NO_SUCH_DATABASE"));
  }

  /** Drops a hidden database if no node has a usable copy. */
  async dropIfBroken(name: string): Promise<void> {
    try {
      await this.named(this.database(name).sql`SELECT 1 FROM sqlite_schema`.get());
    } catch (error) {
      if (hasCode(error, "DATABASE_BROKEN")) await this.dropIfExists(name);
      else if (!hasCode(error, "NO_SUCH_DATABASE")) throw error;
    }
  }

  /** Like `Databases.limits`, but it also accepts hidden names. */
  limits(name: string): Promise<DatabaseLimits> {
    return this.#readCatalog({ subject: "limits", name });
  }

  async inventory(): Promise<Inventory> {
    type Listed = { names: [name: string, identity: string][]; moves: MoveRecord[] };
    const { names, moves } = await this.#readCatalog<Listed>({ subject: "inventory" });
    return { shard: this, names: new Map(names), moves };
  }

  async #readCatalog<T>(query: CatalogQuery): Promise<T> {
    return (await this.named(this.client.readCatalog<T>(query, this.options))).answer;
  }

  /**
   * Returns the endpoints that the shard should be listed under: those that are still members, and
   * all other voters. If none is a member's address, they are those of a load balancer, and stay as
   * they are.
   */
  async currentEndpoints(): Promise<string> {
    const { members } = await this.askLeader((admin) => admin.leader());
    const kept = this.endpoints
      .split(",")
      .filter((endpoint) => members.some(({ address }) => address === endpoint));
    const voters = members.flatMap(({ role, address }) => (role === "voter" && address) || []);
    return kept.length === 0 ? this.endpoints : [...new Set([...kept, ...voters])].join();
  }

  /**
   * Retries a read-only admin call until the deadline. `ClusterAdmin` itself does not retry if the
   * leader fails mid-call.
   */
  async askLeader<T>(ask: (admin: ClusterAdmin) => Promise<T>): Promise<T> {
    for (const beganMs = performance.now(); ; ) {
      try {
        return await this.withAdmin(ask);
      } catch (error) {
        const spentMs = performance.now() - beganMs;
        const isFinal = !(error instanceof BalsaError) || RETRY[error.code] === "never";
        if (isFinal || spentMs >= this.options.deadlineMs) throw error;
        await sleep(pauseMs(spentMs));
      }
    }
  }

  async withAdmin<T>(use: (admin: ClusterAdmin) => Promise<T>): Promise<T> {
    const { endpoints, tls } = this.client.options;
    const admin = ClusterAdmin.through(new NodeCalls(tls), {
      endpoints,
      deadlineMs: this.options.deadlineMs,
    });
    return this.named(use(admin)).finally(() => admin.close());
  }

  /** Adds the shard's name to the error of a call. */
  named<T>(call: Promise<T>): Promise<T> {
    return call.catch((error: unknown) => {
      throw onShard(this.name, error);
    });
  }
}

export function survey(shards: readonly Shard[]): Promise<Inventory[]> {
  return Promise.all(shards.map((shard) => shard.inventory()));
}

export function ownedBy({ names }: Inventory): string[] {
  return [...names.keys()].filter((name) => !isStagingName(name));
}

/**
 * Returns the moves that have begun on a shard and not ended. The last step of a move drops the
 * source's copy.
 */
export function unfinished({ names, moves }: Inventory): MoveRecord[] {
  return moves.filter(
    ({ state, ticket }) => state === "leaving" || (state === "left" && names.has(copyName(ticket))),
  );
}

export function routeBetween(source: ShardRow, { cluster, name, endpoints }: ShardRow): MoveRoute {
  return { source: source.cluster, cluster, shard: name, endpoints };
}

/** Adds the name of a shard to an error. */
export function onShard(shard: string, error: unknown): unknown {
  if (!(error instanceof BalsaError)) return error;
  return toError({
    ...toFailure(error),
    message: `shard "${shard}": ${error.message}`,
    facts: { shard, ...error.facts },
  });
}

export function hasCode(error: unknown, code: BalsaCode): error is BalsaError {
  return error instanceof BalsaError && error.code === code;
}

/** Returns a handler for `catch` that rethrows all other errors. */
export function ignore(...codes: BalsaCode[]): (error: unknown) => void {
  return (error) => {
    if (!codes.some((code) => hasCode(error, code))) throw error;
  };
}

export function refusal(message: string): BalsaError {
  return new BalsaError("REFUSED", message);
}
