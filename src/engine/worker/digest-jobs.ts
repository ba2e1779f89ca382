/**
 * The jobs with which a file worker reads one round of a content check. digest-client.ts sends
 * them.
 */

import { getPriority, setPriority } from "node:os";
import type { Extension } from "../../model/extension.ts";
import type { DatabaseContent } from "../../ports/snapshot.ts";
import { invariant } from "../../std/invariant.ts";
import type { RoundFile, RoundProgress } from "../shared/content/round-file.ts";
import { ContentSnapshot } from "./content-snapshot.ts";

/** The interval between progress reports, and between checks of the waiting databases' WALs. */
const PROGRESS_MS = 100;
/** The process reads at low priority, so that it takes no CPU time from the node and its writer. */
const NICE = 10;

let snapshot: ContentSnapshot | undefined;
let reportedMs = Number.NEGATIVE_INFINITY;

/** Does the slow part of the work before writes are paused. @param path the path of main.db */
export function prepareRound(
  { path, from }: { readonly path: string; readonly from: number },
  extensions: readonly Extension[],
): void {
  snapshot = new ContentSnapshot(path, extensions, from);
}

export function openRound(_: null) {
  invariant(snapshot !== undefined, "the round has been prepared");
  const at = snapshot.open();
  return { at, files: snapshot.files, next: snapshot.next, total: snapshot.total };
}

export function digestFile(
  file: RoundFile,
  _extensions: readonly Extension[],
  report: (progress: RoundProgress) => void,
): DatabaseContent {
  const round = snapshot;
  invariant(round !== undefined, "the round has been opened");
  if (getPriority() < NICE) setPriority(NICE);
  return round.read(file, (table, rows) => {
    if (performance.now() - reportedMs < PROGRESS_MS) return;
    reportedMs = performance.now();
    round.postponeBusy(file.id);
    report({ table, rows, next: round.next });
  });
}
