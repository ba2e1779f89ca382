/**
 * Generates a statement's random values from the request's seed. Like SQLite, it uses the ChaCha20
 * keystream (RFC 8439).
 */

import { type Cipher, createCipheriv } from "node:crypto";
import { SEED_BYTES } from "../../../model/limits.ts";

const MAX_INT64 = 2n ** 63n - 1n;
/**
 * Bytes are generated in blocks of this size, because each cipher call costs as much as generating
 * a few hundred bytes.
 */
const ZEROS = Buffer.alloc(512);

export class SeededRandom {
  readonly #cipher: Cipher;
  #unused: Buffer = Buffer.alloc(0);

  /** `statement` is the statement's index in the request. Each index has its own stream. */
  constructor(seed: Uint8Array, statement: number) {
    // The IV consists of the block counter, which starts at 0, followed by the nonce.
    const start = Buffer.alloc(16);
    start.writeUInt32LE(statement, 12);
    // An entry has no seed if the leader did not use random values. A follower that does use them
    // will report divergence.
    this.#cipher = createCipheriv("chacha20", Buffer.concat([seed], SEED_BYTES), start);
  }

  /**
   * Returns any 64-bit integer except the smallest, whose abs() would overflow. This matches
   * SQLite's random().
   */
  int64(): bigint {
    const value = this.bytes(8).readBigInt64LE();
    return value < 0n ? -(value & MAX_INT64) : value;
  }

  bytes(length: number): Buffer {
    if (length > ZEROS.length) return this.#cipher.update(Buffer.alloc(length));
    if (length > this.#unused.length) this.#unused = this.#cipher.update(ZEROS);
    const taken = this.#unused.subarray(0, length);
    this.#unused = this.#unused.subarray(length);
    return taken;
  }
}
