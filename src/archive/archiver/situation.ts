/** Derives from a read of the archive whether a node can continue it. */

import type { LocalStatus } from "../../ports/node-service.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { MissingEntries } from "../base-copy.ts";
import type { ArchiveView, ReadResult } from "./archive-view.ts";

/** How a node's log relates to the archive, as of the last read. Times are monotonic. */
export type Situation =
  | { readonly kind: "unread" }
  /** The node's log can continue the archive, or has nothing to add. */
  | { readonly kind: "continuing" }
  /** The archive has no complete copy, or the node's log begins after its end. */
  | {
      readonly kind: "needsCopy";
      /** What a new copy declares. */
      readonly missing: MissingEntries;
      /** What is lost; empty: the archive is new, or another node may still continue it. */
      readonly loss: string | null;
      /** Since then no other node has added anything. */
      readonly sinceMs: number;
      /** The time that other nodes have to continue the log. */
      readonly waitMs: number;
    }
  /** The node leads, but the archive has later entries. A leader that was replaced may not know it yet. */
  | { readonly kind: "ahead"; readonly sinceMs: number }
  /** The archive has another history from about `index` on, so the node adds nothing. */
  | { readonly kind: "forked"; readonly index: LogIndex };

export interface Observation {
  readonly view: ArchiveView;
  readonly found: ReadResult;
  /** Newer than the read, or the archive could seem to be ahead of the node. */
  readonly status: LocalStatus;
  /** The first entry in the node's log. */
  readonly firstIndex: LogIndex;
  /** The node has seen a copy in this archive before. */
  readonly wasArchived: boolean;
  readonly nowMs: number;
}

/** A leader whose log lacks archived entries for this time has not merely been replaced: it has another history. */
const AHEAD_MS_MAX = 30_000;
/** Entries are missing on this node, and no other node has continued for this time: they are given up. */
const GAP_MS = 120_000;

export function nextSituation(before: Situation, observation: Observation): Situation {
  const { view, found, status, firstIndex, wasArchived, nowMs } = observation;
  const sinceMs = before.kind === "needsCopy" && found === "same" ? before.sinceMs : nowMs;
  if (view.copies.base === null) {
    const loss = wasArchived ? "the archive has lost its copies of the database" : null;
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
    : "no node still had them when the archive could be written again";
  // After a fork, a node that cannot compare its log may be of the wrong cluster.
  const isSuspect = !isConfirmed && view.copies.forks.length > 0;
  const waitMs = isSuspect ? Number.POSITIVE_INFINITY : isLost || isAlone ? 0 : GAP_MS;
  const loss =
    nowMs - sinceMs >= waitMs ? `the archive lacks the log from entry ${end + 1} on` : null;
  return { kind: "needsCopy", missing: { first: end + 1, reason }, loss, sinceMs, waitMs };
}
