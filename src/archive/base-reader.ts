/** Reads the pack of a base copy. Callers need not know which copy of its chain stores a page. */

import { hash } from "node:crypto";
import type { CheckedPart, PackPart } from "../ports/snapshot.ts";
import { type BaseManifest, damagedIds, hasNamed, MARKED_MAX, mapStart } from "./base-copy.ts";
import {
  decodeEntry,
  hashPage,
  MAP_PIECE_BYTES,
  type MappedFile,
  mapBytes,
  mappedFiles,
  PAGE_BYTES,
} from "./page-map.ts";

/** How many bytes of an incremental copy are put together at a time. */
const STEP_BYTES = 256 * PAGE_BYTES;

/** Downloads and validates the objects of base copies. */
export interface BaseSource {
  piece(manifest: BaseManifest, at: number): Promise<Buffer>;
  manifest(folder: string): Promise<BaseManifest>;
  /** Returns the error for objects that are intact, but do not fit together. */
  mismatch(): Error;
}

/** Returns local bytes that may be those of a range of the pack. They can be fewer, or wrong. */
export type LocalBytes = (range: PackPart) => Promise<Buffer>;

/**
 * Reads parts of a base copy. It downloads only their pieces, and each only once if the parts are
 * read in order. It holds one piece for each copy of the chain, and one of the map.
 *
 * Local bytes replace a download if they match their hash: that of a whole piece in a full copy,
 * which may lack a map, and that of a page in an incremental one.
 */
export class BaseReader {
  readonly manifest: BaseManifest;
  /** How many local bytes have matched their hash. */
  reusedBytes = 0;
  readonly #source: BaseSource;
  readonly #local: LocalBytes | undefined;
  readonly #pages: PieceReader;
  readonly #map: PieceReader;
  readonly #parents = new Map<string, PieceReader>();
  #named: CheckedPart[] | null = null;
  #files: ReadonlyMap<number, MappedFile> | null = null;

  constructor(manifest: BaseManifest, source: BaseSource, local?: LocalBytes) {
    this.manifest = manifest;
    this.#source = source;
    this.#local = local;
    this.#pages = new PieceReader({ ...source, piece: (_, at) => this.#ownPiece(at) }, manifest);
    const ends = Array.from({ length: manifest.mapPieces }, (_, at) => (at + 1) * MAP_PIECE_BYTES);
    this.#map = new PieceReader(source, manifest, mapStart(manifest), ends);
  }

  async named(): Promise<CheckedPart[]> {
    const { manifest } = this;
    if (!hasNamed(manifest)) return [];
    const named: CheckedPart[] =
      this.#named ??
      JSON.parse((await this.#source.piece(manifest, manifest.pieceEnds.length)).toString());
    this.#named = named;
    return named;
  }

  /**
   * Returns all databases that are damaged in the copy. It downloads their list only if the
   * manifest has no room for them.
   */
  async damaged(): Promise<CheckedPart[]> {
    const { main, marked } = this.manifest;
    const isListed = damagedIds(this.manifest).length < MARKED_MAX;
    const parts = isListed ? marked : [main, ...(await this.named())];
    return parts.filter(({ check }) => check.kind === "damaged");
  }

  /**
   * Downloads and validates the copy's own pieces, starting with `from`.
   * @param turn called before each piece. It may throw to stop the check
   */
  async checkPieces(from: number, turn?: () => Promise<void>): Promise<void> {
    for (let at = from; at < this.manifest.pieces.length; at += 1) {
      await turn?.();
      await this.#source.piece(this.manifest, at);
    }
  }

  /** Reads a range of the pack's files. */
  async *read({ offset, bytes }: PackPart): AsyncGenerator<Buffer> {
    if (this.manifest.parents.length === 0) return yield* this.#pages.read({ offset, bytes });
    const end = offset + bytes;
    let next = offset;
    for (const file of (await this.#mappedFiles()).values()) {
      if (next === end) return;
      while (next < Math.min(end, file.offset + file.bytes)) {
        const from = next - file.offset;
        const start = from - (from % PAGE_BYTES);
        const pages = await this.#assemble(file, start);
        const some = pages.subarray(from - start, end - file.offset - start);
        next += some.length;
        yield some;
      }
    }
    if (next < end) throw this.#source.mismatch();
  }

  /**
   * Returns the map's entries for a range of a file that starts at a page. There are fewer if the
   * file ends earlier, and none if the copy lacks it.
   */
  async entries(id: number, { offset, bytes }: PackPart): Promise<Buffer> {
    const file = (await this.#mappedFiles()).get(id);
    if (file === undefined || offset >= file.bytes) return Buffer.alloc(0);
    const length = mapBytes(Math.min(bytes, file.bytes - offset));
    return this.#map.bytes({ offset: file.mapOffset + mapBytes(offset), bytes: length });
  }

  async #ownPiece(at: number): Promise<Buffer> {
    const { parents, pieces, pieceEnds } = this.manifest;
    const [offset = 0, end = 0] = [pieceEnds[at - 1], pieceEnds[at]];
    const local = parents.length === 0 && (await this.#local?.({ offset, bytes: end - offset }));
    if (!local || hash("sha256", local) !== pieces[at])
      return this.#source.piece(this.manifest, at);
    this.reusedBytes += local.length;
    return local;
  }

  async #assemble({ id, bytes, offset: start }: MappedFile, offset: number): Promise<Buffer> {
    const pages = Buffer.allocUnsafe(Math.min(STEP_BYTES, bytes - offset));
    const entries = await this.entries(id, { offset, bytes: pages.length });
    const local = await this.#local?.({ offset: start + offset, bytes: pages.length });
    for (let at = 0; at < pages.length; at += PAGE_BYTES) {
      const entry = decodeEntry(entries, at / PAGE_BYTES);
      if (entry === null) throw this.#source.mismatch();
      const range = { offset: entry.offset, bytes: Math.min(PAGE_BYTES, pages.length - at) };
      let page = local?.subarray(at, at + range.bytes);
      if (page !== undefined && hashPage(page) === entry.hash) {
        this.reusedBytes += page.length;
      } else {
        page = await (await this.#pagesOf(entry.copy)).bytes(range);
        if (hashPage(page) !== entry.hash) throw this.#source.mismatch();
      }
      pages.set(page, at);
    }
    return pages;
  }

  async #pagesOf(copy: number): Promise<PieceReader> {
    const folder = this.manifest.parents[copy];
    if (folder === undefined) return this.#pages;
    const pages =
      this.#parents.get(folder) ??
      new PieceReader(this.#source, await this.#source.manifest(folder));
    this.#parents.set(folder, pages);
    return pages;
  }

  async #mappedFiles(): Promise<ReadonlyMap<number, MappedFile>> {
    const { catalog, main } = this.manifest;
    this.#files ??= new Map(
      mappedFiles(catalog, [main, ...(await this.named())]).map((file) => [file.id, file]),
    );
    return this.#files;
  }
}

/** Reads consecutive pieces of a copy as one sequence of bytes, and caches the last one. */
class PieceReader {
  readonly #source: BaseSource;
  readonly #manifest: BaseManifest;
  readonly #first: number;
  readonly #ends: readonly number[];
  #last: { readonly start: number; readonly end: number; readonly piece: Promise<Buffer> } | null =
    null;

  constructor(source: BaseSource, manifest: BaseManifest, first = 0, ends = manifest.pieceEnds) {
    this.#source = source;
    this.#manifest = manifest;
    this.#first = first;
    this.#ends = ends;
  }

  async *read({ offset, bytes }: PackPart): AsyncGenerator<Buffer> {
    for (let from = offset; from < offset + bytes; ) {
      const some = await this.#some(from, offset + bytes);
      from += some.length;
      yield some;
    }
  }

  async bytes({ offset, bytes }: PackPart): Promise<Buffer> {
    const some = await this.#some(offset, offset + bytes);
    if (some.length === bytes) return some;
    const rest = { offset: offset + some.length, bytes: bytes - some.length };
    return Buffer.concat([some, await this.bytes(rest)]);
  }

  /** Returns the start of a range, as far as one piece has it. */
  async #some(from: number, to: number): Promise<Buffer> {
    if (this.#last === null || from < this.#last.start || from >= this.#last.end) {
      const at = this.#ends.findIndex((end) => end > from);
      const [start = 0, end] = [this.#ends[at - 1], this.#ends[at]];
      if (end === undefined) throw this.#source.mismatch();
      this.#last = { start, end, piece: this.#source.piece(this.#manifest, this.#first + at) };
    }
    const { start, piece } = this.#last;
    const some = (await piece).subarray(from - start, to - start);
    if (some.length === 0) throw this.#source.mismatch();
    return some;
  }
}
