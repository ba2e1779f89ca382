/**
 * Counts pending requests and rejects new ones from any user who exceeds their share of a limit.
 */

import { type Failure, toFailure } from "../model/errors.ts";
import { type Limits, requestTooLarge } from "../model/limits.ts";
import { overloaded } from "../model/overload.ts";
import { ANONYMOUS } from "../model/users.ts";
import { UserLimit } from "../std/user-limit.ts";

type Bound = "pendingWrites" | "pendingReads" | "pendingBytes";

type Kind = "write" | "read";

/**
 * Enforces the limits on pending requests. Unauthenticated callers are ANONYMOUS and count as a
 * single user.
 */
export class AdmissionControl {
  readonly #limits: Limits;
  readonly #requests: { readonly [kind in Kind]: UserLimit };
  /**
   * Reads and writes have separate `pendingBytes` budgets, so that waiting reads cannot block
   * writes.
   */
  readonly #bytes: { readonly [kind in Kind]: UserLimit };
  /** One shared failure object per limit, so that its encoding can be cached during an overload. */
  readonly #overloaded: { readonly [limit in Bound]: Failure };

  constructor(limits: Limits) {
    const { pendingWrites, pendingReads, pendingBytes } = limits;
    this.#limits = limits;
    this.#requests = { write: new UserLimit(pendingWrites), read: new UserLimit(pendingReads) };
    this.#bytes = { write: new UserLimit(pendingBytes), read: new UserLimit(pendingBytes) };
    this.#overloaded = {
      pendingWrites: overloaded("pendingWrites", pendingWrites),
      pendingReads: overloaded("pendingReads", pendingReads),
      pendingBytes: overloaded("pendingBytes", pendingBytes),
    };
  }

  get pending(): { readonly writes: number; readonly reads: number; readonly bytes: number } {
    return {
      writes: this.#requests.write.total,
      reads: this.#requests.read.total,
      bytes: this.#bytes.write.total + this.#bytes.read.total,
    };
  }

  /**
   * Returns the error that a new request would be rejected with, or null if it would be admitted.
   * No counters change.
   */
  full(kind: Kind, user = ANONYMOUS): Failure | null {
    if (this.#bytes[kind].isExceeded(user, 1)) return this.#overloaded.pendingBytes;
    return this.#requests[kind].isExceeded(user, 1) ? this.#tooMany(kind) : null;
  }

  /**
   * Like `full`, for a write that must wait for an open transaction. Such writes are admitted only
   * up to half of each limit, which leaves room for the user's other databases.
   */
  halfFull(user = ANONYMOUS): Failure | null {
    const { pendingWrites, pendingBytes } = this.#limits;
    if (2 * this.#bytes.write.of(user) >= pendingBytes) return this.#overloaded.pendingBytes;
    return 2 * this.#requests.write.of(user) >= pendingWrites ? this.#tooMany("write") : null;
  }

  /** Counts the write even if it is rejected, so every call must be paired with `leaveWrite`. */
  enterWrite(bytes: number, user = ANONYMOUS): Failure | null {
    return this.#enter("write", bytes, user);
  }

  leaveWrite(bytes: number, user = ANONYMOUS): void {
    this.#requests.write.add(user, -1);
    this.#bytes.write.add(user, -bytes);
  }

  enterRead(bytes: number, user = ANONYMOUS): Failure | null {
    return this.#enter("read", bytes, user);
  }

  leaveRead(bytes: number, user = ANONYMOUS): void {
    this.#requests.read.add(user, -1);
    this.#bytes.read.add(user, -bytes);
  }

  #enter(kind: Kind, bytes: number, user: string): Failure | null {
    this.#requests[kind].add(user, 1);
    this.#bytes[kind].add(user, bytes);
    const { requestBytes } = this.#limits;
    if (bytes > requestBytes) return toFailure(requestTooLarge(bytes, requestBytes));
    if (this.#requests[kind].isExceeded(user)) return this.#tooMany(kind);
    return this.#bytes[kind].isExceeded(user) ? this.#overloaded.pendingBytes : null;
  }

  #tooMany(kind: Kind): Failure {
    return kind === "write" ? this.#overloaded.pendingWrites : this.#overloaded.pendingReads;
  }
}
