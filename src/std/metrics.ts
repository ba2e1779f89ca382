/** Counters and histograms for monitoring. Updates do not allocate. */

const BUCKETS = 16;

/** Upper bounds of a histogram's buckets: 0.25 ms, doubling up to 8.2 s. */
export const BUCKET_BOUNDS_MS: readonly number[] = Array.from(
  { length: BUCKETS },
  (_, at) => 0.25 * 2 ** at,
);
const LONGEST_MS = 0.25 * 2 ** (BUCKETS - 1);

/** A histogram of durations. */
export class Histogram {
  /**
   * The non-cumulative count for each bucket. The last bucket counts durations above the highest
   * bound.
   */
  readonly counts: Float64Array = new Float64Array(BUCKETS + 1);
  sumMs = 0;

  observe(durationMs: number): void {
    const at = bucketOf(durationMs);
    this.counts[at] = (this.counts[at] as number) + 1;
    this.sumMs += durationMs;
  }
}

function bucketOf(durationMs: number): number {
  if (durationMs <= 0.25) return 0;
  if (durationMs > LONGEST_MS) return BUCKETS;
  return 32 - Math.clz32(Math.ceil(4 * durationMs) - 1);
}

/** Counts events by kind. The set of kinds must be small, and must not depend on user input. */
export class EventCounter {
  readonly #counts: Map<string, number>;

  /**
   * @param kinds kinds to report as zero initially, so that monitoring sees their first event as an
   *   increase
   */
  constructor(kinds: readonly string[] = []) {
    this.#counts = new Map(kinds.map((kind) => [kind, 0]));
  }

  add(kind: string): void {
    this.#counts.set(kind, (this.#counts.get(kind) ?? 0) + 1);
  }

  entries(): IterableIterator<[kind: string, count: number]> {
    return this.#counts.entries();
  }
}
