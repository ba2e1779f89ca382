/**
 * Detects that a nested transaction's rollback has undone a write that ran alongside it, as in
 * `Promise.allSettled([nested, write])`. A savepoint covers every statement on its connection.
 */

import { BalsaError } from "../../model/errors.ts";
import { routeOf } from "../../model/statement-route.ts";

interface Savepoint {
  /** Whether the calling code belongs to the nested transaction. */
  readonly isInside: () => boolean;
  otherWrites: number;
}

const SAVEPOINT_STATEMENT = /^(?:(SAVEPOINT)|RELEASE SAVEPOINT|(ROLLBACK) TO SAVEPOINT) (\w+)/;

export class UndoneWrites {
  readonly #open = new Map<string, Savepoint>();
  readonly #undone: Savepoint[] = [];

  /**
   * Call this in the context of each statement, in the order in which they are sent.
   * @param isInside for a SAVEPOINT, tests whether later code belongs to its nested transaction
   */
  note(sql: string, result: Promise<unknown>, isInside: () => boolean): void {
    const [, opens, undoes, name] = SAVEPOINT_STATEMENT.exec(sql) ?? [];
    if (name === undefined) {
      if (this.#open.size > 0 && routeOf(sql) !== "read") this.#noteWrite(result);
    } else if (opens) this.#open.set(name, { isInside, otherWrites: 0 });
    else {
      const savepoint = this.#open.get(name);
      if (undoes && savepoint?.otherWrites) this.#undone.push(savepoint);
      this.#open.delete(name);
    }
  }

  #noteWrite(result: Promise<unknown>): void {
    for (const savepoint of this.#open.values()) {
      if (savepoint.isInside()) continue;
      savepoint.otherWrites += 1;
      result.catch(() => (savepoint.otherWrites -= 1));
    }
  }

  /** @throws BalsaError INVALID_ARGUMENT if the transaction must not commit */
  check(): void {
    if (!this.#undone.some(({ otherWrites }) => otherWrites > 0)) return;
    const message =
      "the transaction was rolled back, because a nested transaction that failed has also undone " +
      "a write that ran alongside it: await the nested transaction before the next write";
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
}
