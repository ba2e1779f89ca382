/**
 * The archived form of an *image*: a file that a log entry has published, but does not contain
 * (docs/decisions/databases.md#copies).
 *
 * Each piece is Brotli-compressed, and has the requests of the upload, each after its length in
 * four bytes. The entry states how many pieces there are, and has the SHA-256 of all of them.
 */

import { createHash, hash } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, open, readFile, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { removeDatabaseFiles } from "../engine/shared/data-dir/pack.ts";
import { BalsaError } from "../model/errors.ts";
import type { ImageRecipient } from "../ports/snapshot.ts";
import { messageOf } from "../std/error-message.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, writeFully } from "../std/files.ts";
import { UploadRequestCodec } from "../wire/generated/codecs.ts";
import type { Image, UploadRequest } from "../wire/generated/messages.ts";
import { type PublishedImage, rangesOf } from "../wire/image-codec.ts";
import { type Archive, ArchiveDamaged } from "./archive.ts";
import { decompressPiece, PieceCompressor } from "./compression.ts";
import type { RetryClock } from "./retrying-store.ts";
import type { StoredObject } from "./store.ts";

const PIECE_BYTES = 4 * 1024 * 1024;
const LENGTH_BYTES = 4;
const PIECES_IN_FLIGHT = 3;

const NOT_ARCHIVED = "its file was copied by a node that was not archiving";

export function cannotArchiveImage(reason: string): BalsaError {
  const message = `a copy of more than 4 MiB takes effect only once it is archived, but the archive cannot be written: ${reason}`;
  return new BalsaError("UNAVAILABLE", message);
}

export class ImageWriter implements ImageRecipient {
  readonly #archive: Archive;
  readonly #name: string;
  readonly #uploads: Archive;
  readonly #digest = createHash("sha256");
  /** The version of each piece, once it is stored. */
  readonly #versions: Promise<string>[] = [];
  #piece: PieceCompressor | null = null;
  #isAbandoned = false;

  constructor(archive: Archive, name: string, clock: RetryClock) {
    const pause = async (ms: number) => {
      await clock.pause(ms);
      if (this.#isAbandoned) throw new Error("the upload was abandoned");
    };
    this.#archive = archive;
    this.#uploads = archive.with({ retries: { ...clock, pause } });
    this.#name = name;
  }

  async write(request: Uint8Array): Promise<void> {
    const length = Buffer.alloc(LENGTH_BYTES);
    length.writeUInt32BE(request.length);
    this.#piece ??= new PieceCompressor();
    const piece = this.#piece;
    await Promise.all([piece.write(length), piece.write(request)]);
    if (piece.bytes >= PIECE_BYTES) await this.#cut(piece);
  }

  async flush(): Promise<void> {
    if (this.#piece !== null) await this.#cut(this.#piece);
    await Promise.all(this.#versions);
  }

  async finish(): Promise<Partial<Image>> {
    await this.flush();
    const versions = await Promise.all(this.#versions);
    return {
      pieces: versions.length,
      sha256: this.#digest.digest("hex"),
      versions: digestOf(versions),
    };
  }

  async abandon(): Promise<void> {
    this.#isAbandoned = true;
    await Promise.allSettled(this.#versions);
    try {
      for (const piece of this.#versions.keys())
        await this.#archive.remove(this.#archive.imageKey(this.#name, piece));
    } catch {
      // `removeUnusedImages` makes another attempt.
    }
  }

  async #cut(piece: PieceCompressor): Promise<void> {
    this.#piece = null;
    const stored = await piece.end();
    this.#digest.update(stored);
    const version = this.#put(this.#versions.length, stored);
    // A later call reports the failure.
    version.catch(() => {});
    this.#versions.push(version);
    await this.#versions.at(-PIECES_IN_FLIGHT);
  }

  #put(piece: number, stored: Buffer): Promise<string> {
    return this.#uploads.putImagePiece(this.#name, piece, stored).catch((error: unknown) => {
      throw cannotArchiveImage(messageOf(error));
    });
  }
}

/** Where a restore that can resume keeps the pieces of an image until it has all of them. */
export function pieceCacheOf(restorePath: string): string {
  return `${restorePath}.pieces`;
}

export interface ImageTarget {
  readonly image: Image;
  readonly bytes: number;
  readonly path: string;
  /** A `pieceCacheOf`, which is used only if it exists. */
  readonly cache: string;
  fetched(bytes: number, total: number): Promise<void>;
}

/**
 * Downloads an image to a new file.
 * @returns why that is impossible, or null
 * @throws a store error or a local disk error
 */
export async function fetchImage(archive: Archive, target: ImageTarget): Promise<string | null> {
  const { image, path, cache } = target;
  const advice = "Choose a point before it was copied, or after the next base copy";
  if (image.pieces === 0) return `${NOT_ARCHIVED}. ${advice}`;
  const kept = existsSync(cache) ? join(cache, image.name) : null;
  const isResumed = kept !== null && existsSync(kept);
  let problem: string | null = null;
  try {
    await download(archive, target, kept);
  } catch (error) {
    removeDatabaseFiles(path);
    if (!(error instanceof ArchiveDamaged)) throw error;
    problem = `${error.message}. ${advice}`;
  }
  if (kept !== null) await rm(kept, { recursive: true, force: true });
  // The damage may be in a piece that an earlier attempt has left.
  return problem !== null && isResumed ? fetchImage(archive, target) : problem;
}

/** @param kept the directory that has the pieces of earlier attempts, and gets the others */
async function download(
  archive: Archive,
  { image: { name, pieces, sha256 }, bytes, path, fetched }: ImageTarget,
  kept: string | null,
): Promise<void> {
  const digest = createHash("sha256");
  const decode = async (stored: Buffer) => ({
    stored,
    ranges: rangesIn(await decompressPiece(stored)),
  });
  if (kept !== null) await mkdir(kept, { recursive: true, mode: PRIVATE_DIRECTORY });
  await mkdir(dirname(path), { recursive: true, mode: PRIVATE_DIRECTORY });
  removeDatabaseFiles(path);
  const file = await open(path, "wx", PRIVATE_FILE);
  try {
    for (let piece = 0; piece < pieces; piece += 1) {
      const local = kept && join(kept, `${piece}`);
      // A missing or torn piece is downloaded again.
      const found = local
        ? await readFile(local)
            .then(decode)
            .catch(() => null)
        : null;
      const { stored, ranges } = found ?? (await archive.readImagePiece(name, piece, decode));
      if (local && found === null) await writeFile(local, stored, { mode: PRIVATE_FILE });
      digest.update(stored);
      // A file can shrink during a move.
      for (const [offset, data] of ranges) if (offset < bytes) await writeFully(file, data, offset);
      await fetched(Math.round((bytes * (piece + 1)) / pieces), bytes);
    }
    if (digest.digest("hex") !== sha256) throw new ArchiveDamaged(mismatchText(archive, name));
    await file.truncate(bytes);
  } finally {
    await file.close();
  }
}

function mismatchText({ cluster }: Archive, name: string): string {
  return `${cluster}/image/${name}/ does not match its log entry`;
}

/**
 * Downloads an image, and compares it with its log entry.
 * @returns why it cannot be used, or null
 * @throws a store error
 */
export async function imageProblem(archive: Archive, image: Image): Promise<string | null> {
  const { name, pieces, sha256 } = image;
  if (pieces === 0) return NOT_ARCHIVED;
  const digest = createHash("sha256");
  try {
    for (let piece = 0; piece < pieces; piece += 1)
      await archive.readImagePiece(name, piece, async (stored) => digest.update(stored));
  } catch (error) {
    if (error instanceof ArchiveDamaged) return error.message;
    throw error;
  }
  return digest.digest("hex") === sha256 ? null : mismatchText(archive, name);
}

function rangesIn(content: Buffer): [number, Uint8Array][] {
  const requests: UploadRequest[] = [];
  for (let at = 0; at < content.length; ) {
    const start = at + LENGTH_BYTES;
    at = start + content.readUInt32BE(at);
    requests.push(UploadRequestCodec.decode(content.subarray(start, at)));
  }
  return requests.flatMap(rangesOf);
}

/** Returns the name of an image whose objects are no longer the uploaded ones, or null. */
export async function findLostImage(
  archive: Archive,
  images: readonly PublishedImage[],
): Promise<string | null> {
  const [first] = images.map(({ name }) => name).sort();
  if (first === undefined) return null;
  const stored = await archive.images(first);
  return (
    images.find(({ name, versions }) => !isUnchanged(stored.get(name), versions))?.name ?? null
  );
}

/** Whether the listed objects of an image are readable, and the ones that were uploaded. */
export function isUnchanged(
  objects: readonly StoredObject[] | undefined,
  versions: string,
): boolean {
  if (objects === undefined || objects.some(({ isCold }) => isCold)) return false;
  return digestOf(objects.map(({ version }) => version)) === versions;
}

function digestOf(versions: readonly string[]): string {
  return hash("sha256", JSON.stringify(versions)).slice(0, 16);
}
