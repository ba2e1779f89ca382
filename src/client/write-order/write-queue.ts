/**
 * Sends a client's writes to one database, and keeps their order through failed attempts.
 *
 * Writes are pipelined, and each names the pending write that it follows. The leader refuses a
 * write whose predecessor has not run, and the queue then sends everything again from the first
 * write that failed. This is go-back-N, as in Kafka's idempotent producer
 * (docs/decisions/writes.md#order).
 */

import { CATALOG } from "../../model/databases.ts";
import { Semaphore } from "../../std/semaphore.ts";
import type { CallTerms } from "../call/call.ts";
import { Session } from "../call/session.ts";
import type { NumberedCall, Place } from "../call/write-call.ts";
import { UnorderedQueue } from "./unordered-queue.ts";

/**
 * Further writes stay in the client once this many bytes are in flight. They would only wait on the
 * node, and delay the requests for other databases on the way there.
 */
const WINDOW_BYTES = 8 * 1024 * 1024;
/** Maximum number of blob chunks in flight to one database. */
const BLOB_CHUNKS_MAX = 16;

/** What the client needs from a queue whose calls have sequence numbers; see `WriteQueue`. */
export type SessionQueue = Omit<WriteQueue, "blobChunks" | "adopt">;

export interface WriteQueueOwner {
  /**
   * Tries to open a session for this write until `deadline`, and reports the result through
   * `opened` or `openFailed`.
   */
  openSession(queue: SessionQueue, deadline: number, first: NumberedCall): void;
  /** Makes one attempt. The queue must then get the call back through `resend` or `settled`. */
  send(call: NumberedCall): void;
}

export class WriteQueue {
  /** Shared by the database's uploads. An upload that is waiting does not read from its source. */
  readonly blobChunks = new Semaphore(BLOB_CHUNKS_MAX);
  readonly #owner: WriteQueueOwner;
  readonly #isOrdered: boolean;
  #session: Session | null = null;
  #isOpening = false;
  #isAdopted = false;
  /** The newest of the pending writes, which form a linked list. */
  #last: Place | null = null;
  /** The next write to send. All earlier ones have been sent, in order. */
  #next: Place | null = null;
  /** The total size of the writes before `#next`. */
  #sentBytes = 0;

  /** @param isOrdered whether the leader must keep the order */
  constructor(owner: WriteQueueOwner, isOrdered = true) {
    this.#owner = owner;
    this.#isOrdered = isOrdered;
  }

  /** Whether the queue can be discarded without affecting any write. */
  get isIdle(): boolean {
    return !this.#isAdopted && !this.#isOpening && this.#last === null;
  }

  /** Appends a write, and sends it as soon as a session is open and the window is not full. */
  add(call: NumberedCall): void {
    const previous = this.#last;
    const { bytes } = call;
    const place = { call, bytes, previous, next: null, isSent: false, isReady: true };
    call.place = place;
    if (previous !== null) previous.next = place;
    this.#last = place;
    this.#next ??= place;
    this.#pump();
  }

  /**
   * Sends a write again after a failed attempt. The call may also take over the place of another:
   * a replay does so for its transaction, and a lookup for its write.
   */
  resend(call: NumberedCall): void {
    const { place } = call;
    if (place === null) return;
    place.call = call;
    place.isReady = true;
    this.#rewind(place);
    this.#pump();
  }

  /** Sends a write again once its predecessor has either been sent again or finished. */
  outOfOrder(call: NumberedCall): void {
    const previous = call.place?.previous;
    if (previous != null) {
      // This write shares the fate of its predecessor, including the time left for retries.
      call.lastFailure = previous.call.lastFailure;
      call.noSpaceAt ??= previous.call.noSpaceAt;
      if (call.place?.isSent === true) this.#rewind(previous);
    }
    this.resend(call);
  }

  /**
   * Makes a write the next one to send. The later ones wait until their own attempts have ended.
   */
  #rewind(to: Place): void {
    if (!to.isSent) return;
    this.#next = to;
    for (let place: Place | null = to; place?.isSent === true; place = place.next) {
      place.isSent = false;
      this.#sentBytes -= place.bytes;
    }
  }

  /** Marks a write as finished. This method is idempotent. */
  settled(call: NumberedCall): void {
    const { place, session } = call;
    if (place === null) return;
    session?.settle(call.sequence);
    call.session = null;
    call.place = place.call.place = null;
    const { previous, next } = place;
    if (previous !== null) previous.next = next;
    if (next !== null) next.previous = previous;
    else this.#last = previous;
    if (place.isSent) this.#sentBytes -= place.bytes;
    if (this.#next === place) this.#next = next;
    this.#pump();
  }

  /**
   * Moves a write from an expired session to a new one. Returns false instead if the write may
   * already have been applied.
   */
  sessionExpired(call: NumberedCall): boolean {
    if (this.#isAdopted) return false;
    const expired = call.session;
    if (expired === this.#session) this.#session = null;
    // Beginning a transaction has no effect, so it is safe to retry unless an earlier attempt has
    // opened it.
    if ((call.uncertain && call.kind === "write") || call.isReplay || expired === null)
      return false;
    call.session = null;
    call.sequence = 0;
    this.resend(call);
    return true;
  }

  opened(id: number): void {
    this.#isOpening = false;
    this.#session = new Session(id);
    this.#pump();
  }

  /**
   * Uses a session that other clients may use too. It is never replaced, because they may have
   * applied the same write.
   */
  adopt(id: number): void {
    this.#isAdopted = true;
    this.opened(id);
  }

  /**
   * Handles a timeout while opening the session. Retries on behalf of the writes whose deadlines
   * have not expired.
   */
  openOverdue(): void {
    this.#isOpening = false;
    this.#pump();
  }

  /**
   * Handles a failure to open a session, by passing each write that was waiting for it to `fail`.
   */
  openFailed(fail: (call: NumberedCall) => void): void {
    for (const call of this.#unnumbered()) fail(call);
    this.openOverdue();
  }

  #unnumbered(): NumberedCall[] {
    const calls: NumberedCall[] = [];
    for (let place = this.#next; place !== null; place = place.next)
      if (place.call.session === null) calls.push(place.call);
    return calls;
  }

  #pump(): void {
    for (let place = this.#next; place?.isReady === true; place = this.#next) {
      const { call, previous } = place;
      const session = call.session ?? this.#session;
      if (session === null) return this.#openSession(call);
      // The leader knows no order between two sessions.
      if (previous !== null && previous.call.session !== session) return;
      if (this.#sentBytes >= WINDOW_BYTES) return;
      if (call.session === null && !this.#number(call, session)) return;
      if (this.#isOrdered) call.follows = previous?.call.sequence ?? 0;
      place.isReady = false;
      place.isSent = true;
      this.#sentBytes += place.bytes;
      this.#next = place.next;
      this.#owner.send(call);
    }
  }

  /** Returns false if the session's window is full. */
  #number(call: NumberedCall, session: Session): boolean {
    call.sequence = session.take();
    if (call.sequence === 0) return false;
    call.session = session;
    // Another client's copy of the write is like an earlier attempt, so it is excluded before an
    // error is reported.
    if (this.#isAdopted) call.uncertain = true;
    return true;
  }

  #openSession(first: NumberedCall): void {
    if (this.#isOpening) return;
    this.#isOpening = true;
    const deadline = this.#unnumbered().reduce(
      (latest, call) => Math.max(latest, call.deadline),
      0,
    );
    this.#owner.openSession(this, deadline, first);
  }
}

/** Beyond this many queues, idle ones are discarded. Their sessions expire on the nodes. */
const QUEUES_MAX = 1_000;

/**
 * The queue of each database that a client writes to. A session is stored in its database's file,
 * so they cannot share one.
 */
export class WriteQueues {
  readonly #owner: WriteQueueOwner;
  readonly #main: WriteQueue;
  readonly #named = new Map<string, WriteQueue>();
  readonly #unordered = new Map<string | undefined, UnorderedQueue>();

  constructor(owner: WriteQueueOwner) {
    this.#owner = owner;
    this.#main = new WriteQueue(owner);
  }

  of(call: NumberedCall): SessionQueue {
    if (!call.isUnordered) return this.ordered(call);
    const name = call.writeOptions?.database;
    let queue = this.#unordered.get(name);
    if (queue !== undefined) return queue;
    discardIdle(this.#unordered);
    queue = new UnorderedQueue(this.#owner);
    this.#unordered.set(name, queue);
    return queue;
  }

  ordered({ writeOptions }: Pick<CallTerms, "writeOptions">): WriteQueue {
    const name = writeOptions?.database;
    if (name === undefined) return this.#main;
    let queue = this.#named.get(name);
    if (queue !== undefined) return queue;
    discardIdle(this.#named);
    // A change to the catalog waits for the database that it concerns, so others may overtake it.
    queue = new WriteQueue(this.#owner, name !== CATALOG);
    this.#named.set(name, queue);
    return queue;
  }
}

export function discardIdle<Name>(queues: Map<Name, { readonly isIdle: boolean }>): void {
  for (const [name, { isIdle }] of queues) {
    if (queues.size < QUEUES_MAX) break;
    if (isIdle) queues.delete(name);
  }
}
