/**
 * The archived form of an *image*: a file that a log entry has published, but does not contain
 * (docs/decisions/databases.md#copies).
 *
 * Each piece is Brotli-compressed, and has the requests of the upload, each after its length in
 * four bytes. The entry states how many pieces there are, and has the SHA-256 of all of them.
 */

import { createHash, hash } from "node:crypto";
import { open } from "node:fs/promises";
import { removeDatabaseFiles } from "../engine/shared/data-dir/pack.ts";
import { BalsaError } from "../model/errors.ts";
import type { Environment } from "../ports/environment.ts";
import type { ImageRecipient } from "../ports/snapshot.ts";
import { messageOf } from "../std/error-message.ts";
import { PRIVATE_FILE, writeFully } from "../std/files.ts";
import { UploadRequestCodec } from "../wire/generated/codecs.ts";
import type { Image, UploadRequest } from "../wire/generated/messages.ts";
import { type PublishedImage, rangesOf } from "../wire/image-codec.ts";
import { type Archive, ArchiveDamaged } from "./archive.ts";
import { compressParts, decompressPiece } from "./compression.ts";

const PIECE_BYTES = 4 * 1024 * 1024;
const LENGTH_BYTES = 4;
const PIECES_IN_FLIGHT = 3;
/** The pauses before a piece is sent again, so that a brief outage does not undo a long upload. */
const RETRY_MS = [500, 1_000, 2_000, 4_000];

export function cannotArchiveImage(reason: string): BalsaError {
  const message = `a copy of more than 4 MiB takes effect only once it is archived, but the archive cannot be written: ${reason}`;
  return new BalsaError("UNAVAILABLE", message);
}

export class ImageWriter implements ImageRecipient {
  readonly #archive: Archive;
  readonly #name: string;
  readonly #environment: Pick<Environment, "after">;
  readonly #digest = createHash("sha256");
  /** The version of each piece, once it is stored. */
  readonly #versions: Promise<string>[] = [];
  #buffered: Uint8Array[] = [];
  #bufferedBytes = 0;
  #compressed: Promise<unknown> = Promise.resolve();
  #isAbandoned = false;

  constructor(archive: Archive, name: string, environment: Pick<Environment, "after">) {
    this.#archive = archive;
    this.#name = name;
    this.#environment = environment;
  }

  async write(request: Uint8Array): Promise<void> {
    const length = Buffer.alloc(LENGTH_BYTES);
    length.writeUInt32BE(request.length);
    this.#buffered.push(length, request);
    this.#bufferedBytes += request.length;
    if (this.#bufferedBytes >= PIECE_BYTES) await this.#cut();
  }

  async finish(): Promise<Partial<Image>> {
    if (this.#bufferedBytes > 0) await this.#cut();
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
      // The next base copy is followed by another attempt.
    }
  }

  /** Compresses one piece at a time, because the log's syncs need the same thread pool. */
  async #cut(): Promise<void> {
    const content = this.#buffered;
    [this.#buffered, this.#bufferedBytes] = [[], 0];
    await this.#compressed;
    const compressed = compressParts(content).then((stored) => {
      this.#digest.update(stored);
      return stored;
    });
    const piece = this.#versions.length;
    const version = compressed.then((stored) => this.#put(piece, stored));
    this.#compressed = compressed.catch(() => {});
    // A later call reports the failure.
    version.catch(() => {});
    this.#versions.push(version);
    await this.#versions.at(-PIECES_IN_FLIGHT);
  }

  async #put(piece: number, stored: Buffer): Promise<string> {
    for (let attempt = 0; !this.#isAbandoned; attempt += 1) {
      try {
        return await this.#archive.putImagePiece(this.#name, piece, stored);
      } catch (error) {
        const pauseMs = RETRY_MS[attempt];
        if (pauseMs === undefined) throw cannotArchiveImage(messageOf(error));
        await new Promise<void>((resolve) => this.#environment.after(pauseMs, resolve));
      }
    }
    throw new BalsaError("CANCELLED", "the upload was abandoned");
  }
}

/**
 * Downloads an image to a new file.
 * @returns why that is impossible, or null
 * @throws a store error or a local disk error
 */
export async function fetchImage(
  archive: Archive,
  { name, pieces, sha256 }: Image,
  bytes: number,
  path: string,
  fetched: (bytes: number, total: number) => Promise<void>,
): Promise<string | null> {
  const advice = "Choose a point before it was copied, or after the next base copy";
  if (pieces === 0) return `its file was copied by a node that was not archiving. ${advice}`;
  removeDatabaseFiles(path);
  const file = await open(path, "wx", PRIVATE_FILE);
  try {
    const digest = createHash("sha256");
    for (let piece = 0; piece < pieces; piece += 1) {
      const ranges = await archive.readImagePiece(name, piece, async (stored) => {
        digest.update(stored);
        return rangesIn(await decompressPiece(stored));
      });
      // A file can shrink during a move.
      for (const [offset, data] of ranges) if (offset < bytes) await writeFully(file, data, offset);
      await fetched(Math.round((bytes * (piece + 1)) / pieces), bytes);
    }
    if (digest.digest("hex") !== sha256)
      throw new ArchiveDamaged(`${archive.cluster}/image/${name}/ does not match its log entry`);
    await file.truncate(bytes);
    return null;
  } catch (error) {
    removeDatabaseFiles(path);
    if (error instanceof ArchiveDamaged) return `${error.message}. ${advice}`;
    throw error;
  } finally {
    await file.close();
  }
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
  const isLost = ({ name, versions }: PublishedImage) =>
    digestOf(stored.get(name)?.map(({ version }) => version) ?? []) !== versions;
  return images.find(isLost)?.name ?? null;
}

function digestOf(versions: readonly string[]): string {
  return hash("sha256", JSON.stringify(versions)).slice(0, 16);
}
