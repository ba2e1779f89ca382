/** Tracks pending `archived` calls, each waiting for the archive to contain an entry. */

import { BalsaError, toError } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import type { Environment } from "../../ports/environment.ts";
import type { LogIndex } from "../../raft/entry.ts";

const CALLS_MAX = 10_000;

interface WaitingCall {
  readonly index: LogIndex;
  readonly database: string;
  /** Rejects the call with `error`, or resolves it if `error` is null. */
  end(error: BalsaError | null): void;
}

export class WaitingCalls {
  readonly #environment: Pick<Environment, "after">;
  readonly #calls = new Set<WaitingCall>();

  constructor(environment: Pick<Environment, "after">) {
    this.#environment = environment;
  }

  get isEmpty(): boolean {
    return this.#calls.size === 0;
  }

  /** Whether any call is waiting for an entry at or before `index`. */
  hasUpTo(index: LogIndex): boolean {
    for (const call of this.#calls) if (call.index <= index) return true;
    return false;
  }

  hasFor(database: string): boolean {
    for (const call of this.#calls) if (call.database === database) return true;
    return false;
  }

  /**
   * Adds a pending call. On a timeout, `explain` supplies the reason, and whether the archive is
   * merely behind.
   * @throws BalsaError
   */
  wait(
    index: LogIndex,
    database: string,
    timeoutMs: number,
    explain: () => [reason: string, isBehind: boolean],
  ): Promise<void> {
    if (this.#calls.size >= CALLS_MAX) {
      return Promise.reject(toError(overloaded("archiveWaits", CALLS_MAX)));
    }
    return new Promise((resolve, reject) => {
      const end = (error: BalsaError | null): void => {
        this.#calls.delete(call);
        timer.cancel();
        if (error === null) resolve();
        else reject(error);
      };
      const call = { index, database, end };
      this.#calls.add(call);
      const timer = this.#environment.after(timeoutMs, () => {
        const [reason, isBehind] = explain();
        const message = `entry ${index} is not archived yet: ${reason}`;
        end(
          new BalsaError(
            "DEADLINE_EXCEEDED",
            message,
            isBehind ? { facts: { archive: "behind" } } : {},
          ),
        );
      });
    });
  }

  /**
   * Captures the current calls. The returned function resolves any of them whose entry is archived,
   * unless its database is one of the damaged ones. Later calls keep waiting.
   */
  select(): (archived: LogIndex, damaged: ReadonlyMap<string, unknown>) => void {
    const selected = [...this.#calls];
    return (archived, damaged) => {
      for (const call of selected)
        if (call.index <= archived && !damaged.has(call.database)) call.end(null);
    };
  }

  fail(code: "REFUSED" | "UNAVAILABLE", reason: string): void {
    for (const call of this.#calls) call.end(new BalsaError(code, reason));
  }
}
