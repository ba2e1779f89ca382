/** Limits the results that unanswered requests hold together. The thread's heap limit does not cover large texts and blobs. */

import type { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";

/** Characters of JSON. */
const TOTAL_MAX = 128 * 1024 * 1024;
/** A request whose results are this small is never refused. */
const SMALL = 32 * 1024;

/** Counts an encoded result, and returns it. @throws BalsaError LIMIT_EXCEEDED */
export type Keep = (result: string) => string;

export class PendingResults {
  #total = 0;

  /** Runs a request. The results that it keeps count until it ends. */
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

/** Not OVERLOADED, because clients would repeat the request. */
function tooMany(): BalsaError {
  const advice =
    "send fewer large queries at once; if the statement was a write, it has taken effect";
  return limitExceeded("pendingCharacters", TOTAL_MAX, "the size of all pending results", advice);
}
