/**
 * A pending request of the client: what it sends, and what its responses mean. The client decides where it goes and
 * how often it is retried.
 */

import { BalsaError, type Failure, type SqlError } from "../../model/errors.ts";
import type { Consistency } from "../../model/statement.ts";
import type { WriteOptions } from "../../wire/generated/messages.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import type { ObservedCall } from "../diagnostics.ts";

/** The client, as its calls and connections need it. */
export interface CallOwner {
  /** It has its last response. */
  answered(call: Call): void;
  /** A node refused it. */
  refused(call: Call, failure: Failure, from: string): void;
  /** The connection ended without a response. `sent`: the node may have the request. */
  lost(call: Call, error: BalsaError, sent: "sent" | "unsent"): void;
  /** The caller gave up. */
  abandon(call: Call): void;
  /** The call's deadline was moved. */
  rescheduled(call: Call): void;
  /** The caller learns of the state at this log index; its session reads must not see an older one. */
  saw(index: number): void;
}

/** `more` answers follow, this was the `last`, or it is `enough` and the node is to send no more. */
export type Receipt = "more" | "last" | "enough";

export interface CallTerms {
  /** On the clock of `performance.now()`. */
  readonly now: number;
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
  readonly writeOptions?: WriteOptions | undefined;
  /** See `Carried`. */
  readonly clientAddress?: string | undefined;
  readonly observed?: ObservedCall | undefined;
  /** Estimated memory while it is pending. */
  readonly bytes: number;
}

/** The terms that a caller chooses. */
export type CallerTerms = Omit<CallTerms, "now" | "bytes">;

/** Time between the deadline of the node and that of the client, for the node's answer. */
export const ANSWER_MS_MAX = 100;

/** A request as a connection needs it. */
export interface Carried {
  /** Id of the request on its connection. */
  id: number;
  /** Null before it is sent, and when it has ended. */
  connection: Carrier | null;
  /** The node may have it. */
  isSent: boolean;
  /** HOST:PORT of the client for which a node sends it. */
  readonly clientAddress?: string | undefined;
  readonly owner: {
    answered(request: Carried): void;
    refused(request: Carried, failure: Failure, from: string): void;
    lost(request: Carried, error: BalsaError, sent: "sent" | "unsent"): void;
  };
  body(now: number): RequestBody;
  /** @throws BalsaError PROTOCOL if the response is of another kind or malformed. */
  receive(response: ResponseBody): Receipt;
}

/** The connection that carries a request. */
export interface Carrier {
  send(request: Carried): void;
  /** Requests more chunks of a read. */
  fetch(request: Carried, chunks: number): void;
  /** Drops a request, and cancels it at the node if it was sent. Returns whether it was. */
  drop(request: Carried): boolean;
}

export abstract class Call implements Carried {
  /** Most go to the leader, reads where their consistency allows; a `step` goes where its transaction is. */
  abstract readonly kind: "write" | "open-session" | "read" | "transaction" | "step";
  readonly owner: CallOwner;
  readonly startedAt: number;
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
  readonly writeOptions: WriteOptions | undefined;
  readonly clientAddress: string | undefined;
  readonly observed: ObservedCall | undefined;
  readonly bytes: number;
  deadline: number;

  /** Identifies it on its connection. */
  id = 0;
  connection: Carrier | null = null;
  /** The node may have it. */
  isSent = false;
  /** Its neighbours among the pending calls. */
  earlier: Call | null = null;
  later: Call | null = null;
  /** The router's epoch when it was sent. */
  epoch = 0;
  attempts = 0;
  settled = false;
  /** The outcome of an earlier attempt is unknown. */
  uncertain = false;
  /** Why the last attempt failed. */
  lastFailure: Failure | null = null;
  /** When it was first refused with NO_SPACE. */
  noSpaceAt: number | null = null;
  /** Nodes that answered that they cannot serve it. */
  avoided: Set<string> | null = null;

  constructor(owner: CallOwner, terms: CallTerms) {
    this.owner = owner;
    this.startedAt = terms.now;
    this.deadlineMs = terms.deadlineMs;
    this.deadline = terms.now + terms.deadlineMs;
    this.signal = terms.signal;
    this.writeOptions = terms.writeOptions;
    this.clientAddress = terms.clientAddress;
    this.observed = terms.observed;
    this.bytes = terms.bytes;
  }

  /** The request as it is sent now. */
  abstract body(now: number): RequestBody;

  /** Processes a response. @throws BalsaError PROTOCOL if it is of another kind or malformed */
  abstract receive(response: ResponseBody): Receipt;

  /** Ends it without an answer. */
  abstract fail(error: BalsaError | SqlError): void;

  /** The text of one of its statements, for an error. */
  sqlAt(_index: number): string | undefined {
    return undefined;
  }

  /** Consistency of a read; null for a write. */
  get readConsistency(): Consistency | null {
    return null;
  }

  /** Error message for a lost connection when it cannot be retried. */
  get interrupted(): string {
    return "the connection broke while rows were read";
  }

  /** Discards the responses of a lost attempt. False if some were delivered already. */
  restart(): boolean {
    return true;
  }

  /**
   * Timeout for the node: a little less than the remaining time, so that its response, which knows the outcome,
   * arrives before the deadline here.
   */
  timeoutMs(now: number): number {
    const left = Math.min(this.deadline - now, this.deadlineMs);
    return Math.max(1, Math.floor(left - Math.min(ANSWER_MS_MAX, left / 10)));
  }
}

export function unexpected(kind: string): BalsaError {
  return new BalsaError("PROTOCOL", `an answer of another kind: ${kind}`);
}
