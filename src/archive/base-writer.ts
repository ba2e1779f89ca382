/** Cuts a pack, or the pages in which it differs from an earlier copy, into pieces. */

import { hash } from "node:crypto";
import type { CopyCheck, OutgoingSnapshot } from "../ports/snapshot.ts";
import { completed } from "../std/completed.ts";
import { invariant } from "../std/invariant.ts";
import {
  type BaseManifest,
  baseFolder,
  MARKED_MAX,
  mapPieceName,
  pieceName,
  VERSION,
} from "./base-copy.ts";
import type { BaseReader } from "./base-reader.ts";
import { compressPiece } from "./compression.ts";
import type { EngineIdentity } from "./engine-identity.ts";
import {
  decodeEntry,
  encodeEntry,
  hashPage,
  MAP_PIECE_BYTES,
  mappedFiles,
  PAGE_BYTES,
} from "./page-map.ts";

const MIB = 1024 * 1024;
const PIECE_BYTES = 8 * MIB;
/** Smaller, because a restore holds a piece of each copy of the chain in memory. */
const INCREMENTAL_PIECE_BYTES = 2 * MIB;
/** Maximum size of a piece with several databases. */
const SHARED_PIECE_BYTES = MIB;

/** The manifest fields that cannot be derived from the snapshot itself. */
export type BaseFacts = Pick<
  BaseManifest,
  | "cluster"
  | "node"
  | "originIndex"
  | "salt"
  | "entryChecksum"
  | "madeAtMs"
  | "missing"
  | keyof EngineIdentity
>;

/**
 * Uploads all pieces of a copy.
 * @param parent the copy that an incremental copy builds on, or null for a full copy
 * @returns the manifest, which the caller must still publish
 */
export async function writePieces(
  copy: OutgoingSnapshot,
  { catalog, databases }: Omit<CopyCheck, "engineVersion">,
  facts: BaseFacts,
  put: (folder: string, name: string, content: Uint8Array) => Promise<string>,
  parent: BaseReader | null = null,
): Promise<BaseManifest> {
  const { index, term, bytes, digest: sha256, timeMs = 0, through } = copy.manifest;
  const [main, ...named] = databases;
  invariant(main !== undefined, "a pack has a database");
  const parents = parent === null ? [] : [...parent.manifest.parents, baseFolder(parent.manifest)];
  const identity = { version: VERSION, index, sha256, parents };
  const folder = baseFolder({ ...identity, ...facts });
  const store = async (name: string, piece: Buffer) => {
    const stored = await compressPiece(piece);
    const written = await put(folder, name, stored);
    return { sha256: hash("sha256", piece), bytes: stored.length, version: written };
  };
  const pages = new PieceCutter(parent ? INCREMENTAL_PIECE_BYTES : PIECE_BYTES, (at, piece) =>
    store(pieceName(at, VERSION), piece),
  );
  const map = new PieceCutter(MAP_PIECE_BYTES, (at, piece) => store(mapPieceName(at), piece));
  const starts: number[] = [];
  for (const file of mappedFiles(catalog, databases)) {
    starts.push(pages.startFile());
    for (let offset = 0; offset < file.bytes; offset += MIB) {
      const chunk = await readFully(copy, file.offset + offset, Math.min(MIB, file.bytes - offset));
      const earlier = await parent?.entries(file.id, { offset, bytes: chunk.length });
      for (let at = 0; at < chunk.length; at += PAGE_BYTES) {
        const page = chunk.subarray(at, at + PAGE_BYTES);
        const [pageHash, known] = [
          hashPage(page),
          earlier && decodeEntry(earlier, at / PAGE_BYTES),
        ];
        const place =
          known?.hash === pageHash
            ? known
            : { copy: parents.length, offset: await pages.add(page) };
        await map.add(encodeEntry(pageHash, place));
      }
    }
  }
  const [, catalogStart = 0, catalogEnd = pages.bytes] = starts;
  const stored = await pages.finish();
  if (named.length > 0)
    stored.push(await store(pieceName(stored.length, VERSION), Buffer.from(JSON.stringify(named))));
  stored.push(...(await map.finish()));
  const marked = ["damaged", "unchecked"]
    .flatMap((kind) => databases.filter(({ check }) => check.kind === kind))
    .slice(0, MARKED_MAX);
  return {
    balsa: "base",
    ...{ ...identity, term, timeMs, bytes, main, catalog, marked },
    pieces: stored.map((piece) => piece.sha256),
    pieceBytes: stored.map((piece) => piece.bytes),
    pieceVersions: stored.map((piece) => piece.version),
    pieceEnds: pages.ends,
    mapPieces: map.ends.length,
    storedCatalog: { offset: catalogStart, bytes: catalogEnd - catalogStart },
    ...(through && { through }),
    ...facts,
  };
}

/** Collects bytes, and stores them whenever they fill a piece. */
class PieceCutter<Stored> {
  /** The offset at which each stored piece ends. */
  readonly ends: number[] = [];
  /** How many bytes have been added. */
  bytes = 0;
  readonly #buffer: Buffer;
  readonly #store: (at: number, piece: Buffer) => Promise<Stored>;
  readonly #stored: Stored[] = [];
  /** The offsets of the buffer and of the current file. */
  #start = 0;
  #fileStart = 0;

  constructor(bytesMax: number, store: (at: number, piece: Buffer) => Promise<Stored>) {
    this.#buffer = Buffer.allocUnsafe(bytesMax);
    this.#store = store;
  }

  /** Marks the start of a file, which shares a piece only if both are small. @returns its offset */
  startFile(): number {
    this.#fileStart = this.bytes;
    return this.bytes;
  }

  /** Adds bytes that stay together in one piece. @returns their offset */
  async add(some: Buffer): Promise<number> {
    const [offset, end] = [this.bytes, this.bytes + some.length];
    if (end - this.#start > SHARED_PIECE_BYTES && this.#fileStart > this.#start)
      await this.#cut(this.#fileStart);
    if (end - this.#start > this.#buffer.length) await this.#cut(offset);
    this.#buffer.set(some, offset - this.#start);
    this.bytes = end;
    return offset;
  }

  async finish(): Promise<Stored[]> {
    if (this.bytes > this.#start) await this.#cut(this.bytes);
    return this.#stored;
  }

  async #cut(end: number): Promise<void> {
    const length = end - this.#start;
    this.#stored.push(await this.#store(this.ends.length, this.#buffer.subarray(0, length)));
    this.#buffer.copyWithin(0, length, this.bytes - this.#start);
    this.ends.push(end);
    this.#start = end;
  }
}

async function readFully(copy: OutgoingSnapshot, from: number, bytes: number): Promise<Buffer> {
  const part = await completed<Uint8Array>((done) => copy.read(from, bytes, done));
  if (part.length < bytes) throw new Error("the copy of the database is truncated");
  return Buffer.from(part.buffer, part.byteOffset, part.length);
}
