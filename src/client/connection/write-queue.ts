/**
 * Assigns sequence numbers to the writes of one database in order. Opens a session before the first write, and a new one
 * whenever the session expires.
 */

import { Session } from "../session.ts";
import type { CallTerms } from "./call.ts";
import type { NumberedCall } from "./write-call.ts";

export interface WriteQueueOwner {
  /** Tries to open a session for this write until `deadline`, and reports the result through `opened` or `openFailed`. */
  openSession(queue: WriteQueue, deadline: number, first: NumberedCall): void;
  /** Called when the write has been assigned its sequence number. */
  numbered(call: NumberedCall): void;
}

export class WriteQueue {
  readonly #owner: WriteQueueOwner;
  #session: Session | null = null;
  #isOpening = false;
  #isAdopted = false;
  readonly #waiting = new Set<NumberedCall>();

  constructor(owner: WriteQueueOwner) {
    this.#owner = owner;
  }

  /** Whether the queue can be discarded without affecting any write. */
  get isIdle(): boolean {
    return (
      !this.#isAdopted &&
      !this.#isOpening &&
      this.#waiting.size === 0 &&
      this.#session?.isIdle !== false
    );
  }

  /** Assigns a sequence number to the write as soon as a session is open and its window is not full. */
  add(call: NumberedCall): void {
    if (this.#waiting.size === 0 && this.#number(call)) return;
    this.#waiting.add(call);
    this.#ensureSession();
  }

  #number(call: NumberedCall): boolean {
    const sequence = this.#session?.take() ?? 0;
    if (sequence === 0) return false;
    call.session = this.#session;
    call.sequence = sequence;
    // Another client's copy of the write is like an earlier attempt, so it is excluded before an error is reported.
    if (this.#isAdopted) call.uncertain = true;
    this.#owner.numbered(call);
    return true;
  }

  /** Marks a write as finished. This method is idempotent. */
  settled(call: NumberedCall): void {
    const { session } = call;
    if (session === null) this.#waiting.delete(call);
    else {
      call.session = null;
      session.settle(call.sequence);
      if (this.#waiting.size > 0) this.#pump();
    }
  }

  /** Moves a write from an expired session to a new one. Returns false instead if the write may already have been applied. */
  sessionExpired(call: NumberedCall): boolean {
    if (this.#isAdopted) return false;
    const expired = call.session;
    if (expired === this.#session) this.#session = null;
    // Beginning a transaction has no effect, so it is safe to retry unless an earlier attempt has opened it.
    if ((call.uncertain && call.kind === "write") || call.isReplay || expired === null)
      return false;
    call.session = null;
    call.sequence = 0;
    this.add(call);
    return true;
  }

  opened(id: number): void {
    this.#isOpening = false;
    this.#session = new Session(id);
    this.#pump();
  }

  /** Uses a session that other clients may use too. It is never replaced, because they may have applied the same write. */
  adopt(id: number): void {
    this.#isAdopted = true;
    this.opened(id);
  }

  /** Handles a timeout while opening the session. Retries on behalf of the writes whose deadlines have not expired. */
  openOverdue(): void {
    this.#isOpening = false;
    this.#ensureSession();
  }

  /** Handles a failure to open a session, and returns the writes that were waiting for it. */
  openFailed(): readonly NumberedCall[] {
    this.#isOpening = false;
    return [...this.#waiting];
  }

  #ensureSession(): void {
    if (this.#session !== null || this.#isOpening) return;
    const [first] = this.#waiting;
    if (first === undefined) return;
    let deadline = 0;
    for (const call of this.#waiting) deadline = Math.max(deadline, call.deadline);
    this.#isOpening = true;
    this.#owner.openSession(this, deadline, first);
  }

  #pump(): void {
    for (const call of this.#waiting) {
      if (this.#session?.hasRoom !== true) break;
      // Remove the write first, because it may finish as soon as it has its number.
      this.#waiting.delete(call);
      this.#number(call);
    }
    this.#ensureSession();
  }
}

/** Beyond this many queues, idle ones are discarded. Their sessions expire on the nodes. */
const QUEUES_MAX = 1_000;

/** The queue of each database that a client writes to. A session is stored in its database's file, so they cannot share one. */
export class WriteQueues {
  readonly #owner: WriteQueueOwner;
  readonly #main: WriteQueue;
  readonly #named = new Map<string, WriteQueue>();

  constructor(owner: WriteQueueOwner) {
    this.#owner = owner;
    this.#main = new WriteQueue(owner);
  }

  of({ writeOptions }: Pick<CallTerms, "writeOptions">): WriteQueue {
    const name = writeOptions?.database;
    if (name === undefined) return this.#main;
    let queue = this.#named.get(name);
    if (queue !== undefined) return queue;
    for (const [other, { isIdle }] of this.#named) {
      if (this.#named.size < QUEUES_MAX) break;
      if (isIdle) this.#named.delete(other);
    }
    queue = new WriteQueue(this.#owner);
    this.#named.set(name, queue);
    return queue;
  }
}
