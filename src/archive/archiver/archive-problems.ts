/** The problems that an archiver reports to operators. */

import { type Problem, problem } from "../../model/problems.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { ForkMark } from "../archive.ts";
import type { Situation } from "./situation.ts";

export interface ArchiverFacts {
  readonly node: NodeId;
  readonly situation: Situation;
  /** Error messages of the last round and the last base copy, or null after a success. */
  readonly failure: string | null;
  readonly copyFailure: string | null;
  readonly lagMs: number;
  readonly intervalMs: number;
  readonly forks: readonly ForkMark[];
  /** Age of the newest base copy, and how long its replacement has been due. */
  readonly copyAgeMs: number;
  readonly copyDueMs: number;
}

const HOUR_MS = 3_600_000;
/** ARCHIVE_BEHIND is reported once the lag exceeds the upload interval by this much. */
const BEHIND_MS = 300_000;
const COPY_AGE_MS_MAX = 48 * HOUR_MS;

const FORK_FIX =
  "stop the cloned cluster; then remove the fork markers, or run balsa recover if the archive holds the clone's writes";

export function foreignHistoryText(index: LogIndex): string {
  return (
    `the archive's history differs from this cluster's from entry ${index} or later: a copy of a data directory was ` +
    "started with the same archive. This node has stopped archiving. If this cluster is the right one, stop its nodes, " +
    "run balsa recover on one of them, and add the others again; the cluster then starts a new archive"
  );
}

/** Describes a fork to the cluster whose history the archive still matches. */
export function forkMarkerText(forks: readonly ForkMark[]): string {
  const marks = forks.map(({ address }) => address).join(", ");
  return (
    "a second cluster with this cluster's id has used the archive, so a restore refuses the latest writes. Stop the " +
    `cloned cluster; if this cluster is the original, then remove ${marks}`
  );
}

export function archiveProblems(facts: ArchiverFacts): Problem[] {
  const { node, situation, failure, copyFailure, lagMs, copyAgeMs } = facts;
  const found: Problem[] = [];
  if (failure !== null) {
    const message = `node ${node} cannot archive: ${failure}`;
    found.push(problem("ARCHIVE_FAILING", message, "make the archive writable for this node"));
  }
  if (copyFailure !== null) {
    const fix =
      "free space on the node or in the archive; replace the node if its database is damaged";
    found.push(problem("ARCHIVE_COPY_FAILING", `on node ${node}, ${copyFailure}`, fix));
  } else if (copyAgeMs >= COPY_AGE_MS_MAX && facts.copyDueMs >= HOUR_MS) {
    const hours = Math.floor(copyAgeMs / HOUR_MS);
    const message = `node ${node} found no base copy in the archive from the last ${hours} hours`;
    found.push(problem("ARCHIVE_COPY_FAILING", message, "check the followers' logs"));
  }
  if (situation.kind === "needsCopy" && situation.loss !== null) {
    const message = `node ${node} found that the latest writes cannot be restored: ${situation.loss}`;
    const fix =
      "wait for the new base copy, and stop whatever is deleting objects from the archive";
    found.push(problem("ARCHIVE_GAP", message, fix));
  }
  if (situation.kind === "forked") {
    found.push(
      problem(
        "ARCHIVE_FORKED",
        `on node ${node}, ${foreignHistoryText(situation.index)}`,
        FORK_FIX,
      ),
    );
  } else if (facts.forks.length > 0) {
    found.push(
      problem("ARCHIVE_FORKED", `on node ${node}, ${forkMarkerText(facts.forks)}`, FORK_FIX),
    );
  }
  if (lagMs >= facts.intervalMs + BEHIND_MS) {
    const message = `a write on node ${node} has been waiting for the archive for ${Math.round(lagMs / 1_000)} s`;
    const fix =
      "fix any other archive problems; if there are none, the store is hanging or too slow";
    found.push(problem("ARCHIVE_BEHIND", message, fix));
  }
  return found;
}
