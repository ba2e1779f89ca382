/** The request that holds the writer, and the error of the writes whose deadline passes behind it. */

import { type Failure, failure } from "../../model/errors.ts";
import type { Logger } from "../../ports/environment.ts";
import type { Listable } from "../listable.ts";
import { type HoldingTransaction, lateInLine, type WriteRequest } from "./write-request.ts";

export interface WriterHolder {
  readonly request: WriteRequest | HoldingTransaction;
  readonly heldMs: number;
  /** A transaction that waits for its client. */
  readonly isIdle: boolean;
}

/** Shorter holders are not logged: then the queue was long, and no single request is the cause. */
const LOGGED_MS = 1_000;

/** Without user, address and SQL, so that every user may read it. */
export function describeHolder(id: string, { request, heldMs, isIdle }: WriterHolder): string {
  const what = `${isIdle ? "idle " : ""}${request.describe().kind} ${id}`;
  return `${what} has held the writer for ${(heldMs / 1_000).toFixed(1)} s`;
}

export class LateWrites {
  readonly #idOf: (request: Listable) => string;
  readonly #logger: Logger;
  #loggedId = "";

  constructor(idOf: (request: Listable) => string, logger: Logger) {
    this.#idOf = idOf;
    this.#logger = logger;
  }

  /** Also logs the holder's user and client once, because `balsa activity` shows them only while it lasts. */
  explain(holder: WriterHolder | null): Failure {
    const late = lateInLine();
    if (holder === null) return late;
    const id = this.#idOf(holder.request);
    const held = describeHolder(id, holder);
    if (holder.heldMs >= LOGGED_MS && id !== this.#loggedId) {
      this.#loggedId = id;
      const { user, clientAddress: client } = holder.request.describe().sender;
      this.#logger.warn({ activity: id, user, client }, `writes time out: ${held}`);
    }
    const message = `${late.message}: ${held}; see balsa activity`;
    return failure(late.code, message, "not-applied", { blockedBy: id });
  }
}
