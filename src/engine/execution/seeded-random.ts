/** The random values of one statement: the ChaCha20 key stream (RFC 8439) of its request's seed, as in SQLite. */

import { type Cipher, createCipheriv } from "node:crypto";
import { SEED_BYTES } from "../../model/limits.ts";

const MAX_INT64 = 2n ** 63n - 1n;
/** Generated at a time: a call of the cipher costs as much as some hundred bytes. */
const ZEROS = Buffer.alloc(512);

export class SeededRandom {
  readonly #cipher: Cipher;
  #unused: Buffer = Buffer.alloc(0);

  /** `statement`: its number in the request. Each number has a stream of its own. */
  constructor(seed: Uint8Array, statement: number) {
    // The block counter, which begins at 0, and then the nonce.
    const start = Buffer.alloc(16);
    start.writeUInt32LE(statement, 12);
    // A log entry has no seed if the leader needed none; a follower that needs one finds other effects.
    this.#cipher = createCipheriv("chacha20", Buffer.concat([seed], SEED_BYTES), start);
  }

  /** Any 64-bit integer except the smallest, whose abs() would overflow, as SQLite's random(). */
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
