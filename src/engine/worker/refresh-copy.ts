/**
 * Updates a node's copy of one database in place, so that a move needs to send only the changed
 * pages (docs/decisions/databases.md#shards).
 *
 * The first job of a worker compares the whole file. The file then stays pinned, and later jobs
 * compare only the pages in its WAL.
 */

import { createHash } from "node:crypto";
import { closeSync, fstatSync, ftruncateSync, openSync, writeSync } from "node:fs";
import type { ChangedPages } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import { readState } from "../shared/copies/copy-databases.ts";
import { withDatabaseFile } from "../shared/sqlite/database-file.ts";
import { Catalog, catalogPath, databasePath } from "../shared/tables/catalog.ts";
import { type PageSnapshot, PinnedFile, readPadded } from "./page-snapshot.ts";

const PAGES_PER_READ = 256;
/**
 * The pin is dropped if the changes exceed both of these, because the WAL would grow for as long as
 * it takes to send them.
 */
const PINNED_BYTES_MAX = 16 * 1024 * 1024;
const PINNED_SHARE_MAX = 1 / 16;

interface RefreshRequest {
  /** The path of main.db. */
  readonly path: string;
  readonly database: string;
  readonly copy: string;
}

interface Refreshed extends EntryId {
  /** The new size of the copy. */
  readonly bytes: number;
  readonly changes: ChangedPages;
  /** The path of the source's WAL. */
  readonly wal: string;
}

/** The pinned source of each copy, by the copy's path. */
const pins = new Map<string, PinnedFile>();

/** @throws Error if the database is missing or out of service. The copy is then unusable */
export function refreshCopy({ path, database, copy }: RefreshRequest): Refreshed {
  const row = withDatabaseFile(catalogPath(path), { readonly: true }, (catalog) =>
    new Catalog(catalog).byName(database),
  );
  if (row === undefined || row.fault !== null) throw new Error("the database is out of service");
  const source = databasePath(path, row.id);
  const earlier = pins.get(copy);
  const pinned = earlier ?? new PinnedFile(source);
  pins.set(copy, pinned);
  const { pageBytes } = pinned;
  const snapshot = pinned.snapshot();
  const changes = copyChanges(snapshot, pageBytes, copy, earlier !== undefined);
  const { index, term } = withDatabaseFile(copy, {}, readState);
  if (!pinned.isAt(source) || index < row.appliedIndex)
    throw new Error("the file of the database was replaced");
  const bytes = snapshot.pageCount * pageBytes;
  if (changes.pages.length * pageBytes > Math.max(PINNED_BYTES_MAX, bytes * PINNED_SHARE_MAX)) {
    pins.delete(copy);
    pinned.close();
  }
  return { index, term, bytes, changes, wal: `${source}-wal` };
}

/** Makes the file at `path` equal to the snapshot. A page beyond its end counts as changed. */
function copyChanges(
  { pageCount, recent, read }: PageSnapshot,
  pageBytes: number,
  path: string,
  onlyRecent: boolean,
): ChangedPages {
  const file = openSync(path, "r+");
  try {
    const shared = Math.min(pageCount, Math.floor(fstatSync(file).size / pageBytes));
    const current = Buffer.alloc(PAGES_PER_READ * pageBytes);
    const copied = Buffer.alloc(current.length);
    const pages: number[] = [];
    const digest = createHash("sha256");
    const compare = (first: number, count: number) => {
      read(first, current.subarray(0, count * pageBytes));
      readPadded(file, copied.subarray(0, count * pageBytes), first * pageBytes);
      for (let page = first; page < first + count; page += 1) {
        const start = (page - first) * pageBytes;
        const end = start + pageBytes;
        if (page < shared && current.compare(copied, start, end, start, end) === 0) continue;
        if (writeSync(file, current, start, pageBytes, page * pageBytes) < pageBytes)
          throw new Error("the disk is full");
        digest.update(current.subarray(start, end));
        pages.push(page);
      }
    };
    if (onlyRecent) for (const page of recent) if (page < shared) compare(page, 1);
    for (let first = onlyRecent ? shared : 0; first < pageCount; first += PAGES_PER_READ)
      compare(first, Math.min(PAGES_PER_READ, pageCount - first));
    ftruncateSync(file, pageCount * pageBytes);
    return { pageBytes, pages: Uint32Array.from(pages), digest: digest.digest("hex") };
  } finally {
    closeSync(file);
  }
}
