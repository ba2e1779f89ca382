/**
 * Compares the shards' catalogs with each other and with the directory, after interrupted moves and restores.
 *
 * The catalogs are not read at the same instant, so a database that is moving can appear on two shards or on none.
 */

import { isStagingName } from "../model/databases.ts";
import { activation, moveChange } from "../wire/catalog-codec.ts";
import type { Directory, Placement } from "./directory.ts";
import { finishMove } from "./move.ts";
import { type Inventory, refusal, type Shard, unfinished } from "./shard.ts";

/** Matches the staging database of a move, and captures its ticket. */
const UPLOAD = /^_\d+-([0-9a-f]{32})$/;

export function survey(shards: readonly Shard[]): Promise<Inventory[]> {
  return Promise.all(shards.map((shard) => shard.inventory()));
}

export function ownedBy({ names }: Inventory): string[] {
  return [...names].filter((name) => !isStagingName(name));
}

function ownersOf(name: string, inventories: readonly Inventory[]): string[] {
  return inventories.filter(({ names }) => names.has(name)).map(({ shard }) => shard.name);
}

/** Completes the moves that were committed, removes the remains of those that were aborted, and corrects the directory. */
export async function reconcile(directory: Directory): Promise<void> {
  const shards = await directory.shards();
  const before = await survey(shards);
  for (const inventory of before) {
    for (const move of unfinished(inventory)) {
      const target = shards.find(({ name }) => name === move.route.shard);
      if (move.state === "left" && target !== undefined)
        await finishMove(
          { directory, name: move.name, source: inventory.shard, target, onStep() {} },
          move,
        );
    }
  }
  const placements = await directory.placements();
  const after = await survey(await directory.shards());
  await discardAborted(before, after);
  for (const placement of placements) {
    const [owner, other] = ownersOf(placement.name, after);
    const isCurrent = owner === placement.shard && placement.created === 1;
    if (owner !== undefined && other === undefined && !isCurrent)
      await directory.point(placement, owner);
  }
}

/** A move begins on its source. If the target knew it `before` and no source knows it `after`, it can never be committed. */
async function discardAborted(
  before: readonly Inventory[],
  after: readonly Inventory[],
): Promise<void> {
  const onSources = after.flatMap(({ moves }) => moves.filter(({ state }) => state !== "arriving"));
  const alive = new Set(onSources.map(({ ticket }) => ticket));
  for (const { shard, names, moves } of before) {
    for (const { name, ticket, state } of moves)
      if (state === "arriving" && !alive.has(ticket))
        await shard.change(moveChange(name, { step: "cancel", ticket }));
    for (const name of names) {
      const ticket = UPLOAD.exec(name)?.[1];
      if (ticket !== undefined && !alive.has(ticket)) await shard.dropIfExists(name);
    }
  }
}

/** Describes the databases that are on several shards or none, or that the directory lacks. */
export function findProblems(
  placements: readonly Placement[],
  inventories: readonly Inventory[],
): string[] {
  const created = new Set(placements.filter((each) => each.created === 1).map(({ name }) => name));
  const moving = new Set(inventories.flatMap(unfinished).map(({ name }) => name));
  const reserved = new Set(placements.map(({ name }) => name));
  return [...new Set([...created, ...inventories.flatMap(ownedBy)])].flatMap((name) => {
    const owners = ownersOf(name, inventories);
    if (owners.length > 1) return duplicate(name, owners);
    if (owners.length === 0 && !moving.has(name))
      return `the database "${name}" is on no shard: run balsa database drop --yes for it, and restore it if you need it`;
    return reserved.has(name)
      ? []
      : `shard "${owners[0]}" has the unlisted database "${name}": run balsa shards replace for that shard`;
  });
}

function duplicate(name: string, owners: readonly string[]): string {
  return `the database "${name}" is on shards ${owners.join(" and ")}: drop the outdated copy with balsa database drop --this-cluster`;
}

/**
 * Gives each database one owner after some shards have been restored, and records the shards in the directory.
 * @throws BalsaError REFUSED if two shards have the same database, because only the operator knows which data to give up
 */
export async function adoptShards(directory: Directory, shards: readonly Shard[]): Promise<void> {
  const released = (inventories: readonly Inventory[]) =>
    inventories.flatMap(({ shard: source, moves }) =>
      moves.filter(({ state }) => state === "left").map((move) => ({ source, move })),
    );
  const isCurrent = (id: string) => shards.some(({ cluster }) => cluster === id);
  let inventories = await survey(shards);
  // The latest move has the latest data.
  for (const { source, move } of released(inventories).sort(
    (one, other) => other.move.frozenUntilMs - one.move.frozenUntilMs,
  )) {
    const { name, ticket, secret, route } = move;
    const target = inventories.find(({ shard }) => shard.name === route.shard);
    if (target === undefined) continue;
    const isIntact = isCurrent(route.source) && isCurrent(route.cluster);
    const isLost = ownersOf(name, inventories).length === 0;
    if (target.moves.some((each) => each.ticket === ticket))
      await target.shard.change(
        isIntact || isLost
          ? activation(name, secret ?? "")
          : moveChange(name, { step: "cancel", ticket }),
      );
    else if (
      isLost &&
      !isIntact &&
      inventories.flatMap(unfinished).some((each) => each.ticket === ticket)
    )
      await source.change(moveChange(name, { step: "reclaim", ticket }));
    else continue;
    inventories = await survey(shards);
  }
  const duplicates = [...new Set(inventories.flatMap(ownedBy))].flatMap((name) => {
    const owners = ownersOf(name, inventories);
    return owners.length > 1 ? duplicate(name, owners) : [];
  });
  if (duplicates.length > 0) throw refusal(duplicates.join("\n"));
  // The redirects of a lost database lead nowhere, or in a circle.
  for (const { source, move } of released(inventories)) {
    const { name, ticket, route } = move;
    const isBroken =
      shards.some((shard) => shard.name === route.shard) &&
      !(isCurrent(route.source) && isCurrent(route.cluster));
    if (isBroken && ownersOf(name, inventories).length === 0)
      await source.change(moveChange(name, { step: "forget", ticket }));
  }
  await directory
    .db()
    .batch(
      inventories.flatMap((each) => directory.registration(each.shard, ownedBy(each), "REPLACE")),
    );
}
