/**
 * The page map of a base copy: for each page of its pack, a hash and the place of its bytes.
 *
 *    0  20  the start of the page's SHA-256
 *   20   1  the position in the chain of the copy that stores the page; 0 is the full copy
 *   21   6  the page's offset in the pieces of that copy, big-endian
 *
 * Pages are counted from the start of each file, because a file moves in the pack whenever an
 * earlier one grows. The last page of a file may be shorter.
 */

import { hash } from "node:crypto";
import type { CheckedPart, PackPart } from "../ports/snapshot.ts";

/** SQLite's default. Larger blocks would change far more often. */
export const PAGE_BYTES = 4_096;
const HASH_BYTES = 20;
const OFFSET_BYTES = 6;
export const ENTRY_BYTES = HASH_BYTES + 1 + OFFSET_BYTES;
/** The size of each piece of a map but the last, which describes 128 MiB. */
export const MAP_PIECE_BYTES = 32_768 * ENTRY_BYTES;

/** Stands for the catalog among the ids of the databases. */
const CATALOG = -1;

export interface PagePlace {
  readonly copy: number;
  readonly offset: number;
}

/** A file of a pack. */
export interface MappedFile extends PackPart {
  readonly id: number;
  /** The offset in the map of the entry for its first page. */
  readonly mapOffset: number;
}

/** Returns the files of a pack in their order. */
export function mappedFiles(catalog: PackPart, databases: readonly CheckedPart[]): MappedFile[] {
  let end = 0;
  return databases.flatMap((database, at) =>
    [database, ...(at === 0 ? [{ ...catalog, id: CATALOG }] : [])].map(({ id, offset, bytes }) => {
      const mapOffset = end;
      end += mapBytes(bytes);
      return { id, offset, bytes, mapOffset };
    }),
  );
}

/** Returns the size of the entries for this many bytes of a file. */
export function mapBytes(fileBytes: number): number {
  return Math.ceil(fileBytes / PAGE_BYTES) * ENTRY_BYTES;
}

/** Returns a string, which is much cheaper to allocate than a buffer. */
export function hashPage(page: Uint8Array): string {
  return hash("sha256", page, "binary").slice(0, HASH_BYTES);
}

export function encodeEntry(pageHash: string, { copy, offset }: PagePlace): Buffer {
  const entry = Buffer.allocUnsafe(ENTRY_BYTES);
  entry.write(pageHash, "latin1");
  entry.writeUInt8(copy, HASH_BYTES);
  entry.writeUIntBE(offset, HASH_BYTES + 1, OFFSET_BYTES);
  return entry;
}

/** Returns the entry for a page, counted from the first of `entries`, or null if it has none. */
export function decodeEntry(entries: Buffer, page: number): (PagePlace & { hash: string }) | null {
  const at = page * ENTRY_BYTES;
  if (at + ENTRY_BYTES > entries.length) return null;
  return {
    hash: entries.toString("latin1", at, at + HASH_BYTES),
    copy: entries.readUInt8(at + HASH_BYTES),
    offset: entries.readUIntBE(at + HASH_BYTES + 1, OFFSET_BYTES),
  };
}
