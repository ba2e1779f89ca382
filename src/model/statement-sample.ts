/** What a writer or reader process has measured for one statement of a request. */

export interface StatementSample {
  /** See `normalizeSql`. */
  text: string;
  /** It is 0 for a repetition, which only adds time. */
  calls: number;
  errors: number;
  /** The rows that the statement has returned, or else changed. */
  rows: number;
  totalMs: number;
  maxMs: number;
}

export function addSample(sum: StatementSample, sample: Readonly<StatementSample>): void {
  sum.calls += sample.calls;
  sum.errors += sample.errors;
  sum.rows += sample.rows;
  sum.totalMs += sample.totalMs;
  sum.maxMs = Math.max(sum.maxMs, sample.maxMs);
}

/** Keeps only the time of a sample, because its statement will run again. */
export function uncount(sample: StatementSample): void {
  sample.calls = sample.errors = sample.rows = 0;
}

export function totalMsOf(samples: readonly StatementSample[]): number {
  let totalMs = 0;
  for (const sample of samples) totalMs += sample.totalMs;
  return totalMs;
}
