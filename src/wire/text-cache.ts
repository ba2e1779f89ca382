/**
 * A cache of decoded strings, keyed by their bytes. Repeated statements are decoded only once, and
 * V8 can reuse their hashes. Both the number of entries and their length are bounded.
 */

/** Longer strings are not cached. */
const TEXT_BYTES_MAX = 1024;
/**
 * The number of cache slots. Strings that collide evict each other, which affects only performance.
 */
const SLOTS = 256;

interface Known {
  readonly bytes: Uint8Array;
  readonly text: string;
  /**
   * The slot of the string that last followed this one. Transactions repeat their statements in the
   * same order.
   */
  nextSlot: number;
}

export class TextCache {
  readonly #slots: (Known | undefined)[] = new Array<Known | undefined>(SLOTS).fill(undefined);
  /** The most recently returned entry, which is often requested again next. */
  #last: Known = { bytes: new Uint8Array(0), text: "", nextSlot: 0 };

  /** Decodes the UTF-8 bytes in source[start .. end). */
  text(source: Buffer, start: number, end: number): string {
    const length = end - start;
    if (length > TEXT_BYTES_MAX) return source.toString("utf8", start, end);
    if (isSame(this.#last.bytes, source, start, length)) return this.#last.text;
    const expected = this.#slots[this.#last.nextSlot];
    if (expected !== undefined && isSame(expected.bytes, source, start, length)) {
      this.#last = expected;
      return expected.text;
    }
    let hash = length;
    for (let at = start; at < end; at += 1)
      hash = (Math.imul(hash, 31) + (source[at] as number)) | 0;
    const slot = (hash ^ (hash >>> 8) ^ (hash >>> 16)) & (SLOTS - 1);
    const known = this.#slots[slot];
    this.#last.nextSlot = slot;
    if (known !== undefined && isSame(known.bytes, source, start, length)) this.#last = known;
    else {
      const text = source.toString("utf8", start, end);
      this.#last = { bytes: new Uint8Array(source.subarray(start, end)), text, nextSlot: 0 };
      this.#slots[slot] = this.#last;
    }
    return this.#last.text;
  }
}

function isSame(known: Uint8Array, source: Buffer, start: number, length: number): boolean {
  if (known.length !== length) return false;
  for (let i = 0; i < length; i += 1) if (known[i] !== source[start + i]) return false;
  return true;
}
