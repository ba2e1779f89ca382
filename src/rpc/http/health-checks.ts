/**
 * Health checks for load balancers, Kubernetes and deploy scripts. They require no credentials, so
 * they reveal only the state of each check.
 */

import type { ProblemCode } from "../../model/problems.ts";
import type { LocalStatus, NodeService } from "../../ports/node-service.ts";
import { currentIndex } from "../admin/export-stream.ts";

export interface HealthCheck {
  readonly name: string;
  /** The reason why the check failed, or null if it passed. */
  readonly problem: string | null;
}

/** Timeout for the read that checks whether there is a leader. */
const READ_MS = 2_000;
/** The roles that a node can have while it is not part of a running cluster. */
const OUTSIDE: readonly LocalStatus["role"][] = ["blank", "forming", "halted"];
const PREVENTS_READS: readonly string[] = [
  "NOT_SERVING",
  "CERTIFICATE_INVALID",
] satisfies ProblemCode[];

/**
 * Whether this node can serve at least stale reads, which is still possible with a full disk or an
 * outdated backup.
 */
export function isServing(node: Pick<NodeService, "status" | "problems">): boolean {
  if (OUTSIDE.includes(node.status().role)) return false;
  return !node.problems().some(({ code }) => PREVENTS_READS.includes(code));
}

export class HealthChecks {
  readonly #node: Pick<NodeService, "status" | "problems" | "query">;
  readonly #unsubscribe: () => void;
  #hasCaughtUp = false;
  /** The read in progress, whose result is shared by all concurrent checks. */
  #read: Promise<HealthCheck> | null = null;

  constructor(node: Pick<NodeService, "status" | "problems" | "query" | "watch">) {
    this.#node = node;
    this.#unsubscribe = node.watch((status) => this.#observe(status));
  }

  close(): void {
    this.#unsubscribe();
  }

  /**
   * Fails only if the node has halted and a restart could help, which is not the case while its
   * directory is missing.
   */
  live(): HealthCheck[] {
    const needsOperator = () =>
      this.#node.problems().some(({ code }) => code === "DIRECTORY_MISSING");
    const isHalted = this.#node.status().role === "halted" && !needsOperator();
    return [check("process", isHalted ? "this node has halted; see its log" : null)];
  }

  /**
   * Checks whether clients should use this node. A leader is not required, because the node can
   * serve stale reads without a majority. The node also need not be fully up to date, since under
   * load it rarely is.
   */
  ready(): HealthCheck[] {
    this.#observe(this.#node.status());
    return [
      check(
        "serving",
        isServing(this.#node) ? null : "this node is not serving requests; see balsa status",
      ),
      check("caught_up", this.#hasCaughtUp ? null : "this node has not caught up since it started"),
    ];
  }

  /**
   * Checks that a linearizable read succeeds, which proves that the cluster has a leader and a
   * majority.
   */
  leader(): Promise<HealthCheck> {
    this.#read ??= currentIndex(this.#node, READ_MS)
      .then(() => check("leader", null))
      .catch(({ code }) => check("leader", `a linearizable read failed: ${code}`))
      .finally(() => {
        this.#read = null;
      });
    return this.#read;
  }

  /**
   * Remembers that the node has caught up, because the lag is briefly unknown after the node steps
   * down as leader.
   */
  #observe({ lagMs }: LocalStatus): void {
    if (lagMs >= 0) this.#hasCaughtUp = true;
  }
}

function check(name: string, problem: string | null): HealthCheck {
  return { name, problem };
}
