/**
 * The names and parts of *images*: files that travel to the nodes beside the log
 * (docs/decisions/databases.md#copies).
 */

import { createHash } from "node:crypto";
import { crc32 } from "node:zlib";
import { BalsaError } from "../model/errors.ts";
import { UploadRequestCodec } from "./generated/codecs.ts";
import type { UploadRequest } from "./generated/messages.ts";

/** The catalog's record of an image that has been published. */
export interface PublishedImage {
  readonly name: string;
  /** The log time of the entry that published it. */
  readonly timeMs: number;
  /** See `Image`. */
  readonly versions: string;
}

/** The answer to a `CatalogQuery` about images. */
export interface ImageList {
  readonly published: readonly PublishedImage[];
  /** The tags of the images that may still be published. */
  readonly pending: readonly string[];
}

/** Links an image to its staging database, without revealing the name that has its hash in it. */
export function imageTag(staging: string): string {
  return createHash("sha256").update(staging).digest("hex").slice(0, 16);
}

/** @param index the log index of the entry that has created `staging`, or a later one */
export function imageName(index: number, staging: string): string {
  return `${String(index).padStart(16, "0")}-${imageTag(staging)}`;
}

/** The inverse of `imageName`. Returns null for any other text, so a name is safe in a path. */
export function parseImageName(name: string): { index: number; tag: string } | null {
  const [, index, tag] = /^(\d{16})-([0-9a-f]{16})$/.exec(name) ?? [];
  return tag === undefined ? null : { index: Number(index), tag };
}

export function encodeUploadRequest(fields: Partial<UploadRequest>): Buffer {
  const { data = Buffer.alloc(0) } = fields;
  return UploadRequestCodec.encode({ offsets: [], ...fields, data, checksum: crc32(data) });
}

/**
 * Returns the bytes of a request with their positions in the file.
 * @throws BalsaError PROTOCOL
 */
export function rangesOf({ data, offsets, checksum }: UploadRequest): [number, Uint8Array][] {
  if (crc32(data) !== checksum || data.length % offsets.length !== 0)
    throw new BalsaError("PROTOCOL", "a part of the uploaded file is corrupt");
  return splitPages(data, offsets);
}

/** Divides data into equal parts, one for each offset. */
export function splitPages(data: Uint8Array, offsets: readonly number[]): [number, Uint8Array][] {
  const bytes = data.length / offsets.length;
  return offsets.map((offset, at) => [offset, data.subarray(at * bytes, (at + 1) * bytes)]);
}

/** Marks the failure of an upload after which the client starts over. */
export const INTERRUPTED = { upload: "interrupted" } as const;
