/**
 * The list of shards and their databases, which is a hidden database on the first shard.
 *
 * It keeps names unique. Its record of where a database lives is only a hint: the shards' catalogs
 * decide that.
 */

import { randomUUID } from "node:crypto";
import { Client, type DatabasePlacer, type OnCluster } from "../../client/core/client.ts";
import { Database } from "../../client/database/database.ts";
import {
  type ClientOptions,
  type ConnectOptions,
  invalid,
  type ResolvedCallOptions,
  resolveConnectOptions,
} from "../../client/options/options.ts";
import { type ConnectTarget, toConnectOptions } from "../../client/options/url.ts";
import { UNPUBLISHED } from "../../client/tracking/diagnostics.ts";
import {
  databaseExists,
  isMain,
  isStagingName,
  MAIN,
  noSuchDatabase,
} from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { DIRECTORY, SHARD_MARK } from "../../model/moves.ts";
import type { StatementInput } from "../../model/statement.ts";
import { activation, moveChange, ticketOf } from "../../wire/catalog-codec.ts";
import { dropEverywhere } from "./drop.ts";
import { DROPPED_SCHEMA, type Mark, publishShards, readMark, rowsIfAny } from "./mark.ts";
import { type Placement, place } from "./placement.ts";
import { hasCode, type Inventory, onShard, refusal, Shard, type ShardRow } from "./shard.ts";

/**
 * A placement gets a new version whenever clients must learn of it, which is why it is replaced
 * rather than updated. Versions start at the log time in microseconds, so that running clients find
 * those of a rebuilt directory newer.
 */
const SCHEMA = `
  CREATE TABLE IF NOT EXISTS directory AS SELECT hex(randomblob(16)) AS id;
  CREATE TABLE IF NOT EXISTS shard (
    name TEXT PRIMARY KEY,
    cluster TEXT NOT NULL UNIQUE,
    endpoints TEXT NOT NULL,
    weight INTEGER NOT NULL
  );
  CREATE TABLE IF NOT EXISTS placement (
    version INTEGER PRIMARY KEY AUTOINCREMENT,
    name TEXT NOT NULL UNIQUE,
    shard TEXT NOT NULL REFERENCES shard,
    id TEXT NOT NULL,
    created INTEGER NOT NULL,
    pinned INTEGER NOT NULL
  );
  INSERT INTO sqlite_sequence SELECT 'placement', CAST(unixepoch('subsec') * 1e6 AS INTEGER)
    WHERE NOT EXISTS (SELECT 1 FROM sqlite_sequence);
  ${DROPPED_SCHEMA}`;

/** Maximum number of moves to follow in search of a database. */
const HOPS_MAX = 16;

/** Like `resolveConnectOptions`, for a client of all shards. */
export function resolveShardOptions(target: ConnectTarget, more: ConnectOptions | undefined) {
  const options = toConnectOptions(target, more);
  if (options.token)
    throw invalid(
      "token",
      "is valid on one cluster only: use a client certificate (tls.cert and tls.key) for shards",
    );
  return resolveConnectOptions(options);
}

export class Directory implements DatabasePlacer {
  readonly #home: Client;
  readonly #options: ResolvedCallOptions;
  /** The clients of the shards, keyed by cluster id and endpoints. */
  readonly #clients = new Map<string, Client>();
  /** The name of the first shard, once it is known. */
  #first: string | null = null;
  #isClosed = false;

  constructor(client: ClientOptions, options: ResolvedCallOptions) {
    this.#home = new Client(client);
    this.#options = {
      ...options,
      ...({ consistency: "linearizable", integers: "number", raw: false } as const),
      writeOptions: undefined,
      observed: UNPUBLISHED,
    };
  }

  /** The id of the cluster with the directory. It is null before the first call. */
  get cluster(): string | null {
    return this.#home.routes.home.router.clusterId;
  }

  db({ deadlineMs, signal } = this.#options): Database {
    return new Database(this.#home, {
      ...this.#options,
      deadlineMs,
      signal,
      writeOptions: { database: DIRECTORY },
    });
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all([this.#home, ...this.#clients.values()].map((client) => client.close()));
  }

  // --- shards ------------------------------------------------------------------------------------

  /**
   * Returns the shards without the checks of `shards`. There are none if the cluster has no
   * directory.
   */
  async listedShards(options = this.#options): Promise<Shard[]> {
    try {
      const rows = await shardRows(this.db(options));
      return rows.map((row) => this.shard(row, options));
    } catch (error) {
      throw this.#first === null ? error : onShard(this.#first, error);
    }
  }

  /** @throws BalsaError REFUSED if the cluster has no directory, or only a restored copy of one */
  async shards(options = this.#options): Promise<Shard[]> {
    const shards = await this.listedShards(options);
    if (shards.length === 0)
      throw refusal(
        "this cluster has no list of shards: connect to the first shard, or begin with balsa shards add. " +
          "Only if the first shard is lost, run balsa shards replace NAME=gone here, and repeat a replace that has failed",
      );
    this.#first = shards.find(({ cluster }) => cluster === this.cluster)?.name ?? null;
    if (this.#first !== null) return shards;
    throw refusal(
      "this cluster is a restored copy of the first shard: if the original is gone, run balsa shards replace",
    );
  }

  shard(row: ShardRow, { deadlineMs, signal } = this.#options): Shard {
    if (this.#isClosed) throw new BalsaError("CLOSED", "the client is closed");
    const key = `${row.cluster} ${row.endpoints}`;
    const client =
      this.#clients.get(key) ??
      new Client({
        ...this.#home.options,
        endpoints: row.endpoints.split(","),
        clusterId: row.cluster,
      });
    this.#clients.set(key, client);
    return new Shard(row, client, { ...this.#options, deadlineMs, signal });
  }

  /** Asks the cluster at these endpoints for its id and its voters. */
  async identify(name: string, given: string | readonly string[], weight: number): Promise<Shard> {
    const { endpoints } = resolveConnectOptions({ endpoints: given }).client;
    const client = new Client({ ...this.#home.options, endpoints });
    try {
      await new Database(client, this.#options).ready();
    } catch (error) {
      throw onShard(name, error);
    } finally {
      await client.close();
    }
    const cluster = client.routes.home.router.clusterId ?? "";
    const row = { name, cluster, endpoints: endpoints.join(), weight };
    return this.shard({ ...row, endpoints: await this.shard(row).currentEndpoints() });
  }

  /** @param id that of the lost directory that this one replaces */
  async initialize(first: Shard, id?: string): Promise<void> {
    const db = await first.createIfMissing(DIRECTORY);
    await db.exec(SCHEMA);
    if (id !== undefined) await db.sql`UPDATE directory SET id = ${id}`.run();
  }

  async id(): Promise<string> {
    return (await this.db().sql<{ id: string }>`SELECT id FROM directory`.get())?.id ?? "";
  }

  /** Returns the mark of the cluster to which this object connects. */
  ownMark(): Promise<Mark | null> {
    const writeOptions = { database: SHARD_MARK };
    return readMark(new Database(this.#home, { ...this.#options, writeOptions }));
  }

  /** Copies the list of shards to all of them, so that any can rebuild the directory. */
  async publish(): Promise<void> {
    await publishShards(await this.shards(), this.cluster ?? "");
  }

  /**
   * Builds the statements that record a shard and its databases. With `INSERT`, they fail if a name
   * is taken.
   */
  registration(
    { shard, names }: Pick<Inventory, "shard" | "names">,
    verb: "INSERT" | "REPLACE",
  ): StatementInput[] {
    const { name, cluster, endpoints, weight } = shard;
    const databases = [...names].filter(([database]) => !isStagingName(database));
    const sql = `${verb} INTO placement SELECT NULL, value ->> 0, ?, value ->> 1, 1, coalesce(pinned, 0)
      FROM json_each(?) LEFT JOIN placement AS old ON name = value ->> 0`;
    return [
      {
        sql: `${verb} INTO shard VALUES (?, ?, ?, coalesce((SELECT weight FROM shard WHERE name = ?), ?))`,
        args: [name, cluster, endpoints, name, weight],
      },
      { sql, args: [name, JSON.stringify(databases)] },
    ];
  }

  // --- databases ---------------------------------------------------------------------------------

  placements(): Promise<Placement[]> {
    return this.db().sql<Placement>`SELECT * FROM placement ORDER BY name`.all();
  }

  find(name: string, options = this.#options): Promise<Placement | undefined> {
    return this.db(options).sql<Placement>`SELECT * FROM placement WHERE name = ${name}`.get();
  }

  /** Returns those of the names that belong to no database. */
  async unlisted(names: readonly string[]): Promise<string[]> {
    // This throws while the directory is being rebuilt.
    await this.shards();
    const rows = await this.db().sql<{ name: string }>`
      SELECT value AS name FROM json_each(${JSON.stringify(names)})
      WHERE NOT EXISTS (SELECT 1 FROM placement WHERE name = value AND created)`.all();
    return rows.map(({ name }) => name);
  }

  /** Returns the routes that have changed after a version, oldest first. */
  async changes(after: number) {
    if (this.#first === null) await this.shards();
    return this.db().sql<
      Pick<Placement, "version" | "name" | "shard"> & Pick<ShardRow, "cluster" | "endpoints">
    >`
      SELECT version, placement.name, shard, cluster, endpoints FROM placement JOIN shard ON shard = shard.name
      WHERE version > ${after} AND created ORDER BY version`.all();
  }

  /**
   * Records that a database exists on a shard, unless its placement has changed since it was read.
   */
  async point({ version }: Placement, shard: string, options = this.#options): Promise<void> {
    await this.db(options).sql`
      REPLACE INTO placement SELECT NULL, name, ${shard}, id, 1, pinned FROM placement WHERE version = ${version}`.run();
  }

  async clusters(options: ResolvedCallOptions): Promise<Client[]> {
    const others = (await this.shards(options)).filter(({ cluster }) => cluster !== this.cluster);
    return [this.#home, ...others.map(({ client }) => client)];
  }

  async list(options: ResolvedCallOptions): Promise<string[]> {
    await this.shards(options);
    const rows = await this.db(options)
      .sql<Placement>`SELECT name FROM placement WHERE created ORDER BY name`.all();
    return rows.map(({ name }) => name);
  }

  /**
   * Reserves the name first. All attempts to create it then go to the same shard, even after a
   * crash.
   */
  async create(name: string, options: ResolvedCallOptions, run: OnCluster): Promise<void> {
    if (name === MAIN) throw databaseExists(name);
    const chosen = place(name, await this.shards(options));
    await this.db(options)
      .sql`INSERT OR IGNORE INTO placement VALUES (NULL, ${name}, ${chosen.name}, ${randomUUID()}, 0, 0)`.run();
    const reserved = await this.find(name, options);
    if (reserved?.created !== 0) throw databaseExists(name);
    const shard =
      reserved.shard === chosen.name ? chosen : byName(await this.shards(options), reserved.shard);
    try {
      await run(shard.client, reserved.id).catch(async (error: unknown) => {
        if (!hasCode(error, "DATABASE_MOVED")) throw error;
        // While the name is only reserved, a redirect can only be that of a dropped database.
        if ((await this.find(name, options))?.version !== reserved.version)
          throw databaseExists(name);
        await shard.change(
          moveChange(name, { step: "forget", ticket: ticketOf(error.facts["secret"] ?? "") }),
        );
        await run(shard.client, reserved.id);
      });
    } catch (error) {
      const isCreated =
        hasCode(error, "DATABASE_EXISTS") &&
        (await shard.inventory()).names.get(name) === reserved.id;
      if (isCreated) await this.point(reserved, shard.name, options);
      throw onShard(shard.name, error);
    }
    await this.point(reserved, shard.name, options);
    if ((await this.find(name, options))?.id === reserved.id) return;
    throw refusal(
      `the database "${name}" or its shard was removed while it was being created: see balsa shards status`,
    );
  }

  drop(name: string, options: ResolvedCallOptions, run: OnCluster): Promise<void> {
    return name === MAIN ? run(this.#home) : dropEverywhere(this, name, options);
  }

  onOwner(name: string, options: ResolvedCallOptions, run: OnCluster): Promise<void> {
    return isMain(name) ? run(this.#home) : this.follow(name, ({ client }) => run(client), options);
  }

  /**
   * Calls `run` for the shard that the directory names, and again for the next shard whenever it
   * throws DATABASE_MOVED.
   */
  async follow<T>(
    name: string,
    run: (shard: Shard) => Promise<T>,
    options = this.#options,
  ): Promise<T> {
    await this.shards(options);
    const placement = await this.find(name, options);
    if (placement?.created !== 1) throw noSuchDatabase(name);
    let shard = byName(await this.shards(options), placement.shard);
    for (let hops = 0; ; hops += 1) {
      try {
        return await run(shard);
      } catch (error) {
        if (!hasCode(error, "DATABASE_MOVED") || hops === HOPS_MAX) throw error;
        shard = byName(await this.shards(options), error.facts["shard"] ?? "");
        await shard.change(activation(name, error.facts["secret"] ?? ""));
      }
    }
  }
}

function shardRows(directory: Database): Promise<ShardRow[]> {
  return rowsIfAny(directory.sql<ShardRow>`SELECT * FROM shard ORDER BY name`.all());
}

/**
 * @throws BalsaError REFUSED if a cluster holds a directory. A restored copy does not count: it
 *   lists another cluster.
 */
export async function requireNoDirectory(shard: Shard): Promise<void> {
  const rows = await shard.named(shardRows(shard.database(DIRECTORY)));
  if (rows.some(({ cluster }) => cluster === shard.cluster))
    throw refusal(`the cluster at ${shard.endpoints} is a first shard: connect to that one`);
}

/** @throws BalsaError INVALID_ARGUMENT if there is no such shard */
export function byName(shards: readonly Shard[], name: string): Shard {
  const shard = shards.find((each) => each.name === name);
  if (shard !== undefined) return shard;
  const names = shards.map((each) => each.name).join(", ");
  throw new BalsaError("INVALID_ARGUMENT", `there is no shard "${name}": the shards are ${names}`);
}
