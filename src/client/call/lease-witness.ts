/**
 * The client's part of the leader's lease. The leader's clock stops if its VM is frozen, so the
 * client also measures the lease, with its own clock (docs/decisions/reads.md#leases).
 */

import { getEnvironmentData, setEnvironmentData } from "node:worker_threads";
import { LEASE_MS } from "../../model/read-lease.ts";

/** The number of nodes in this process. New threads inherit it, unlike a module's variables. */
const NODES = "balsa.nodes";

/**
 * Keeps the clients of this thread, and of the threads that it starts, from using leases, because
 * they share a node's clock. Returns a function that ends this.
 */
export function noteNodeInProcess(): () => void {
  setEnvironmentData(NODES, nodesInProcess() + 1);
  return () => setEnvironmentData(NODES, nodesInProcess() - 1);
}

function nodesInProcess(): number {
  return Number(getEnvironmentData(NODES) ?? 0);
}

/** The lease that one connection's node has granted. */
export class LeaseWitness {
  #id: number | undefined = undefined;
  #untilMs = Number.NEGATIVE_INFINITY;

  /**
   * Records the lease in a response. It counts from when the read was sent, because the round can
   * have happened at any time since then.
   */
  granted(id: number, sentAtMs: number): void {
    if (sentAtMs + LEASE_MS <= this.#untilMs || nodesInProcess() > 0) return;
    this.#id = id;
    this.#untilMs = sentAtMs + LEASE_MS;
  }

  /** Returns the lease that a read may ask for if it is sent now. */
  idAt(nowMs: number): number | undefined {
    return nowMs < this.#untilMs ? this.#id : undefined;
  }
}
