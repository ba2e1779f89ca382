/** Compresses log objects and the pieces of base copies, in Node's thread pool. */

import { promisify } from "node:util";
import { gunzip, gunzipSync, gzip } from "node:zlib";

/** Each chunk of output waits for a turn of the event loop, so the default of 16 KiB is slow. */
const CHUNK_BYTES = 1024 * 1024;
/** Smaller objects are decompressed synchronously, which is faster than using the thread pool. */
const SMALL_BYTES = 32 * 1024;

export function compress(content: Uint8Array): Promise<Buffer> {
  const chunkSize = content.length < SMALL_BYTES ? SMALL_BYTES : CHUNK_BYTES;
  return promisify(gzip)(content, { level: 1, chunkSize });
}

export async function decompress(stored: Uint8Array): Promise<Buffer> {
  if (stored.length < SMALL_BYTES) return gunzipSync(stored);
  return promisify(gunzip)(stored, { chunkSize: CHUNK_BYTES });
}
