/**
 * Zeroes the bytes of a database file that SQLite does not use, because they hold deleted rows
 * (docs/decisions/backups.md#deleted-rows). The layout is that of
 * https://sqlite.org/fileformat2.html.
 *
 * Every row stays on its page, so that an incremental copy still has few changed pages. None of the
 * schema's expressions is evaluated.
 */

import { closeSync, fstatSync, openSync, readSync, writeSync } from "node:fs";
import { syncFileNow } from "../../../std/files.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import { renewChecksum } from "../sqlite/page-checksums.ts";

const FILE_HEADER_BYTES = 100;
const RESERVED_BYTES_OFFSET = 20;
const FIRST_TRUNK_OFFSET = 32;
const PAGE_BYTES_MAX = 65_536;
const CHUNK_BYTES = 1024 * 1024;
/** One large sync at the end would delay those of the log. */
const UNSYNCED_BYTES_MAX = 16 * 1024 * 1024;
const ZEROS = Buffer.alloc(PAGE_BYTES_MAX);

/** In place of the number of bytes that a page uses from its start. */
const UNLISTED = -1;
const B_TREE = -2;

type ByteRange = readonly [start: number, end: number];

/** What each page uses, by its number. */
class PageUses {
  readonly pageBytes: number;
  readonly #uses: Int32Array;

  constructor(pageBytes: number, count: number) {
    this.pageBytes = pageBytes;
    this.#uses = new Int32Array(count + 1).fill(UNLISTED, 1);
  }

  /** @returns false if the page is outside the file, or already has a use */
  claim(number: number, use: number): boolean {
    if (this.#uses[number] !== UNLISTED) return false;
    this.#uses[number] = use;
    return true;
  }

  of(number: number): number {
    return this.#uses[number] ?? UNLISTED;
  }
}

/**
 * Changes a file that no connection has open, and keeps its checksums valid. A file whose structure
 * is damaged stays as it is, since any of its bytes may be needed to repair it.
 */
export function eraseUnused(path: string): void {
  const uses = readTrees(path);
  if (uses === null) return;
  const file = openSync(path, "r+");
  try {
    const header = readAt(file, FILE_HEADER_BYTES, 0);
    const usableBytes = uses.pageBytes - header.readUInt8(RESERVED_BYTES_OFFSET);
    if (claimFreeList(file, uses, header.readUInt32BE(FIRST_TRUNK_OFFSET), usableBytes))
      erasePages(file, uses, usableBytes);
  } finally {
    closeSync(file);
  }
}

/** Lists the pages of all tables and indexes. Closing the connection empties the WAL. */
function readTrees(path: string): PageUses | null {
  try {
    return withDatabaseFile(path, {}, (database) => {
      const number = (pragma: string) => Number(database.pragma(pragma, { simple: true }));
      const uses = new PageUses(number("page_size"), number("page_count"));
      const pages = database.prepare<[], [number, number | null]>(
        `SELECT pageno, CASE pagetype WHEN 'overflow' THEN 4 + payload WHEN 'corrupted' THEN NULL
         ELSE ${B_TREE} END FROM temp.dbstat('main')`,
      );
      for (const [page, use] of pages.raw().iterate())
        if (use === null || !uses.claim(page, use)) return null;
      return uses;
    });
  } catch (error) {
    if (isSqliteError(error) && /^SQLITE_(CORRUPT|NOTADB)/.test(error.code)) return null;
    throw error;
  }
}

/** @returns false if the list is damaged */
function claimFreeList(file: number, uses: PageUses, first: number, usableBytes: number): boolean {
  for (let number = first; number !== 0; ) {
    const trunk = readAt(file, uses.pageBytes, (number - 1) * uses.pageBytes);
    const end = 8 + 4 * trunk.readUInt32BE(4);
    if (end > usableBytes || !uses.claim(number, end)) return false;
    for (let at = 8; at < end; at += 4) if (!uses.claim(trunk.readUInt32BE(at), 0)) return false;
    number = trunk.readUInt32BE(0);
  }
  return true;
}

function erasePages(file: number, uses: PageUses, usableBytes: number): void {
  const { pageBytes } = uses;
  const { size } = fstatSync(file);
  const [chunk, before] = [Buffer.alloc(CHUNK_BYTES), Buffer.alloc(pageBytes)];
  let unsyncedBytes = 0;
  for (let position = 0; position < size; position += CHUNK_BYTES) {
    const length = readSync(file, chunk, 0, CHUNK_BYTES, position);
    let [start, end] = [length, 0];
    for (let at = 0; at + pageBytes <= length; at += pageBytes) {
      const [page, number] = [chunk.subarray(at, at + pageBytes), (position + at) / pageBytes + 1];
      const ranges = unusedRanges(page, number, uses.of(number), usableBytes).filter(
        ([from, to]) => page.compare(ZEROS, 0, to - from, from, to) !== 0,
      );
      if (ranges.length === 0) continue;
      page.copy(before);
      for (const [from, to] of ranges) page.fill(0, from, to);
      if (usableBytes < pageBytes) renewChecksum(before, page, number, usableBytes);
      [start, end] = [Math.min(start, at), at + pageBytes];
    }
    unsyncedBytes += Math.max(0, end - start);
    while (start < end) start += writeSync(file, chunk, start, end - start, position + start);
    const isLast = position + CHUNK_BYTES >= size;
    if (unsyncedBytes <= (isLast ? 0 : UNSYNCED_BYTES_MAX)) continue;
    syncFileNow(file);
    unsyncedBytes = 0;
  }
}

/** In a b-tree, these are the gap before the cells, and the free blocks between them. */
function unusedRanges(page: Buffer, number: number, use: number, usableBytes: number): ByteRange[] {
  if (use !== B_TREE) return use === UNLISTED || use >= usableBytes ? [] : [[use, usableBytes]];
  const header = number === 1 ? FILE_HEADER_BYTES : 0;
  const isLeaf = (page.readUInt8(header) & 8) !== 0;
  const gapStart = header + (isLeaf ? 8 : 12) + 2 * page.readUInt16BE(header + 3);
  let end = page.readUInt16BE(header + 5) || PAGE_BYTES_MAX;
  if (gapStart > end || end > usableBytes) return [];
  const ranges: ByteRange[] = [[gapStart, end]];
  for (let block = page.readUInt16BE(header + 1); block !== 0; block = page.readUInt16BE(block)) {
    if (block < end || block + 4 > usableBytes) return [];
    end = block + page.readUInt16BE(block + 2);
    if (end < block + 4 || end > usableBytes) return [];
    ranges.push([block + 4, end]);
  }
  return ranges;
}

/** The part behind the end of the file reads as zeros. */
function readAt(file: number, bytes: number, position: number): Buffer {
  const buffer = Buffer.alloc(bytes);
  readSync(file, buffer, 0, bytes, position);
  return buffer;
}
