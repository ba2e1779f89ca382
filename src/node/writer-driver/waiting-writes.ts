/** The queue of requests that are waiting for the writer. Changes to settings and users take priority. */

import { type Failure, failure } from "../../model/errors.ts";
import { CancellableQueue, type Deque } from "../../std/deque.ts";
import { isSameSession, type WriteRequest } from "./write-request.ts";

/** Maximum requests in flight to the writer process. This is enough to keep its pipe full. */
const EXECUTING_MAX = 256;
const CANCELLED = failure("CANCELLED", "the caller cancelled the request before it was executed");

export class WaitingWrites extends CancellableQueue<WriteRequest> {
  constructor() {
    super(({ stage }) => stage !== "waiting");
  }

  override push(request: WriteRequest): void {
    if (request.isSetting) super.unshift([...this.#shiftSettings(), request]);
    else if (request.isReplay) this.#pushReplay(request);
    else super.push(request);
  }

  /** Moves the session's later writes behind its replay, because they could change the results that the client has seen. */
  #pushReplay(replay: WriteRequest): void {
    const isLater = ({ call }: WriteRequest) =>
      isSameSession(call, replay.call) && call.sequence > replay.call.sequence;
    for (const request of [replay, ...this.filter((each) => !isLater(each))]) super.push(request);
  }

  override unshift(requests: readonly WriteRequest[]): void {
    const settings = requests.filter(({ isSetting }) => isSetting);
    const others = requests.filter(({ isSetting }) => !isSetting);
    super.unshift([...settings, ...this.#shiftSettings(), ...others]);
  }

  /** Requeues a request that the writer did not execute, preserving the order of arrival. */
  putBack(request: WriteRequest): void {
    if (request.stage === "answered") return;
    request.stage = "waiting";
    const before = this.#shiftSettings();
    while ((this.first()?.id ?? request.id) < request.id) before.push(this.shift() as WriteRequest);
    super.unshift([...before, request]);
  }

  #shiftSettings(): WriteRequest[] {
    const settings: WriteRequest[] = [];
    while (this.first()?.isSetting) settings.push(this.shift() as WriteRequest);
    return settings;
  }

  /** Whether the writer can accept another request. A request that is suspected of crashing the writer runs alone. */
  canSendNext(executing: Deque<WriteRequest>): boolean {
    const head = executing.first();
    if (head === undefined) return true;
    const isSuspect = head.crashes > 0 || (this.first()?.crashes ?? 0) > 0;
    return !isSuspect && executing.length < EXECUTING_MAX;
  }

  withdraw(request: WriteRequest, error = CANCELLED): void {
    request.fail(error);
    this.cancelled();
  }

  /** Fails requests whose deadline has passed. */
  expire(nowMs: number, explain: () => Failure): void {
    const expired = this.filter((request) => request.deadlineAtMs > nowMs);
    if (expired.length === 0) return;
    const error = explain();
    for (const request of expired) request.fail(error);
  }
}
