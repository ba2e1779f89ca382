/**
 * Compares the shards' catalogs with each other and with the directory, after interrupted moves and
 * restores.
 *
 * The catalogs are not read at the same instant, so a database that is moving can appear on two
 * shards or on none.
 */

import { isDeepStrictEqual } from "node:util";
import { copyName, type MoveRecord, SHARD_MARK } from "../../model/moves.ts";
import { activation, moveChange } from "../../wire/catalog-codec.ts";
import type { Directory } from "./directory.ts";
import { describeRevived, findRevived, removalOf } from "./drop.ts";
import { addDropped, readDropped } from "./mark.ts";
import { finishMove, lostMove } from "./move.ts";
import type { Placement } from "./placement.ts";
import {
  type Inventory,
  ownedBy,
  refusal,
  routeBetween,
  type Shard,
  survey,
  unfinished,
} from "./shard.ts";

/** Matches the staging database of a move, and captures its ticket. */
const UPLOAD = /^_\d+-\w+-([0-9a-f]{32})$/;

function ownersOf(name: string, inventories: readonly Inventory[]): string[] {
  return inventories.filter(({ names }) => names.has(name)).map(({ shard }) => shard.name);
}

/** Lists the committed moves as their sources know them. */
function departures(inventories: readonly Inventory[]) {
  return inventories.flatMap(({ shard: source, names, moves }) =>
    moves
      .filter(({ state }) => state === "left")
      .map((move) => ({ source, move, hasCopy: names.has(copyName(move.ticket)) })),
  );
}

function arrivalOf({ route, ticket }: MoveRecord, inventories: readonly Inventory[]) {
  const inventory = inventories.find(({ shard }) => shard.name === route.shard);
  return {
    target: inventory?.shard,
    state: inventory?.moves.find((move) => move.ticket === ticket)?.state,
  };
}

/**
 * Completes the moves that were committed, removes the remains of those that were aborted, and
 * corrects all routes.
 */
export async function reconcile(directory: Directory): Promise<void> {
  const shards = await directory.shards();
  const before = await survey(shards);
  for (const { source, move, hasCopy } of departures(before)) {
    const target = shards.find(({ name }) => name === move.route.shard);
    if (hasCopy && target !== undefined)
      await finishMove({ directory, name: move.name, source, target, onStep() {} }, move);
  }
  const placements = await directory.placements();
  const after = await survey(await directory.shards());
  const listed = new Set(placements.map(({ name }) => name));
  for (const { shard, copies, uploads } of remainsOfMoves(before, after)) {
    for (const name of uploads) await shard.dropIfExists(name);
    for (const copy of copies)
      if (!isInDoubt(copy, after, listed))
        await shard.change(moveChange(copy.name, { step: "cancel", ticket: copy.ticket }));
  }
  await updateRedirects(before, after, listed);
  for (const placement of placements) {
    const [owner, other] = after.filter(({ names }) => names.has(placement.name));
    if (owner?.names.get(placement.name) !== placement.id || other !== undefined) continue;
    if (owner.shard.name !== placement.shard || placement.created === 0)
      await directory.point(placement, owner.shard.name);
  }
}

/**
 * Points the redirects of finished moves straight to the present owners, so that they depend on no
 * other shard.
 */
async function updateRedirects(
  before: readonly Inventory[],
  after: readonly Inventory[],
  listed: ReadonlySet<string>,
): Promise<void> {
  const known = new Set(departures(before).map(({ move }) => move.ticket));
  for (const { source, move, hasCopy } of departures(after)) {
    const { name, ticket } = move;
    // An owner that was read before the move was committed would be outdated.
    if (hasCopy || !known.has(ticket)) continue;
    const [owner, other] = after.filter(({ names }) => names.has(name));
    const route = owner && other === undefined ? routeBetween(source, owner.shard) : move.route;
    if (!listed.has(name)) await source.change(moveChange(name, { step: "forget", ticket }));
    else if (!isDeepStrictEqual(route, move.route))
      await source.change(moveChange(name, { step: "redirect", ticket, route }));
  }
}

/**
 * A move begins on its source. If the target knew it `before` and it is not running `after`, it can
 * never be committed.
 */
function remainsOfMoves(before: readonly Inventory[], after: readonly Inventory[]) {
  const running = new Set(after.flatMap(unfinished).map(({ ticket }) => ticket));
  const hasEnded = (ticket: string | undefined) => ticket !== undefined && !running.has(ticket);
  return before.map(({ shard, names, moves }) => ({
    shard,
    names,
    copies: moves.filter(({ state, ticket }) => state === "arriving" && hasEnded(ticket)),
    uploads: [...names.keys()].filter((name) => hasEnded(UPLOAD.exec(name)?.[1])),
  }));
}

/**
 * Whether a leftover copy may hold the latest data. If its source has been lost, nothing shows
 * whether it was committed.
 */
function isInDoubt(
  { name, route }: MoveRecord,
  inventories: readonly Inventory[],
  listed: ReadonlySet<string>,
): boolean {
  return (
    !inventories.some(({ shard }) => shard.cluster === route.source) ||
    (listed.has(name) && isMissing(name, inventories))
  );
}

/**
 * Serves or deletes a leftover copy.
 * @throws BalsaError REFUSED if there is no such copy, or it would be a second owner
 */
export async function resolveCopy(
  directory: Directory,
  ticket: string,
  isUsed: boolean,
): Promise<void> {
  const shards = await directory.shards();
  const [before, after] = [await survey(shards), await survey(shards)];
  for (const { shard, names, copies } of remainsOfMoves(before, after)) {
    const name = copies.find((copy) => copy.ticket === ticket)?.name;
    if (name === undefined) continue;
    if (isUsed && !isMissing(name, [...before, ...after]))
      throw refusal(
        `a shard has the database "${name}": drop it there first, with balsa database drop --this-cluster`,
      );
    await shard.change(moveChange(name, { step: isUsed ? "reclaim" : "cancel", ticket }));
    const used = { shard, names: new Map([[name, names.get(copyName(ticket)) ?? ""]]) };
    if (isUsed) await directory.db().batch(directory.registration(used, "REPLACE"));
    return;
  }
  throw refusal("there is no leftover copy with that id: see balsa shards status");
}

/** Whether no shard owns a database, or is about to. */
function isMissing(name: string, inventories: readonly Inventory[]): boolean {
  return !inventories.some(
    (each) => each.names.has(name) || unfinished(each).some((move) => move.name === name),
  );
}

/**
 * Describes the databases that are on several shards or none, that the directory lacks, or that
 * were dropped.
 */
export function findProblems(
  placements: readonly Placement[],
  inventories: readonly Inventory[],
  dropped: ReadonlySet<string>,
): string[] {
  const revived = findRevived(inventories, placements, dropped);
  const created = new Set(placements.filter((each) => each.created === 1).map(({ name }) => name));
  const reserved = new Set(placements.map(({ name }) => name));
  const lost = departures(inventories).flatMap(({ source, move, hasCopy }) => {
    const { target, state } = arrivalOf(move, inventories);
    return hasCopy && target !== undefined && state === undefined
      ? lostMove(move.name, source, target)
      : [];
  });
  const others = [...new Set([...created, ...inventories.flatMap(ownedBy)])].flatMap((name) => {
    const owners = ownersOf(name, inventories);
    if (revived.some((each) => each.name === name)) return [];
    if (owners.length > 1) return duplicate(name, owners);
    if (isMissing(name, inventories))
      return `the database "${name}" is on no shard: unless a copy or another shard has it, run balsa database drop --yes`;
    return reserved.has(name)
      ? []
      : `shard "${owners[0]}" has the unlisted database "${name}": run balsa shards replace for that shard`;
  });
  const inDoubt = remainsOfMoves(inventories, inventories).flatMap(({ shard, copies }) =>
    copies
      .filter((copy) => isInDoubt(copy, inventories, reserved))
      .map(({ name, ticket, timeMs }) => {
        const what = `shard "${shard.name}" has a leftover copy of "${name}" from ${new Date(timeMs).toISOString()}`;
        return `${what}: run balsa shards resolve ${ticket} use, or discard`;
      }),
  );
  return [...revived.map(describeRevived), ...lost, ...inDoubt, ...others];
}

function duplicate(name: string, owners: readonly string[]): string {
  const advice = "drop the outdated copy with balsa database drop --this-cluster";
  return `the database "${name}" is on shards ${owners.join(" and ")}: ${advice}`;
}

/**
 * Gives each database one owner after some shards have been restored, and records the shards in the
 * directory.
 * @param keep the names of dropped databases that are to be served again
 * @throws BalsaError REFUSED if a shard has another dropped database, or two have the same one,
 *   because only the operator knows which data to give up
 */
export async function adoptShards(
  directory: Directory,
  shards: readonly Shard[],
  gone: readonly string[],
  keep: readonly string[],
): Promise<void> {
  const db = directory.db();
  const records = [db, ...shards.map((shard) => shard.database(SHARD_MARK))];
  const dropped = new Set((await Promise.all(records.map(readDropped))).flat());
  for (const { shard, names, moves } of await survey(shards))
    for (const move of moves)
      if (dropped.has(names.get(copyName(move.ticket)) ?? "")) await shard.change(removalOf(move));
  // A restored directory may lack the names of databases that still exist.
  const known = await directory.listedShards();
  const isIntact = known.some(({ cluster }) => cluster === directory.cluster);
  const [sources, targets] = [await survey(shards), await survey(shards)];
  for (const { source, move, hasCopy } of departures(sources)) {
    const { name, ticket, secret, route } = move;
    const { target, state } = arrivalOf(move, targets);
    const isLost = state === undefined && (target !== undefined || gone.includes(route.shard));
    if (!hasCopy) continue;
    const isDropped =
      isIntact &&
      known.some((each) => each.name === source.name) &&
      (await directory.find(name)) === undefined;
    if (state === "arriving") await target?.change(activation(name, secret ?? ""));
    else if (isLost)
      await source.change(moveChange(name, { step: isDropped ? "forget" : "reclaim", ticket }));
  }
  const inventories = await survey(shards);
  const revived = findRevived(inventories, await directory.placements(), dropped);
  const unwanted = revived.filter(({ name }) => !keep.includes(name));
  if (unwanted.length > 0) throw refusal(unwanted.map(describeRevived).join("; "));
  const duplicates = [...new Set(inventories.flatMap(ownedBy))].flatMap((name) => {
    const owners = ownersOf(name, inventories);
    return owners.length > 1 ? duplicate(name, owners) : [];
  });
  if (duplicates.length > 0) throw refusal(duplicates.join("; "));
  // The redirects of a lost database lead nowhere, or in a circle.
  for (const { source, move } of departures(sources)) {
    const { name, ticket } = move;
    if (isMissing(name, [...sources, ...targets, ...inventories]))
      await source.change(moveChange(name, { step: "forget", ticket }));
  }
  for (const { identity } of revived) dropped.delete(identity);
  for (const record of records) {
    for (const { identity } of revived)
      await record.sql`DELETE FROM dropped WHERE identity = ${identity}`.run();
    await addDropped(record, [...dropped]);
  }
  await db.batch([
    ...inventories.flatMap((each) => directory.registration(each, "REPLACE")),
    db.sql`DELETE FROM placement WHERE id IN dropped`,
    // These names stay listed, so that their loss is reported.
    ...gone.flatMap((name) => [
      db.sql`REPLACE INTO placement SELECT NULL, name, ${shards[0]?.name ?? ""}, id, created, 0
        FROM placement WHERE shard = ${name}`,
      db.sql`DELETE FROM shard WHERE name = ${name}`,
    ]),
  ]);
}
