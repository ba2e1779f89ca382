/**
 * A pending client request. A call defines what to send and how to interpret the responses, while
 * the client decides where to send it and how often to retry.
 */

import { BalsaError, type Failure, type SqlError } from "../../model/errors.ts";
import type { Consistency } from "../../model/statement.ts";
import type { WriteOptions } from "../../wire/generated/messages.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import type { ObservedCall } from "../tracking/diagnostics.ts";
import type { ProbeTicket } from "./confirmations.ts";
import type { LeaseWitness } from "./lease-witness.ts";

/** Estimated memory use of a request, excluding its payload. */
export const CALL_BYTES = 256;

/** The interface that calls and connections need from the client. */
export interface CallOwner {
  /** The call has received its last response. */
  answered(call: Call): void;
  /** A node rejected the call. */
  refused(call: Call, failure: Failure, from: string): void;
  /**
   * The connection closed without a response. If the call was `sent`, the node may have received
   * it.
   */
  lost(call: Call, error: BalsaError, sent: "sent" | "unsent"): void;
  /** The caller no longer needs the result. */
  abandon(call: Call): void;
  /** The call's deadline was moved. */
  rescheduled(call: Call): void;
  /** The caller has observed this log index, so its session reads must not return older data. */
  saw(index: number): void;
  /** The highest index that was passed to `saw`. */
  readonly seenIndex: number;
}

/**
 * Whether `more` responses follow, this was the `last` one, or the call has `enough` and the node
 * should stop sending.
 */
export type Receipt = "more" | "last" | "enough";

export interface CallTerms {
  /** The current value of `performance.now()`. */
  readonly now: number;
  readonly deadlineMs: number;
  readonly signal: AbortSignal | undefined;
  readonly writeOptions?: WriteOptions | undefined;
  /** See `Carried`. */
  readonly clientAddress?: string | undefined;
  readonly observed?: ObservedCall | undefined;
  /** Estimated memory use while the call is pending. */
  readonly bytes: number;
}

/** The call parameters that the caller chooses. */
export type CallerTerms = Omit<CallTerms, "now" | "bytes">;

/**
 * Maximum time by which the node's deadline precedes the client's, to leave time for the response.
 */
export const ANSWER_MS_MAX = 100;

/** A request as seen by a connection. */
export interface Carried {
  /** Id of the request on its connection. */
  id: number;
  /** Null before the request is sent and after it has finished. */
  connection: Carrier | null;
  /** Whether the node may have received the request. */
  isSent: boolean;
  /** When a transaction that writes was sent. It loses its work with the connection. */
  readonly heldSince?: number | undefined;
  /** HOST:PORT of the client on whose behalf a node sends the request. */
  readonly clientAddress?: string | undefined;
  /** What must be confirmed before a response to the current attempt is used. `body` sets it. */
  ticket?: ProbeTicket | null;
  /** When the attempt with that ticket was sent. */
  readonly sentAt?: number;
  readonly owner: {
    answered(request: Carried): void;
    refused(request: Carried, failure: Failure, from: string): void;
    lost(request: Carried, error: BalsaError, sent: "sent" | "unsent"): void;
  };
  body(now: number): RequestBody;
  /** @throws BalsaError PROTOCOL if the response is malformed or of the wrong kind */
  receive(response: ResponseBody): Receipt;
}

/** The connection that carries a request. */
export interface Carrier {
  /** Absent if the carrier's reads never use a lease. */
  readonly lease?: LeaseWitness | undefined;
  /** Absent if the carrier's reads are never confirmed by the client. See `ReadProber`. */
  readonly prober?: { isActive(now: number): boolean; ticket(): ProbeTicket | null } | undefined;
  send(request: Carried): void;
  /** Requests more chunks of a read. */
  fetch(request: Carried, chunks: number): void;
  /** Drops a request, cancelling it on the node if necessary. Returns whether it had been sent. */
  drop(request: Carried): boolean;
}

export abstract class Call implements Carried {
  /**
   * Determines the routing. Most calls go to the leader, reads go wherever their consistency
   * allows, and steps follow their transaction.
   */
  abstract readonly kind: "write" | "open-session" | "read" | "transaction" | "step";

  // The constructor assigns the fields, because V8 defines class fields very slowly once a process
  // has used more than four subclasses.
  declare readonly owner: CallOwner;
  /** When the call was issued, or when its wait for `after` ended. */
  declare startedAt: number;
  declare readonly deadlineMs: number;
  declare readonly signal: AbortSignal | undefined;
  declare readonly writeOptions: WriteOptions | undefined;
  declare readonly clientAddress: string | undefined;
  declare readonly observed: ObservedCall | undefined;
  declare readonly bytes: number;
  declare deadline: number;

  /** ID of the call on its connection. */
  declare id: number;
  declare connection: Carrier | null;
  /** Whether the node may have received the call. */
  declare isSent: boolean;
  /** Links in the list of pending calls. */
  declare earlier: Call | null;
  declare later: Call | null;
  /** The router's epoch at the time the call was sent. */
  declare epoch: number;
  declare attempts: number;
  declare settled: boolean;
  /** Whether the outcome of an earlier attempt is unknown. */
  declare uncertain: boolean;
  /** Why the last attempt failed. */
  declare lastFailure: Failure | null;
  /** When the call was first rejected with NO_SPACE. */
  declare noSpaceAt: number | null;
  /** Nodes that reported that they cannot serve the call. */
  declare avoided: Set<string> | null;
  /**
   * The cluster of the current attempt, against whose limits the call counts. See `currentLink`.
   */
  declare link: { readonly shard: string | null } | null;
  /** Whether the call stays on its link, even if its database moves. */
  declare isPinned: boolean;
  /**
   * Whether the call repeats a part of a lost transaction. The limits on pending requests do not
   * refuse such a call.
   */
  declare isReplay: boolean;
  /** Whether a read must be linearizable, regardless of the consistency that its caller chose. */
  declare needsLatest: boolean;
  /** A promise that must resolve before the call is sent, or null. */
  declare after: Promise<unknown> | null;
  /** Resolves the promise of `untilEnd`. */
  declare onEnd: (() => void) | null;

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
    this.id = 0;
    this.connection = null;
    this.isSent = false;
    this.earlier = null;
    this.later = null;
    this.epoch = 0;
    this.attempts = 0;
    this.settled = false;
    this.uncertain = false;
    this.lastFailure = null;
    this.noSpaceAt = null;
    this.avoided = null;
    this.link = null;
    this.isPinned = false;
    this.isReplay = false;
    this.needsLatest = false;
    this.after = null;
    this.onEnd = null;
  }

  /** Builds the request for the current attempt. */
  abstract body(now: number): RequestBody;

  /** Processes a response. @throws BalsaError PROTOCOL if it is malformed or of the wrong kind */
  abstract receive(response: ResponseBody): Receipt;

  /** Fails the call with an error. */
  abstract fail(error: BalsaError | SqlError): void;

  /** Returns the SQL of one of the call's statements, for an error message. */
  sqlAt(_index: number): string | undefined {
    return undefined;
  }

  /** Called when `after` has resolved. */
  resume(now: number): void {
    this.startedAt = now;
  }

  /** Resolves when later calls can no longer affect the result. It may be called only once. */
  untilEnd(): Promise<void> | null {
    return this.settled ? null : new Promise((resolve) => (this.onEnd = resolve));
  }

  /** The consistency of a read, or null for a write. */
  get readConsistency(): Consistency | null {
    return null;
  }

  /**
   * Whether the attempt goes to a shard, whose log indexes cannot be compared with those that the
   * client has seen.
   */
  private get isOnShard(): boolean {
    return typeof this.link?.shard === "string";
  }

  /** Returns the consistency that the current attempt needs in order to provide the chosen one. */
  consistencyFor(chosen: Consistency): Consistency {
    return this.needsLatest || (chosen === "session" && this.isOnShard) ? "linearizable" : chosen;
  }

  /** Reports the log index of a response. */
  protected saw(index: number): void {
    if (!this.isOnShard) this.owner.saw(index);
  }

  /** Error message for a lost connection when the call cannot be retried. */
  get interrupted(): string {
    return "the connection broke while rows were being read";
  }

  /**
   * Discards the responses of a lost attempt. Returns false if some have already been delivered.
   */
  restart(): boolean {
    return true;
  }

  /**
   * Returns the timeout for the node. It is slightly shorter than the remaining time, so that the
   * node's response, which includes the outcome, arrives before the client's deadline.
   */
  timeoutMs(now: number): number {
    const left = Math.min(this.deadline - now, this.deadlineMs);
    return Math.max(1, Math.floor(left - Math.min(ANSWER_MS_MAX, left / 10)));
  }
}

export function unexpected(kind: string): BalsaError {
  return new BalsaError("PROTOCOL", `unexpected kind of response: ${kind}`);
}
