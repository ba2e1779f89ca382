/** What a writer or reader process has measured for one statement of a request. */

export interface StatementSample {
  /** See `normalizeSql`. */
  text: string;
  /** It is 0 for a repetition, which only adds time. */
  calls: number;
  errors: number;
  /** The rows that the statement has returned, or else changed. */
  rows: number;
  /** The encoded size of the returned rows. */
  bytes: number;
  totalMs: number;
  maxMs: number;
}

export function newSample(text: string, calls: number, errors: number): StatementSample {
  return { text, calls, errors, rows: 0, bytes: 0, totalMs: 0, maxMs: 0 };
}

export function addSample(sum: StatementSample, sample: Readonly<StatementSample>): void {
  sum.calls += sample.calls;
  sum.errors += sample.errors;
  sum.rows += sample.rows;
  sum.bytes += sample.bytes;
  sum.totalMs += sample.totalMs;
  sum.maxMs = Math.max(sum.maxMs, sample.maxMs);
}

/** Keeps only the time of a sample, because its statement will run again. */
export function uncount(sample: StatementSample): void {
  sample.calls = sample.errors = sample.rows = sample.bytes = 0;
}

export function totalMsOf(samples: readonly StatementSample[]): number {
  let totalMs = 0;
  for (const sample of samples) totalMs += sample.totalMs;
  return totalMs;
}
