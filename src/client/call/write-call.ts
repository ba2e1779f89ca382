/** Pending writes, and requests to open a session. */

import { BalsaError, type SqlError } from "../../model/errors.ts";
import type { ExecuteResponse } from "../../wire/generated/messages.ts";
import { asResent, isCall } from "../../wire/procedure-codec.ts";
import { isNotApplied } from "../../wire/result-codec.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import { statementAt } from "../../wire/statement-text.ts";
import { answerOf } from "./answer.ts";
import { Call, type CallOwner, type CallTerms, type Receipt, unexpected } from "./call.ts";
import type { Session } from "./session.ts";

/** The position of a pending write in its `WriteQueue`. */
export interface Place {
  /** The call that makes the current attempt. */
  call: NumberedCall;
  readonly bytes: number;
  previous: Place | null;
  next: Place | null;
  /** Whether the write has been sent since the last attempt of any earlier write. */
  isSent: boolean;
  /** Whether the call waits only for its turn, rather than for a response or a backoff. */
  isReady: boolean;
}

/** A call with a sequence number in a session, which makes it idempotent. */
export abstract class NumberedCall extends Call {
  /** Null until the call has a sequence number. */
  session: Session | null = null;
  sequence = 0;
  /** See `ExecuteRequest.follows`. */
  follows: number | undefined = undefined;
  /** Null before the call is queued, and after its sequence number has been released. */
  place: Place | null = null;
  /** Whether the sequence number is released explicitly rather than when the call finishes. */
  readonly keepsNumber: boolean = false;
  /** Whether the call belongs to an `UnorderedQueue`. */
  isUnordered = false;

  /** Makes this call a further attempt of another one. */
  protected continues({ session, sequence, place, isUnordered }: NumberedCall): void {
    this.isUnordered = isUnordered;
    this.session = session;
    this.sequence = sequence;
    this.place = place;
  }
}

/**
 * Executes encoded statements on the leader, atomically and exactly once. The result is not
 * decoded.
 */
export class WriteCall extends NumberedCall {
  readonly kind: "write" = "write";
  readonly promise: Promise<ExecuteResponse>;
  readonly #batch: Uint8Array;
  /** Whether the client has already tried to create the blob tables for this write. */
  hasCreatedBlobTables = false;
  #resolve!: (response: ExecuteResponse) => void;
  #reject!: (error: BalsaError | SqlError) => void;

  constructor(owner: CallOwner, terms: CallTerms, batch: Uint8Array) {
    super(owner, terms);
    this.#batch = batch;
    this.promise = answerOf((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  body(now: number): RequestBody {
    return this.executeBody(now);
  }

  override sqlAt(index: number): string | undefined {
    return statementAt(this.#batch, index);
  }

  protected executeBody(now: number): Extract<RequestBody, { kind: "execute" }> {
    return {
      kind: "execute",
      batch: this.uncertain && isCall(this.#batch) ? asResent(this.#batch) : this.#batch,
      session: this.session?.id ?? 0,
      sequence: this.sequence,
      acknowledgedThrough: this.session?.acknowledgedThrough ?? 0,
      follows: this.follows,
      timeoutMs: this.timeoutMs(now),
      noForward: true,
      writeOptions: this.writeOptions,
    };
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "execute") throw unexpected(response.kind);
    this.saw(response.index);
    if (this.uncertain && !this.keepsNumber && isNotApplied(response.result)) {
      const message = "another copy of this request has already failed; run it again to see why";
      this.#reject(new BalsaError("SEQUENCE_EXPIRED", message));
    } else this.#resolve(response);
    return "last";
  }

  fail(error: BalsaError | SqlError): void {
    this.#reject(error);
  }
}

/** Opens a session. Safe to retry: an unused session expires. */
export class OpenSessionCall extends Call {
  readonly kind = "open-session";
  readonly #opened: (id: number) => void;
  readonly #failed: (error: BalsaError | SqlError) => void;

  constructor(
    owner: CallOwner,
    terms: CallTerms,
    settle: {
      readonly opened: (id: number) => void;
      readonly failed: (error: BalsaError | SqlError) => void;
    },
  ) {
    super(owner, terms);
    this.#opened = settle.opened;
    this.#failed = settle.failed;
  }

  body(now: number): RequestBody {
    const { writeOptions } = this;
    return { kind: "openSession", timeoutMs: this.timeoutMs(now), noForward: true, writeOptions };
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "openSession") throw unexpected(response.kind);
    this.#opened(response.session);
    return "last";
  }

  fail(error: BalsaError | SqlError): void {
    this.#failed(error);
  }
}
