/**
 * Finds the newest and the oldest base copies with a number of requests that hardly grows with the
 * archive's age, although a store lists only forwards.
 */

import type { LogIndex } from "../raft/entry.ts";
import { type Archive, ArchiveDamaged } from "./archive.ts";
import { type BaseManifest, chainStart } from "./base-copy.ts";
import { indexText } from "./log-object.ts";

/** The folder of a base copy, which may be incomplete. */
export interface CopyFolder {
  readonly name: string;
  readonly index: LogIndex;
}

/** Where a listing of the base copies begins. */
export interface ListingStart {
  /** The index of a full copy, or 0. */
  readonly index: LogIndex;
  /** The manifests that need not be downloaded again, by folder. */
  readonly read?: ReadonlyMap<string, BaseManifest>;
  /** Caches the manifests of a copy's parents for a repeated listing, by key and version. */
  readonly parents?: { readonly of: BaseManifest; readonly cache: Map<string, BaseManifest> };
}

/**
 * Yields the folders of the copies, newest first. Of two copies at one index, one may be omitted.
 * @throws a store error
 */
export function foldersBackwards(archive: Archive): AsyncGenerator<CopyFolder> {
  return foldersBetween(archive, 0, Number.POSITIVE_INFINITY, null);
}

/**
 * Yields the folders from `first` to before `end` in reverse. If they do not fit on one page, the
 * rest of the range is bisected, and its older half is listed only on demand.
 * @param oldest the index of the first copy. Until the end is known, each step goes four times as
 *   far from it
 */
async function* foldersBetween(
  archive: Archive,
  first: LogIndex,
  end: LogIndex,
  oldest: LogIndex | null,
): AsyncGenerator<CopyFolder> {
  if (first >= end) return;
  const { names, isTruncated } = await archive.baseFolders(first === 0 ? "" : indexText(first));
  const folders = names.flatMap(folderNamed);
  const last = folders.at(-1);
  if (isTruncated && last !== undefined && last.index < end) {
    const next = last.index + 1;
    const origin = oldest ?? folders[0]?.index ?? 0;
    const middle = Number.isFinite(end) ? Math.floor((next + end) / 2) : 4 * next - 3 * origin;
    yield* foldersBetween(archive, middle, end, origin);
    yield* foldersBetween(archive, next, middle, origin);
  }
  yield* folders.filter(({ index }) => index < end).reverse();
}

function folderNamed(name: string): CopyFolder[] {
  return /^\d{16}-[0-9a-f]+-\d+$/.test(name) ? [{ name, index: Number.parseInt(name, 10) }] : [];
}

/**
 * Reads a folder's manifest. Returns null if it is missing or damaged.
 * @throws a store error
 */
export async function manifestIn(archive: Archive, folder: string): Promise<BaseManifest | null> {
  try {
    return await archive.manifestOf(folder);
  } catch (error) {
    if (error instanceof ArchiveDamaged) return null;
    throw error;
  }
}

/**
 * Finds the chain of the newest copy that is early enough. The start is 0 if there is none.
 * @throws a store error
 */
export async function findListingStart(
  archive: Archive,
  isEarlyEnough: (copy: BaseManifest, newest: BaseManifest) => boolean,
): Promise<ListingStart> {
  const read = new Map<string, BaseManifest>();
  let newest: BaseManifest | undefined;
  for await (const { name } of foldersBackwards(archive)) {
    // The listing decides whether an unreadable manifest matters.
    const copy = await manifestIn(archive, name).catch(() => undefined);
    if (copy === undefined) break;
    if (copy === null) continue;
    read.set(name, copy);
    newest ??= copy;
    if (isEarlyEnough(copy, newest)) return { index: chainStart(copy), read };
  }
  return { index: 0, read };
}

/** Returns the folders of the first few copies, oldest first. @throws a store error */
export async function firstFolders(archive: Archive, after = ""): Promise<CopyFolder[]> {
  return (await archive.baseFolders(after)).names.flatMap(folderNamed);
}

/** Returns the oldest readable manifest, or null if there is none. @throws a store error */
export async function oldestCopy(archive: Archive): Promise<BaseManifest | null> {
  for (let folders = await firstFolders(archive); folders.length > 0; ) {
    for (const { name } of folders) {
      const copy = await manifestIn(archive, name);
      if (copy !== null) return copy;
    }
    folders = await firstFolders(archive, folders.at(-1)?.name);
  }
  return null;
}
