/**
 * Numbers a client's transactions that lock rows in one database.
 *
 * They commit in any order, and other writes may be waiting for their locks. They therefore have a
 * session of their own, in which no call waits for another (docs/decisions/writes.md#row-locks).
 */

import { Session } from "../call/session.ts";
import type { NumberedCall, Place } from "../call/write-call.ts";

interface UnorderedQueueOwner {
  openSession(queue: UnorderedQueue, deadline: number, first: NumberedCall): void;
  send(call: NumberedCall): void;
}

/** Its methods are those of `WriteQueue`. */
export class UnorderedQueue {
  readonly #owner: UnorderedQueueOwner;
  #session: Session | null = null;
  #isOpening = false;
  readonly #pending = new Set<Place>();
  /** The calls that are waiting for a session. */
  readonly #unnumbered = new Set<Place>();

  constructor(owner: UnorderedQueueOwner) {
    this.#owner = owner;
  }

  get isIdle(): boolean {
    return !this.#isOpening && this.#pending.size === 0;
  }

  add(call: NumberedCall): void {
    call.place = { call, bytes: 0, previous: null, next: null, isSent: false, isReady: true };
    this.#pending.add(call.place);
    this.resend(call);
  }

  resend(call: NumberedCall): void {
    const { place } = call;
    if (place === null || !this.#pending.has(place)) return;
    place.call = call;
    if (call.session !== null) return this.#owner.send(call);
    this.#unnumbered.add(place);
    this.#pump();
  }

  outOfOrder(call: NumberedCall): void {
    this.resend(call);
  }

  settled(call: NumberedCall): void {
    const { place, session } = call;
    if (place === null || !this.#pending.delete(place)) return;
    this.#unnumbered.delete(place);
    session?.settle(call.sequence);
    call.session = null;
    call.place = place.call.place = null;
  }

  sessionExpired(call: NumberedCall): boolean {
    if (call.session === this.#session) this.#session = null;
    // Only the first attempt to begin is known to have had no effect.
    if (call.kind === "write" || call.isReplay || call.session === null) return false;
    call.session = null;
    call.sequence = 0;
    this.resend(call);
    return true;
  }

  opened(id: number): void {
    this.#session = new Session(id);
    this.openOverdue();
  }

  openOverdue(): void {
    this.#isOpening = false;
    this.#pump();
  }

  openFailed(fail: (call: NumberedCall) => void): void {
    for (const place of [...this.#unnumbered]) {
      this.#unnumbered.delete(place);
      fail(place.call);
    }
    this.openOverdue();
  }

  #pump(): void {
    for (const place of this.#unnumbered) {
      const { call } = place;
      // A long transaction fills its session's window, so the later ones get a new session.
      if (!call.settled && this.#session?.hasRoom !== true) return this.#openSession(call);
      this.#unnumbered.delete(place);
      if (call.settled || this.#session === null) continue;
      call.session = this.#session;
      call.sequence = this.#session.take();
      this.#owner.send(call);
    }
  }

  #openSession(first: NumberedCall): void {
    if (this.#isOpening) return;
    this.#isOpening = true;
    let deadline = 0;
    for (const { call } of this.#unnumbered) deadline = Math.max(deadline, call.deadline);
    this.#owner.openSession(this, deadline, first);
  }
}
