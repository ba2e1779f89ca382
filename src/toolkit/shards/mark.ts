/**
 * The hidden database that marks a cluster as a shard.
 *
 * It repeats what the directory knows and the catalogs do not: the list of shards, and the
 * identities of dropped databases.
 */

import type { Database } from "../../client/database/database.ts";
import { SqlError } from "../../model/errors.ts";
import { SHARD_MARK } from "../../model/moves.ts";
import { hasCode, refusal, type Shard, type ShardRow } from "./shard.ts";

export interface Mark {
  readonly directoryId: string;
  readonly shards: readonly ShardRow[];
  /** The shard with the directory. */
  readonly first: ShardRow;
}

/** The directory has this table too. */
export const DROPPED_SCHEMA =
  "CREATE TABLE IF NOT EXISTS dropped (identity TEXT PRIMARY KEY) WITHOUT ROWID";

const IDENTITIES_PER_WRITE = 10_000;

/**
 * Makes a cluster create databases only through this directory.
 * @throws BalsaError REFUSED if it belongs to another
 */
export async function markShard(shard: Shard, directoryId: string): Promise<void> {
  const db = await shard.createIfMissing(SHARD_MARK);
  const [, , , found] = await db.batch([
    { sql: DROPPED_SCHEMA },
    db.sql`CREATE TABLE IF NOT EXISTS directory (id TEXT, shards TEXT, first TEXT)`,
    db.sql`INSERT OR IGNORE INTO directory (rowid, id) VALUES (1, ${directoryId})`,
    db.sql`SELECT id FROM directory`,
  ]);
  if (found?.rows[0]?.["id"] === directoryId) return;
  throw refusal(
    `the cluster at ${shard.endpoints} is a shard of another directory: connect to its first shard`,
  );
}

/** @throws BalsaError DATABASE_BROKEN or REFUSED unless a shard's mark is in service */
export async function requireMark(shard: Shard): Promise<void> {
  const rows = await shard.named(
    rowsIfAny(shard.database(SHARD_MARK).sql`SELECT id FROM directory`.all()),
  );
  if (rows.length === 0)
    throw refusal(
      `shard "${shard.name}" lacks its database ${SHARD_MARK}: run balsa shards replace`,
    );
}

/** Stores the list of shards in each of them. */
export async function publishShards(shards: readonly Shard[], firstCluster: string): Promise<void> {
  const rows = shards.map(({ name, cluster, endpoints, weight }) => ({
    name,
    cluster,
    endpoints,
    weight,
  }));
  const sql = "UPDATE directory SET shards = ?, first = ?";
  for (const shard of shards)
    await shard.named(
      shard.database(SHARD_MARK).prepare(sql).run(JSON.stringify(rows), firstCluster),
    );
}

/** Returns null unless the cluster has been added to a directory. */
export async function readMark(db: Database): Promise<Mark | null> {
  type Row = { id: string; shards: string | null; first: string | null };
  const [row] = await rowsIfAny(db.sql<Row>`SELECT * FROM directory`.all());
  const shards = JSON.parse(row?.shards ?? "[]") as ShardRow[];
  const first = shards.find(({ cluster }) => cluster === row?.first);
  return row && first ? { directoryId: row.id, shards, first } : null;
}

/** @param db a mark or the directory */
export async function readDropped(db: Database): Promise<string[]> {
  const rows = await db.sql<{ identity: string }>`SELECT identity FROM dropped`.all();
  return rows.map(({ identity }) => identity);
}

/** @param db a mark or the directory */
export async function addDropped(db: Database, identities: readonly string[]): Promise<void> {
  for (let at = 0; at < identities.length; at += IDENTITIES_PER_WRITE) {
    const json = JSON.stringify(identities.slice(at, at + IDENTITIES_PER_WRITE));
    await db.sql`INSERT OR IGNORE INTO dropped SELECT value FROM json_each(${json})`.run();
  }
}

/** Treats a hidden database that is missing, or has no tables yet, as empty. */
export function rowsIfAny<Row>(query: Promise<Row[]>): Promise<Row[]> {
  return query.catch((error: unknown) => {
    const isEmpty = error instanceof SqlError && error.message.includes("no such table");
    if (isEmpty || hasCode(error, "NO_SUCH_DATABASE")) return [];
    throw error;
  });
}
