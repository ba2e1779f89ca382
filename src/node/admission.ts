/** Counts the requests under way, and refuses more at the limits. */

import type { Failure } from "../sql/errors.ts";
import { failure } from "../sql/errors.ts";
import type { Limits } from "../sql/limits.ts";

type Bound = "pendingWrites" | "pendingReads" | "pendingBytes";

export class Admission {
  readonly #limits: Limits;
  #writes = 0;
  #reads = 0;
  /** Each kind has `pendingBytes` of its own, so that waiting reads cannot block writes. */
  readonly #bytes = { write: 0, read: 0 };
  /** One object for each limit, so that its encoding can be cached during an overload. */
  readonly #overloaded: { readonly [limit in Bound]: Failure };

  constructor(limits: Limits) {
    this.#limits = limits;
    this.#overloaded = {
      pendingWrites: overloaded("pendingWrites", limits.pendingWrites),
      pendingReads: overloaded("pendingReads", limits.pendingReads),
      pendingBytes: overloaded("pendingBytes", limits.pendingBytes),
    };
  }

  get pending(): { readonly writes: number; readonly reads: number; readonly bytes: number } {
    return {
      writes: this.#writes,
      reads: this.#reads,
      bytes: this.#bytes.write + this.#bytes.read,
    };
  }

  /** @returns why another request would be refused now; null: it would not. Counts nothing. */
  full(kind: "write" | "read"): Failure | null {
    const { pendingWrites, pendingReads, pendingBytes } = this.#limits;
    if (this.#bytes[kind] >= pendingBytes) return this.#overloaded.pendingBytes;
    if (kind === "read") return this.#reads >= pendingReads ? this.#overloaded.pendingReads : null;
    return this.#writes >= pendingWrites ? this.#overloaded.pendingWrites : null;
  }

  /** Counts the request even if it is refused: each enter needs a leave. */
  enterWrite(bytes: number): Failure | null {
    this.#writes += 1;
    this.#bytes.write += bytes;
    return this.#check("pendingWrites", this.#writes, bytes);
  }

  leaveWrite(bytes: number): void {
    this.#writes -= 1;
    this.#bytes.write -= bytes;
  }

  enterRead(bytes: number): Failure | null {
    this.#reads += 1;
    this.#bytes.read += bytes;
    return this.#check("pendingReads", this.#reads, bytes);
  }

  leaveRead(bytes: number): void {
    this.#reads -= 1;
    this.#bytes.read -= bytes;
  }

  #check(limit: "pendingWrites" | "pendingReads", count: number, bytes: number): Failure | null {
    const { requestBytes, pendingBytes } = this.#limits;
    if (bytes > requestBytes) return tooLarge(bytes, requestBytes);
    if (count > this.#limits[limit]) return this.#overloaded[limit];
    const pending = limit === "pendingWrites" ? this.#bytes.write : this.#bytes.read;
    if (pending > pendingBytes) return this.#overloaded.pendingBytes;
    return null;
  }
}

function tooLarge(size: number, value: number): Failure {
  const facts = { limit: "requestBytes", value: String(value), size: String(size) };
  const message = `the request has ${size} bytes; the limit requestBytes is ${value}. Split it up`;
  return failure("LIMIT_EXCEEDED", message, "not-applied", facts);
}

function overloaded(limit: string, value: number): Failure {
  const facts = { limit, value: String(value) };
  const message = `the node is overloaded: its limit ${limit} of ${value} is reached; try later`;
  return failure("OVERLOADED", message, "not-applied", facts);
}
