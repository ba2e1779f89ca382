/**
 * Marks a location that a cluster no longer archives to, whose end is therefore not the cluster's
 * latest state (docs/decisions/backups.md#what-a-restore-brings-back).
 *
 *   moved-to            written by `balsa install`, for the whole location
 *   left/CLUSTER/NODE   written by a node that starts with another archive, or with none
 *
 * The marks are not encrypted, because the key often changes with the location.
 */

import { isSuccessor } from "../model/cluster-id.ts";
import { BalsaError } from "../model/errors.ts";
import type { LogIndex, NodeId } from "../raft/entry.ts";
import type { Archive } from "./archive.ts";
import { planRestore, type RestoreTarget } from "./coverage.ts";
import { openStore } from "./open-store.ts";
import { REAL_CLOCK, RetryingStore } from "./retrying-store.ts";
import type { ArchiveCredentials } from "./s3-store.ts";
import { findWrites } from "./search.ts";
import { ObjectMissing, type ObjectStore } from "./store.ts";

export const MOVED = "moved-to";
/** How far the clock of a recovered node may be behind those of its former cluster. */
const SKEW_MS_MAX = 60_000;

export interface DepartureMark {
  /** The key of the mark. */
  readonly key: string;
  /** The new location, or null if there is none. Any writer to the store can have forged it. */
  readonly to: string | null;
  /** Whether a recovered node has left, but its former cluster has archived writes since. */
  readonly isOutdated: boolean;
}

/** A node's change of location. */
export interface NodeDeparture {
  readonly cluster: string;
  /** The id under which the node last archived. `balsa recover` may have changed it since. */
  readonly archivedAs: string;
  readonly node: NodeId;
  /** The first entry that the node has not logged yet. An archive that gets it is still in use. */
  readonly index: LogIndex;
  readonly from: string | null;
  readonly to: string | null;
}

/** Marks the archives of the node's cluster and of its predecessors. @throws a store error */
export async function markDeparture(
  { cluster, archivedAs, node, index, from, to }: NodeDeparture,
  credentials?: ArchiveCredentials,
): Promise<void> {
  const lineageIn = async (store: ObjectStore) =>
    (await store.folders()).filter((id) =>
      [cluster, archivedAs].some((own) => own === id || isSuccessor(own, id)),
    );
  try {
    if (from === null) return;
    const store = openStore(from, credentials);
    for (const id of await lineageIn(store)) {
      // A predecessor's indexes say nothing about its successor.
      const text = `${to ?? ""}\n${id === cluster ? index : `\n${Date.now()}`}\n`;
      await store.put(`left/${id}/${node}`, Buffer.from(text), true);
    }
  } finally {
    // The node may be returning, or both URLs may name the same place.
    if (to !== null) {
      const store = openStore(to, credentials);
      // A new directory may not exist yet.
      for (const id of await lineageIn(store).catch(() => [cluster]))
        await store.remove(`left/${id}/${node}`);
    }
  }
}

/**
 * Returns null unless the cluster or a successor has left the location at `url`.
 * @throws a store error
 */
export async function findDeparture(
  url: string,
  archive: Archive,
  credentials?: ArchiveCredentials,
): Promise<DepartureMark | null> {
  const store = new RetryingStore(openStore(url, credentials), REAL_CLOCK);
  const keys = [MOVED];
  for await (const { key } of store.list(`left/${archive.cluster}/`)) keys.push(key);
  let outdated: DepartureMark | null = null;
  for (const key of keys) {
    const text = await store.get(key).catch((error) => {
      if (error instanceof ObjectMissing) return null;
      throw error;
    });
    if (text === null) continue;
    const [to, index, timeMs] =
      key === MOVED ? text.toString().split("\n", 1) : text.toString().split("\n");
    if (await reaches(archive, Number(index))) continue;
    const mark = { key, to: to || null, isOutdated: await hasWriteAfter(archive, Number(timeMs)) };
    if (!mark.isOutdated) return mark;
    outdated = mark;
  }
  return outdated;
}

/** Unlike other entries, a client's write does not come from merely starting the old nodes. */
async function hasWriteAfter(archive: Archive, timeMs: number): Promise<boolean> {
  if (!(timeMs > 0)) return false;
  for await (const { kind } of findWrites(archive, { sinceMs: timeMs + SKEW_MS_MAX }))
    if (kind === "write") return true;
  return false;
}

/** Describes a mark, its effects and its remedy, for the commands that check an archive. */
export function departureWarning({ key, to, isOutdated }: DepartureMark): string {
  const where = to === null ? "this location" : `this location for ${JSON.stringify(to)}`;
  const effect = isOutdated ? "it may lack the latest writes" : "--latest is refused";
  return (
    `the object "${key}" records that a node has left ${where}, so ${effect}, and a restored cluster ` +
    "gets no users or tokens. If only a copy of a node has left, delete that object"
  );
}

async function reaches(archive: Archive, index: LogIndex): Promise<boolean> {
  if (!Number.isSafeInteger(index) || index < 1) return false;
  for await (const _ of archive.logs(index - 1)) return true;
  return (await planRestore(archive, { kind: "latest" })).archivedIndex >= index;
}

/**
 * @returns a warning if the target is `latest`, and only a later write has lifted a mark
 * @throws BalsaError REFUSED if the target is `latest`, and the cluster has left the location
 */
export async function requireCurrent(
  url: string,
  archive: Archive,
  target: RestoreTarget,
  credentials?: ArchiveCredentials,
): Promise<string | null> {
  const departure = target.kind === "latest" && (await findDeparture(url, archive, credentials));
  if (!departure) return null;
  if (departure.isOutdated) return departureWarning(departure);
  const { key, to } = departure;
  const { lastIndex } = await planRestore(archive, target);
  const what =
    to === null
      ? "the cluster has stopped archiving here"
      : `the cluster has moved its backup to ${JSON.stringify(to)}`;
  throw new BalsaError(
    "REFUSED",
    `${what}, as the object "${key}" records, so this location lacks the latest writes. ` +
      `To restore its last state anyway, use --index ${lastIndex} (openArchive: index). ` +
      "If only a copy of a node has left, and the cluster has stayed, delete that object",
  );
}
