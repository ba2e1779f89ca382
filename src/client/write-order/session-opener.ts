/** Opens the sessions that a client's writes wait for. */

import { performance } from "../../std/timers.ts";
import { CALL_BYTES, type Call, type CallOwner, type CallTerms } from "../call/call.ts";
import { type NumberedCall, OpenSessionCall } from "../call/write-call.ts";
import type { SessionQueue, WriteQueueOwner } from "./write-queue.ts";

type SessionTerms = Pick<CallTerms, "clientAddress" | "writeOptions">;

export interface SessionOpenerParts {
  readonly owner: CallOwner;
  /** Sends a call, and retries it until its deadline. */
  start(call: Call): void;
  /** Removes a call from the pending ones. */
  settle(call: Call): void;
  isClosed(): boolean;
}

export class SessionOpener implements Pick<WriteQueueOwner, "openSession"> {
  readonly #parts: SessionOpenerParts;
  readonly #opening = new WeakMap<SessionQueue, Call>();

  constructor(parts: SessionOpenerParts) {
    this.#parts = parts;
  }

  openSession(queue: SessionQueue, deadline: number, first: NumberedCall): void {
    const call = this.#create(deadline - performance.now(), first, {
      opened: (id) => {
        this.#opening.delete(queue);
        queue.opened(id);
      },
      failed: (error) => {
        if (performance.now() >= deadline && !this.#parts.isClosed()) return queue.openOverdue();
        queue.openFailed((waiting) => {
          if (waiting.settled) return;
          this.#parts.settle(waiting);
          waiting.fail(error);
        });
      },
    });
    this.#opening.set(queue, call);
    this.#parts.start(call);
  }

  /** Opens a session that belongs to no queue. */
  reserve(deadlineMs: number, terms: SessionTerms): Promise<number> {
    return new Promise((opened, failed) =>
      this.#parts.start(this.#create(deadlineMs, terms, { opened, failed })),
    );
  }

  /** Returns why a queue has no session yet, which explains the deadlines of its writes. */
  lastFailure(queue: SessionQueue): Call["lastFailure"] {
    return this.#opening.get(queue)?.lastFailure ?? null;
  }

  #create(
    deadlineMs: number,
    { clientAddress, writeOptions }: SessionTerms,
    settle: ConstructorParameters<typeof OpenSessionCall>[2],
  ): Call {
    const terms = { deadlineMs, clientAddress, writeOptions, signal: undefined, bytes: CALL_BYTES };
    return new OpenSessionCall(this.#parts.owner, { ...terms, now: performance.now() }, settle);
  }
}
