/** Determines, after each read of the archive, whether a node can append to it. */

import type { LocalStatus } from "../../ports/node-service.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { MissingEntries } from "../base-copy.ts";
import type { ArchiveView, ReadResult } from "./archive-view.ts";

/** The state of a node's log relative to the archive, as of the last read. Times are monotonic. */
export type Situation =
  | { readonly kind: "unread" }
  /** The node can append to the archive, or has nothing to add. */
  | { readonly kind: "continuing" }
  /** The archive has no complete copy, or the node's log begins after the end of the archive. */
  | {
      readonly kind: "needsCopy";
      /** The entries that a new copy must declare as missing. */
      readonly missing: MissingEntries;
      /** Describes the loss. Null if the archive is new or another node may still fill the gap. */
      readonly loss: string | null;
      /** When another node last uploaded an object, or when this state began. */
      readonly sinceMs: number;
      /** How long to wait for other nodes to fill the gap. */
      readonly waitMs: number;
    }
  /**
   * The node is the leader, but the archive has later entries. The node may have been deposed
   * without knowing it yet.
   */
  | { readonly kind: "ahead"; readonly sinceMs: number }
  /**
   * The archive holds a different history from about `index` onward, so the node uploads nothing.
   */
  | { readonly kind: "forked"; readonly index: LogIndex };

export interface Observation {
  readonly view: ArchiveView;
  readonly found: ReadResult;
  /**
   * Must be captured after the read; otherwise, the archive could appear to be ahead of the node.
   */
  readonly status: LocalStatus;
  /** The first entry in the node's log. */
  readonly firstIndex: LogIndex;
  /** Whether the node has seen a base copy in this archive before. */
  readonly wasArchived: boolean;
  readonly nowMs: number;
}

/**
 * If a leader's log is missing archived entries for this long, its history has diverged; it has not
 * merely been deposed.
 */
const AHEAD_MS_MAX = 30_000;
/**
 * Entries that this node does not have are considered lost if no other node uploads anything for
 * this long.
 */
const GAP_MS = 120_000;

export function nextSituation(before: Situation, observation: Observation): Situation {
  const { view, found, status, firstIndex, wasArchived, nowMs } = observation;
  const sinceMs = before.kind === "needsCopy" && found === "same" ? before.sinceMs : nowMs;
  if (view.copies.base === null) {
    const loss = wasArchived ? "the archive has lost all its base copies" : null;
    const missing = { first: 1, reason: "the archive begins with this copy" };
    return { kind: "needsCopy", missing, loss, sinceMs, waitMs: 0 };
  }
  const { end, gaps } = view.coverage;
  const isConfirmed = view.agreed >= end;
  const isAlone = status.members.every(({ id, role }) => id === status.id || role === "learner");
  const isAhead = status.role === "leader" && status.lastIndex < view.last;
  if (before.kind === "forked" && (found === "differs" || isAhead || !isConfirmed)) return before;
  const aheadSinceMs = before.kind === "ahead" ? before.sinceMs : nowMs;
  if (found === "differs" || (isAhead && (isAlone || nowMs - aheadSinceMs >= AHEAD_MS_MAX))) {
    return { kind: "forked", index: view.agreed + 1 };
  }
  if (isAhead) return { kind: "ahead", sinceMs: aheadSinceMs };
  const canContinue = isConfirmed && firstIndex <= end + 1;
  if (canContinue || status.appliedIndex <= end) return { kind: "continuing" };
  const isLost = gaps.length > 0;
  const reason = isLost
    ? "log objects disappeared from the archive, and no node still had their entries"
    : "no node still had these entries when the archive became writable again";
  // After a fork, a node that cannot compare its log with the archive may belong to the wrong
  // cluster.
  const isSuspect = !isConfirmed && view.copies.forks.length > 0;
  const waitMs = isSuspect ? Number.POSITIVE_INFINITY : isLost || isAlone ? 0 : GAP_MS;
  const loss =
    nowMs - sinceMs >= waitMs ? `the archive lacks the log from entry ${end + 1} on` : null;
  return { kind: "needsCopy", missing: { first: end + 1, reason }, loss, sinceMs, waitMs };
}

/** Returns the fork message for the cluster whose history no longer matches the archive. */
export function foreignHistoryText(index: LogIndex): string {
  return (
    `the archive's history differs from this cluster's from entry ${index} or later: a copy of a data directory was ` +
    "started with the same archive. This node has stopped archiving. If this is the cluster you want to keep, stop its nodes, " +
    "run balsa recover on one of them, and add the others again; the cluster then starts a new archive"
  );
}
