/** The limits that apply to a single client stream. */

export interface StreamBounds {
  /**
   * Maximum number of row chunks requested from the node but not yet sent to the client. Defaults
   * to 512.
   */
  readonly chunks: number;
  /**
   * Maximum total size of unread responses before the stream stops fetching rows. Defaults to 2
   * MiB.
   */
  readonly answerBytes: number;
  /**
   * Maximum open reads per stream, including idle ones. Further reads fail with OVERLOADED.
   * Defaults to 20,000.
   */
  readonly openQueries: number;
  /**
   * Maximum open or queued read-only transactions per stream. Any more fail with OVERLOADED.
   * Defaults to 1,000.
   */
  readonly transactions: number;
  /**
   * The rate of rejected requests, across all streams, above which the affected streams are
   * throttled. Defaults to 50,000.
   */
  readonly refusalsPerSecond: number;
  /**
   * Maximum time a throttled stream is paused, in milliseconds. It is short because a Cancel may be
   * waiting. Defaults to 500.
   */
  readonly restMs: number;
}

export const DEFAULT_STREAM_BOUNDS: StreamBounds = {
  chunks: 512,
  answerBytes: 2 * 1024 * 1024,
  openQueries: 20_000,
  transactions: 1_000,
  refusalsPerSecond: 50_000,
  restMs: 500,
};
