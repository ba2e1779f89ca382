/** One cluster in a set of shards, and the administrative calls to it. */

import { ClusterAdmin } from "../client/admin/cluster-admin.ts";
import { NodeCalls } from "../client/admin/survey.ts";
import type { Client } from "../client/client.ts";
import { Database } from "../client/database.ts";
import type { ResolvedCallOptions } from "../client/options.ts";
import { CATALOG_WITH_MOVES } from "../model/databases.ts";
import { type BalsaCode, BalsaError, toError, toFailure } from "../model/errors.ts";
import { copyName, type MoveRecord, SHARD_MARK } from "../model/moves.ts";
import { encodeCatalogChange } from "../wire/catalog-codec.ts";
import type { CatalogChange, MoveRoute } from "../wire/generated/messages.ts";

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
  /** The databases that the shard owns, and its hidden ones. */
  readonly names: ReadonlySet<string>;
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
    return (await this.#named(this.client.write(encodeCatalogChange(change), this.options))).index;
  }

  async createIfMissing(name: string): Promise<Database> {
    await this.change({ verb: "create", name }).catch(ignore("DATABASE_EXISTS"));
    return this.database(name);
  }

  async dropIfExists(name: string): Promise<void> {
    await this.change({ verb: "drop", name }).catch(ignore("NO_SUCH_DATABASE"));
  }

  async inventory(): Promise<Inventory> {
    type Listed = { name: string | null; move: string | null };
    const rows = await this.#named(
      this.database(CATALOG_WITH_MOVES).prepare<Listed>("SELECT name").all(),
    );
    return {
      shard: this,
      names: new Set(rows.flatMap(({ name }) => name ?? [])),
      moves: rows.flatMap(({ move }) => (move === null ? [] : (JSON.parse(move) as MoveRecord))),
    };
  }

  /** Makes the cluster create databases only through this directory. @throws BalsaError REFUSED if it belongs to another */
  async mark(directoryId: string): Promise<void> {
    const db = await this.createIfMissing(SHARD_MARK);
    const [, , found] = await db.batch([
      db.sql`CREATE TABLE IF NOT EXISTS directory (id TEXT)`,
      db.sql`INSERT OR IGNORE INTO directory (rowid, id) VALUES (1, ${directoryId})`,
      db.sql`SELECT id FROM directory`,
    ]);
    if (found?.rows[0]?.["id"] === directoryId) return;
    throw refusal(
      `the cluster at ${this.endpoints} is a shard of another directory: connect to its first shard`,
    );
  }

  async withAdmin<T>(use: (admin: ClusterAdmin) => Promise<T>): Promise<T> {
    const { endpoints, tls } = this.client.options;
    const admin = ClusterAdmin.through(new NodeCalls(tls), {
      endpoints,
      deadlineMs: this.options.deadlineMs,
    });
    return this.#named(use(admin)).finally(() => admin.close());
  }

  #named<T>(call: Promise<T>): Promise<T> {
    return call.catch((error: unknown) => {
      throw onShard(this.name, error);
    });
  }
}

/** Returns the moves that have begun on a shard and not ended. The last step of a move drops the source's copy. */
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
export function ignore(code: BalsaCode): (error: unknown) => void {
  return (error) => {
    if (!hasCode(error, code)) throw error;
  };
}

export function refusal(message: string): BalsaError {
  return new BalsaError("REFUSED", message);
}
