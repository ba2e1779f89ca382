/**
 * Reads a blob in groups of chunks, one group ahead of the consumer. Stored content is immutable,
 * so any node can serve any group without a snapshot.
 */

import { createHash } from "node:crypto";
import { types } from "node:util";
import { BalsaError } from "../../model/errors.ts";
import { asBuffer } from "../../std/bytes.ts";
import { isWithoutTables } from "../core/blob-tables.ts";
import type { Client } from "../core/client.ts";
import type { ResolvedCallOptions } from "../options/options.ts";
import { Statement } from "../statement/statement.ts";
import { CHUNKS } from "./blob-statements.ts";

/** Number of bytes requested per read. */
const GROUP_BYTES = 2 * 1024 * 1024;

/** A blob's stored content and its chunk size. */
export interface StoredContent {
  readonly name: string;
  readonly content: number;
  readonly size: number;
  readonly chunkBytes: number;
  readonly sha256: string;
}

interface Chunk {
  readonly part: number;
  readonly data: Uint8Array;
}

/**
 * Yields the bytes from `start` (inclusive) to `end` (exclusive), at most one chunk at a time.
 *
 * @throws BalsaError NO_SUCH_BLOB if the content is removed during the read, PROTOCOL if the
 *   complete content does not match its checksum, or any error of an ordinary read
 */
export async function* readContent(
  client: Client,
  { stored, start, end }: { readonly stored: StoredContent; start: number; end: number },
  options: ResolvedCallOptions,
): AsyncGenerator<Buffer, void> {
  if (start >= end) return;
  const { chunkBytes, size } = stored;
  const last = Math.ceil(end / chunkBytes) - 1;
  const room = Math.min(GROUP_BYTES, client.options.limits.resultBytes / 2);
  const groupParts = Math.max(1, Math.floor(room / chunkBytes));
  const hash = start === 0 && end === size ? createHash("sha256") : null;
  const group = (from: number): Promise<readonly Chunk[]> | null => {
    if (from > last) return null;
    const read = readParts(
      client,
      { stored, from, to: Math.min(last, from + groupParts - 1) },
      options,
    );
    // The error is thrown later, when the read is awaited.
    read.catch(() => {});
    return read;
  };
  let from = Math.floor(start / chunkBytes);
  let ahead = group(from);
  while (ahead !== null) {
    const chunks = await ahead;
    from += groupParts;
    ahead = group(from);
    for (const { part, data } of chunks) {
      const offset = part * chunkBytes;
      const piece = data.subarray(Math.max(0, start - offset), Math.min(data.length, end - offset));
      hash?.update(piece);
      yield asBuffer(piece);
    }
  }
  if (hash === null || hash.digest("hex") === stored.sha256) return;
  throw new BalsaError("PROTOCOL", `the bytes of "${stored.name}" do not match their SHA-256`);
}

/** Reads a range of chunks from a node that has all of them. */
async function readParts(
  client: Client,
  { stored, from, to }: { readonly stored: StoredContent; from: number; to: number },
  options: ResolvedCallOptions,
): Promise<readonly Chunk[]> {
  for (const consistency of ["stale", "linearizable"] as const) {
    const terms = {
      ...options,
      consistency,
      maxStalenessMs: 0,
      integers: "auto",
      raw: false,
    } as const;
    const statement = new Statement<{ part: number; data: Uint8Array }>(client, CHUNKS, terms);
    const chunks = await statement.all(stored.content, from, to).catch((error: unknown) => {
      if (!isWithoutTables(error)) throw error;
      return [];
    });
    if (hasAllChunks(chunks, stored, from, to)) return chunks;
  }
  const message = `"${stored.name}" was removed or replaced while it was being read: read it again`;
  throw new BalsaError("NO_SUCH_BLOB", message, { facts: { name: stored.name } });
}

function hasAllChunks(
  chunks: readonly Chunk[],
  { size, chunkBytes }: StoredContent,
  from: number,
  to: number,
): boolean {
  if (chunks.length !== to - from + 1) return false;
  return chunks.every(({ part, data }, at) => {
    const length = Math.min(chunkBytes, size - part * chunkBytes);
    return part === from + at && types.isUint8Array(data) && data.length === length;
  });
}
