/**
 * The queue of one database's requests that are waiting for the writer. Administrative requests
 * take priority.
 */

import { type Failure, failure } from "../../model/errors.ts";
import { CancellableQueue } from "../../std/deque.ts";
import type { WriteRequest } from "./write-request.ts";

export const CANCELLED = failure(
  "CANCELLED",
  "the caller cancelled the request before it was executed",
);

export class WaitingWrites extends CancellableQueue<WriteRequest> {
  constructor() {
    super(({ stage }) => stage !== "waiting");
  }

  override push(request: WriteRequest): void {
    if (request.isUrgent) super.unshift([...this.#shiftUrgent(), request]);
    else super.push(request);
  }

  /** Requeues a request that the writer did not execute, at its earlier position. */
  putBack(request: WriteRequest): void {
    const precedes = ({ isUrgent, turn }: WriteRequest) =>
      isUrgent === request.isUrgent ? turn < request.turn : isUrgent;
    const before: WriteRequest[] = [];
    while (precedes(this.first() ?? request)) before.push(this.shift() as WriteRequest);
    super.unshift([...before, request]);
  }

  #shiftUrgent(): WriteRequest[] {
    const urgent: WriteRequest[] = [];
    while (this.first()?.isUrgent) urgent.push(this.shift() as WriteRequest);
    return urgent;
  }

  withdraw(request: WriteRequest, error = CANCELLED): void {
    request.fail(error);
    this.cancelled();
  }

  /** Fails requests whose deadline has passed. */
  expire(nowMs: number, explain: (request: WriteRequest) => Failure): void {
    if (this.length === 0) return;
    const expired = this.removeWhere((request) => request.deadlineAtMs <= nowMs);
    if (expired[0] === undefined) return;
    const error = explain(expired[0]);
    for (const request of expired) request.fail(error);
  }
}
