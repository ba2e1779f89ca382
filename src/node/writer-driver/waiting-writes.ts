/** Queue of requests that wait for the writer. Settings, which include users, go before all other requests. */

import { type Failure, failure } from "../../model/errors.ts";
import { CancellableQueue, type Deque } from "../../std/deque.ts";
import type { WriteRequest } from "./write-request.ts";

/** Most requests in the writer process: enough to keep its pipe full. */
const EXECUTING_MAX = 256;
const GAVE_UP = failure("CANCELLED", "the caller gave up before the request was executed");

export class WaitingWrites extends CancellableQueue<WriteRequest> {
  constructor() {
    super(({ stage }) => stage !== "waiting");
  }

  override push(request: WriteRequest): void {
    if (request.isSetting) super.unshift([...this.#takeSettings(), request]);
    else super.push(request);
  }

  override unshift(requests: readonly WriteRequest[]): void {
    const settings = requests.filter(({ isSetting }) => isSetting);
    const others = requests.filter(({ isSetting }) => !isSetting);
    super.unshift([...settings, ...this.#takeSettings(), ...others]);
  }

  /** Returns a request that the writer has not executed to its place: after those that came back before it. */
  putBack(request: WriteRequest): void {
    if (request.stage === "answered") return;
    request.stage = "waiting";
    const before = this.#takeSettings();
    while ((this.first()?.id ?? request.id) < request.id) before.push(this.shift() as WriteRequest);
    super.unshift([...before, request]);
  }

  #takeSettings(): WriteRequest[] {
    const settings: WriteRequest[] = [];
    while (this.first()?.isSetting) settings.push(this.shift() as WriteRequest);
    return settings;
  }

  /** Whether the writer can take another request. One that was in a writer when it ended runs alone. */
  mayFollow(executing: Deque<WriteRequest>): boolean {
    const head = executing.first();
    if (head === undefined) return true;
    const isSuspect = head.deaths > 0 || (this.first()?.deaths ?? 0) > 0;
    return !isSuspect && executing.length < EXECUTING_MAX;
  }

  withdraw(request: WriteRequest, why = GAVE_UP): void {
    request.fail(why);
    this.cancelled();
  }

  /** Fails requests whose deadline has passed. */
  expire(nowMs: number, explain: () => Failure): void {
    const late = this.filter((request) => request.deadlineAtMs > nowMs);
    if (late.length === 0) return;
    const why = explain();
    for (const request of late) request.fail(why);
  }
}
