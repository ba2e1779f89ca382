/**
 * Limits the total size of the results held by in-flight requests. The thread's heap limit does not
 * cover large strings and blobs.
 */

import type { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";

/** Maximum total size, in characters of JSON. */
const TOTAL_MAX = 128 * 1024 * 1024;
/** Requests whose results do not exceed this size are never rejected. */
const SMALL = 32 * 1024;

/** Counts an encoded result against the limit and returns it. @throws BalsaError LIMIT_EXCEEDED */
export type Keep = (result: string) => string;

export class PendingResults {
  #total = 0;

  /** Runs a request. The results it passes to `keep` count against the limit until it finishes. */
  async during<T>(run: (keep: Keep) => Promise<T>): Promise<T> {
    let own = 0;
    const keep: Keep = (result) => {
      const { length } = result;
      if (own + length > SMALL && this.#total + length > TOTAL_MAX) throw tooMany();
      own += length;
      this.#total += length;
      return result;
    };
    try {
      return await run(keep);
    } finally {
      this.#total -= own;
    }
  }
}

/** Creates the limit error. It avoids OVERLOADED, which would make clients retry the request. */
function tooMany(): BalsaError {
  const advice =
    "send fewer large queries at once; if the statement was a write, it has taken effect";
  return limitExceeded("pendingCharacters", TOTAL_MAX, "the size of all pending results", advice);
}
