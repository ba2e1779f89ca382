/** Decides how long a move keeps copying before it pauses writes. */

import type { ExportFacts } from "../../client/admin/database-export.ts";
import { performance } from "../../std/timers.ts";

/** Writes are paused once a round of changes has taken less than this. */
const SHORT_ROUND_MS = 500;
const ROUNDS_MAX = 12;
/** A node that has lost its copy sends the whole file again. */
const WHOLE_FILES_MAX = 3;

/** Copies the file, and then its changes in rounds, until these are short or no longer shrink. */
export async function copyAhead(
  copy: () => Promise<Pick<ExportFacts, "changedBytes">>,
): Promise<void> {
  let wholeFiles = 0;
  let previousMs = Number.POSITIVE_INFINITY;
  for (let round = 0; round < ROUNDS_MAX; round += 1) {
    const startMs = performance.now();
    const isWhole = (await copy()).changedBytes === undefined;
    const tookMs = performance.now() - startMs;
    if (isWhole && ++wholeFiles === WHOLE_FILES_MAX) return;
    if (!isWhole && (tookMs < SHORT_ROUND_MS || tookMs > previousMs)) return;
    previousMs = isWhole ? Number.POSITIVE_INFINITY : tookMs;
  }
}
