/**
 * Health checks of a node, for load balancers, Kubernetes and deploy scripts.
 * They reveal no more than each state, because they need no credentials.
 */

import type { ProblemCode } from "../../model/problems.ts";
import type { LocalStatus, NodeService } from "../../ports/node-service.ts";
import { currentIndex } from "../admin/export-stream.ts";

export interface HealthCheck {
  readonly name: string;
  /** Why it failed; null if it passed. */
  readonly problem: string | null;
}

/** Deadline of the read that looks for a leader. */
const READ_MS = 2_000;
/** Roles of a node that belongs to no running cluster. */
const OUTSIDE: readonly LocalStatus["role"][] = ["blank", "forming", "halted"];
const PREVENTS_READS: readonly string[] = [
  "NOT_SERVING",
  "CERTIFICATE_INVALID",
] satisfies ProblemCode[];

/** Whether this node can serve at least stale reads. A full disk or an old backup does not prevent that. */
export function isServing(node: Pick<NodeService, "status" | "problems">): boolean {
  if (OUTSIDE.includes(node.status().role)) return false;
  return !node.problems().some(({ code }) => PREVENTS_READS.includes(code));
}

export class HealthChecks {
  readonly #node: Pick<NodeService, "status" | "problems" | "query">;
  readonly #unsubscribe: () => void;
  #hasCaughtUp = false;
  /** The read that runs now. Its result answers all who ask meanwhile. */
  #read: Promise<HealthCheck> | null = null;

  constructor(node: Pick<NodeService, "status" | "problems" | "query" | "watch">) {
    this.#node = node;
    this.#unsubscribe = node.watch((status) => this.#observe(status));
  }

  close(): void {
    this.#unsubscribe();
  }

  /** Fails only for a node that has halted, unless its directory must be brought back first. */
  live(): HealthCheck[] {
    const needsOperator = () =>
      this.#node.problems().some(({ code }) => code === "DIRECTORY_MISSING");
    const isHalted = this.#node.status().role === "halted" && !needsOperator();
    return [check("process", isHalted ? "this node has halted; see its log" : null)];
  }

  /**
   * Whether clients should use this node. It needs no leader: without a majority the node still serves stale reads.
   * Nor must the node be up to date now: under load it never quite is.
   */
  ready(): HealthCheck[] {
    this.#observe(this.#node.status());
    return [
      check("serving", isServing(this.#node) ? null : "this node does not serve; see balsa status"),
      check("caught_up", this.#hasCaughtUp ? null : "not yet since the start of this node"),
    ];
  }

  /** Whether a linearizable read succeeds, so that the cluster has a leader and a majority. */
  leader(): Promise<HealthCheck> {
    this.#read ??= currentIndex(this.#node, READ_MS)
      .then(() => check("leader", null))
      .catch(({ code }) => check("leader", `a linearizable read failed: ${code}`))
      .finally(() => {
        this.#read = null;
      });
    return this.#read;
  }

  /** The lag alone is not enough: it is unknown for a moment after this node has led. */
  #observe({ lagMs }: LocalStatus): void {
    if (lagMs >= 0) this.#hasCaughtUp = true;
  }
}

function check(name: string, problem: string | null): HealthCheck {
  return { name, problem };
}
