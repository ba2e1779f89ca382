/** A time limit for waiting on a node, which starts again whenever the node makes progress. */

import { performance } from "../../std/timers.ts";
import type { ClusterStatus, NodeStatus } from "./status.ts";

export class ProgressDeadline {
  readonly #limitMs: number;
  #renewedAtMs = performance.now();
  #position = 0;

  constructor(limitMs: number) {
    this.#limitMs = limitMs;
  }

  renew(): void {
    this.#renewedAtMs = performance.now();
  }

  /**
   * Records what a poll has found. A copy counts for as long as a node reports it, because the node
   * itself abandons a copy that stalls.
   *
   * @param position a number that changes with the progress, such as a log index
   * @param copying the node's `copying` status
   */
  observe(position: number, copying?: string): void {
    if (position !== this.#position || copying !== undefined) this.renew();
    this.#position = position;
  }

  get hasPassed(): boolean {
    return performance.now() - this.#renewedAtMs >= this.#limitMs;
  }
}

/** Returns the status of one node, or null if it has not responded. */
export function statusOfNode({ nodes }: ClusterStatus, id: number): NodeStatus | null {
  return nodes.find(({ status }) => status?.id === id)?.status ?? null;
}
