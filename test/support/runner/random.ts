/** A seeded random generator for tests. */

/**
 * Returns a generator of numbers n with 0 ≤ n < 1. It uses mulberry32, which is small and good
 * enough for tests.
 */
export function randomOf(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 4294967296;
  };
}

/** Derives the seed for a write's random values from a number. */
export function writeSeed(number: number): Buffer {
  const seed = Buffer.alloc(32);
  seed.writeUInt32LE(number >>> 0);
  return seed;
}
