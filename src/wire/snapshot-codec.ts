/**
 * Codec for snapshot transfers. Each message is a balsa.v1.SnapshotFrame preceded by its length.
 */

import { createHash } from "node:crypto";
import type { SnapshotManifest } from "../ports/snapshot.ts";
import { decodeConfiguration, encodeConfiguration } from "./configuration-codec.ts";
import { encodeFrame } from "./framing.ts";
import { SnapshotFrameCodec } from "./generated/codecs.ts";
import type { SnapshotFrame } from "./generated/messages.ts";
import { malformed } from "./message-reader.ts";
import {
  PAGE_HASH_BYTES,
  PAGES_IN_CHUNK,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_PAGE_BYTES,
} from "./snapshot-sizes.ts";

/** The first bytes of a snapshot connection, analogous to PEER_MAGIC. */
export const SNAPSHOT_MAGIC: Buffer = Buffer.from("\0bsnap\r\n", "latin1");
export const SNAPSHOT_VERSION = 5;

/** Maximum frame size, which must accommodate the manifest of a very large database. */
export const SNAPSHOT_FRAME_BYTES_MAX: number = 16 * SNAPSHOT_CHUNK_BYTES;

/** The body of a frame. If it is a manifest, its configuration has been decoded. */
export type SnapshotMessage =
  | Exclude<SnapshotFrame["body"], { readonly kind: "manifest" }>
  | { readonly kind: "manifest"; readonly manifest: SnapshotManifest };

export function encodeSnapshotFrame(message: SnapshotMessage): Buffer {
  return encodeFrame((writer) => SnapshotFrameCodec.write({ body: bodyOf(message) }, writer));
}

function bodyOf(message: SnapshotMessage): SnapshotFrame["body"] {
  if (message.kind !== "manifest") return message;
  const { configuration } = message.manifest;
  const text = configuration === null ? "" : encodeConfiguration(configuration);
  return { kind: "manifest", manifest: { ...message.manifest, configuration: text } };
}

/** Decodes a frame without its length prefix. @throws BalsaError PROTOCOL */
export function decodeSnapshotFrame(bytes: Uint8Array): SnapshotMessage {
  const frame = SnapshotFrameCodec.decode(bytes).body;
  if (frame.kind === "getPages") checkPages(frame.getPages.pages);
  if (frame.kind !== "manifest") return frame;
  const { manifest } = frame;
  const text = manifest.configuration;
  const configuration = text === "" ? null : decodeConfiguration(text);
  if (manifest.chunks.length !== Math.ceil(manifest.bytes / SNAPSHOT_CHUNK_BYTES)) {
    throw malformed(
      `a snapshot of ${manifest.bytes} bytes cannot have ${manifest.chunks.length} chunks`,
    );
  }
  return { kind: "manifest", manifest: { ...manifest, configuration } };
}

/** Checks that no page is requested twice, so that the response cannot be larger than a chunk. */
function checkPages(pages: readonly number[]): void {
  let last = -1;
  for (const page of pages) {
    if (page <= last || page >= PAGES_IN_CHUNK)
      throw malformed(`page ${page} is out of order or outside the chunk`);
    last = page;
  }
}

/** Hashes each page with a truncated SHA-1. The digest of the whole file detects collisions. */
export function hashPages(chunk: Uint8Array): Buffer {
  const count = Math.ceil(chunk.length / SNAPSHOT_PAGE_BYTES);
  const hashes = Buffer.alloc(count * PAGE_HASH_BYTES);
  for (let page = 0; page < count; page += 1) {
    const from = page * SNAPSHOT_PAGE_BYTES;
    const bytes = chunk.subarray(from, from + SNAPSHOT_PAGE_BYTES);
    const hash = createHash("sha1").update(bytes).digest();
    hash.copy(hashes, page * PAGE_HASH_BYTES, 0, PAGE_HASH_BYTES);
  }
  return hashes;
}
