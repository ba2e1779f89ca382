/** The problems that an archiver reports to operators. */

import { type Problem, problem } from "../../model/problems.ts";
import type { ForkMark } from "../archive.ts";
import type { ArchiveWriter } from "./archive-writer.ts";
import type { ArchiverParts } from "./archiver-parts.ts";
import { foreignHistoryText } from "./situation.ts";

const HOUR_MS = 3_600_000;
/** ARCHIVE_BEHIND is reported once the lag exceeds the upload interval by this much. */
const BEHIND_MS = 300_000;
/** Until then, a wait for the first base copy is expected. */
const FIRST_COPY_MS_MAX = 6 * HOUR_MS;
const COPY_AGE_MS_MAX = 48 * HOUR_MS;

const FORK_FIX =
  "stop the cloned cluster; then remove the fork markers, or run balsa recover if the archive holds the clone's writes";

/** Returns the fork message for the cluster whose history still matches the archive. */
export function forkMarkerText(forks: readonly ForkMark[]): string {
  const marks = forks.map(({ address }) => address).join(", ");
  return (
    "a second cluster with this cluster's id has used the archive, so restoring the latest writes is blocked. Stop the " +
    `cloned cluster; if this cluster is the original, then remove ${marks}`
  );
}

/**
 * Returns the archiver's current problems. `failure` is the error of the last round, if it failed.
 */
export function archiveProblems(
  { environment, intervalMs, status }: ArchiverParts,
  { monitor: { situation, view, age }, bases, copyDueSinceMs, retentionFailure }: ArchiveWriter,
  failure: { readonly message: string; readonly isKey: boolean } | null,
): Problem[] {
  const { base, forks } = view.copies;
  const node = status().id;
  const nowMs = environment.monotonicMs();
  const lagMs = age.ageMs(nowMs);
  const copyAgeMs = base === null ? 0 : environment.wallMs() - base.madeAtMs;
  const found: Problem[] = [];
  if (failure !== null) {
    const message = `node ${node} cannot archive: ${failure.message}`;
    const fix = failure.isKey
      ? "correct this node's --archive-key or its file, and restart the node"
      : "make the archive writable for this node";
    found.push(problem("ARCHIVE_FAILING", message, fix));
  }
  if (bases.failure !== null) {
    const fix = "free space on the node or in the archive, or repair the database if it is damaged";
    found.push(problem("ARCHIVE_COPY_FAILING", `on node ${node}, ${bases.failure.message}`, fix));
  } else if (copyAgeMs >= COPY_AGE_MS_MAX && nowMs - (copyDueSinceMs ?? nowMs) >= HOUR_MS) {
    const hours = Math.floor(copyAgeMs / HOUR_MS);
    const message = `node ${node} found no base copy in the archive from the last ${hours} hours`;
    found.push(problem("ARCHIVE_COPY_FAILING", message, "check the followers' logs"));
  }
  // The node that has made a later copy reports its own attempt.
  if (retentionFailure !== null && retentionFailure.index === base?.index) {
    const message = `node ${node} cannot remove expired objects from the archive: ${retentionFailure.message}`;
    const fix = "remove the cause; the next base copy is followed by another attempt";
    found.push(problem("ARCHIVE_RETENTION_FAILING", message, fix));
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
  } else if (forks.length > 0) {
    found.push(problem("ARCHIVE_FORKED", `on node ${node}, ${forkMarkerText(forks)}`, FORK_FIX));
  }
  if (lagMs >= intervalMs + BEHIND_MS) {
    const message = `a write on node ${node} has been waiting to be archived for ${Math.round(lagMs / 1_000)} s`;
    const fix =
      situation.kind === "needsCopy"
        ? "wait for the base copy, which takes minutes for each GB; balsa status shows its progress"
        : "fix any other archive problems; if there are none, the store is hanging or too slow";
    const isNew = base === null && situation.kind === "needsCopy" && situation.loss === null;
    const code = isNew && lagMs < FIRST_COPY_MS_MAX ? "ARCHIVE_STARTING" : "ARCHIVE_BEHIND";
    found.push(problem(code, message, fix));
  }
  return found;
}
