/**
 * Drops a database and its hidden copies on all shards, and recognizes it if a restored shard
 * brings it back.
 */

import type { Database } from "../../client/database/database.ts";
import type { ResolvedCallOptions } from "../../client/options/options.ts";
import { databaseProtected } from "../../model/database-limits.ts";
import { CATALOG, noSuchDatabase } from "../../model/databases.ts";
import { copyName, type MoveRecord, SHARD_MARK } from "../../model/moves.ts";
import { isUploadOf, moveChange } from "../../wire/catalog-codec.ts";
import type { CatalogChange } from "../../wire/generated/messages.ts";
import { addDropped, requireMark } from "./mark.ts";
import type { Placement } from "./placement.ts";
import { type Inventory, ignore, ownedBy, refusal, type Shard, survey } from "./shard.ts";

/** The part of the directory that a drop uses. */
interface Listing {
  db(options: ResolvedCallOptions): Database;
  shards(options: ResolvedCallOptions): Promise<Shard[]>;
  find(name: string, options: ResolvedCallOptions): Promise<Placement | undefined>;
}

/** A database that a shard owns, although it was dropped or its name belongs to another. */
export interface Revived {
  readonly shard: Shard;
  readonly name: string;
  readonly identity: string;
}

/** A running move can leave something new behind after each round. */
const ROUNDS_MAX = 16;

/** Removes the name last, so that repeating an interrupted call completes it. */
export async function dropEverywhere(
  directory: Listing,
  name: string,
  options: ResolvedCallOptions,
): Promise<void> {
  await directory.shards(options);
  const placement = await directory.find(name, options);
  if (placement?.created !== 1) throw noSuchDatabase(name);
  for (let round = 0; round < ROUNDS_MAX; round += 1) {
    const shards = await directory.shards(options);
    // Nothing is deleted unless all shards can record the drop.
    if (round === 0) await Promise.all(shards.map(requireMark));
    const inventories = await survey(shards);
    // If another call has finished the drop, the inventories may show a new database with this
    // name.
    if ((await directory.find(name, options))?.id !== placement.id) return;
    const other = findRevived(inventories, [placement], new Set());
    if (other.length > 0) throw refusal(other.map(describeRevived).join("; "));
    const owners = inventories.filter(({ names }) => names.has(name));
    for (const each of owners.length > 0 ? owners : inventories)
      await requireUnprotected(name, each).catch(
        ignore("NO_SUCH_DATABASE", "DATABASE_MOVED", "DATABASE_FROZEN"),
      );
    const changes = inventories.flatMap((each) =>
      removalsOf(placement, each).map((change) => ({ shard: each.shard, change })),
    );
    if (changes.length === 0) return forget(directory, placement, shards, options);
    for (const { shard, change } of changes)
      await shard
        .change(change)
        .catch(ignore("NO_SUCH_DATABASE", "DATABASE_MOVED", "DATABASE_FROZEN"));
  }
  throw refusal(`the database "${name}" keeps moving: stop the moves, and drop it again`);
}

/**
 * The owner checks this too, but between the release and the activation of a move, only hidden
 * copies exist.
 */
async function requireUnprotected(name: string, { shard, names, moves }: Inventory): Promise<void> {
  const arriving = moves.filter((move) => move.name === name && move.state === "arriving");
  for (const copy of [name, ...arriving.map(({ ticket }) => copyName(ticket))]) {
    if (!names.has(copy)) continue;
    const limits = { ...(await shard.limits(CATALOG)), ...(await shard.limits(copy)) };
    if (limits.protected === true) throw databaseProtected(name);
  }
}

function removalsOf({ name, id }: Placement, { names, moves }: Inventory): CatalogChange[] {
  const uploads = [...names.keys()].filter((each) => isUploadOf(name, each));
  return [
    ...moves.filter((move) => move.name === name && move.state !== "arrived").map(removalOf),
    ...uploads.map((upload) => ({ verb: "drop", name: upload }) as const),
    ...(names.has(name) ? [{ verb: "drop", name, identity: id } as const] : []),
  ];
}

/** Builds the step that deletes the record of a move, together with its hidden copy. */
export function removalOf({ name, state, ticket }: MoveRecord): CatalogChange {
  return moveChange(name, { step: state === "left" ? "forget" : "cancel", ticket });
}

/**
 * Every shard records the drop, because any of them may be restored to an earlier point, including
 * the first.
 */
async function forget(
  directory: Listing,
  { name, id }: Placement,
  shards: readonly Shard[],
  options: ResolvedCallOptions,
): Promise<void> {
  await Promise.all(shards.map((each) => each.named(addDropped(each.database(SHARD_MARK), [id]))));
  const db = directory.db(options);
  await db.batch([
    db.sql`INSERT OR IGNORE INTO dropped VALUES (${id})`,
    db.sql`DELETE FROM placement WHERE name = ${name} AND id = ${id}`,
  ]);
}

/** A placement whose own database was dropped proves nothing: it is from a restored directory. */
export function findRevived(
  inventories: readonly Inventory[],
  placements: readonly Placement[],
  dropped: ReadonlySet<string>,
): Revived[] {
  const listed = new Map(
    placements.filter(({ id }) => !dropped.has(id)).map(({ name, id }) => [name, id]),
  );
  return inventories.flatMap((inventory) =>
    ownedBy(inventory)
      .map((name) => ({ shard: inventory.shard, name, identity: inventory.names.get(name) ?? "" }))
      .filter(
        ({ name, identity }) =>
          dropped.has(identity) || identity !== (listed.get(name) ?? identity),
      ),
  );
}

export function describeRevived({ shard, name }: Revived): string {
  return (
    `shard "${shard.name}" has a database "${name}" that was dropped, or whose name belongs to another: ` +
    `delete it with balsa database drop ${name} --this-cluster --endpoints ${shard.endpoints}, ` +
    `or serve it with balsa shards replace ${shard.name}=${shard.endpoints} --keep ${name}`
  );
}
