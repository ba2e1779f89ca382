/** Compresses log objects and the pieces of base copies, in Node's thread pool. */

import { promisify } from "node:util";
import {
  brotliCompress,
  brotliDecompress,
  constants,
  createBrotliCompress,
  gunzip,
  gunzipSync,
  gzip,
} from "node:zlib";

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

/**
 * Brotli is in every supported version of Node, unlike zstd. These settings give smaller pieces
 * than gzip in less than half of its time.
 */
const BROTLI = { [constants.BROTLI_PARAM_QUALITY]: 1, [constants.BROTLI_PARAM_LGWIN]: 18 };
/** Exceeds any piece, including the list of a million databases. */
const PIECE_BYTES_MAX = 256 * 1024 * 1024;

export function compressPiece(content: Uint8Array): Promise<Buffer> {
  return promisify(brotliCompress)(content, { params: BROTLI, chunkSize: CHUNK_BYTES });
}

/**
 * Like `compressPiece`, for content that arrives in parts. It releases each part at once, because
 * buffers that wait for a whole piece cost the node a full garbage collection every few pieces.
 */
export class PieceCompressor {
  readonly #stream = createBrotliCompress({ params: BROTLI, chunkSize: CHUNK_BYTES });
  readonly #output = this.#stream.toArray();

  /** The size of the parts that have been compressed. */
  get bytes(): number {
    return this.#stream.bytesWritten;
  }

  async write(part: Uint8Array): Promise<void> {
    // Only the output reports a failure.
    await Promise.race([new Promise((resolve) => this.#stream.write(part, resolve)), this.#output]);
  }

  async end(): Promise<Buffer> {
    this.#stream.end();
    return Buffer.concat(await this.#output);
  }
}

/** Brotli has no checksum, so the caller must validate the result. */
export function decompressPiece(stored: Uint8Array): Promise<Buffer> {
  const options = { chunkSize: CHUNK_BYTES, maxOutputLength: PIECE_BYTES_MAX };
  return promisify(brotliDecompress)(stored, options);
}
