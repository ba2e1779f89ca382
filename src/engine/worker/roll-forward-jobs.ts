/** The jobs with which a file worker applies the log. roll-forward-client.ts sends them. */

import type { KnownExtension } from "../../model/extension.ts";
import type { Quarantine, QuarantineRequest } from "../../model/quarantine.ts";
import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId } from "../../raft/entry.ts";
import type { AbsentRows } from "../shared/history/absent-rows.ts";
import type { ColumnId, Layout } from "../shared/history/lineage.ts";
import {
  type TrackedState,
  type TrackedTable,
  WriteTracker,
} from "../shared/history/write-tracker.ts";
import { EngineFault } from "../shared/sqlite/engine-fault.ts";
import { RollForward } from "./roll-forward.ts";

export interface RollForwardBatch {
  /** The path of main.db. The files stay open until `endRollForward`. */
  readonly path: string;
  readonly entries: readonly Entry[];
  /** The `at` of the last outcome. */
  readonly after: EntryId;
  /** The ids of further databases whose entries are left out. */
  readonly skipped: readonly number[];
  /** The databases to quarantine first, or as soon as an entry creates them. */
  readonly failed: readonly QuarantineRequest[];
  /** A verdict on a quarantined database that follows the last entry. */
  readonly verdict?: { readonly id: number; readonly verdict: Verdict } | undefined;
}

export type RollForwardOutcome =
  | {
      readonly kind: "applied";
      readonly at: EntryId;
      readonly mismatch: DigestMismatch | null;
      readonly quarantined: readonly Quarantine[];
    }
  /** The roll-forward has ended, and its files are as a crash would leave them. */
  | { readonly kind: "outOfMemory" }
  | { readonly kind: "fault"; readonly message: string };

const rollForwards = new Map<string, RollForward>();

export function rollForward(
  { path, entries, after, skipped, failed, verdict }: RollForwardBatch,
  extensions: readonly KnownExtension[],
): RollForwardOutcome {
  try {
    const run = rollForwards.get(path) ?? new RollForward(path, extensions);
    rollForwards.set(path, run);
    run.continueAfter(after);
    run.skip(skipped);
    if (failed.length > 0) run.quarantine(failed);
    if (verdict !== undefined) run.applyVerdict(verdict.id, verdict.verdict);
    // An earlier process may have crashed after it had committed some of the entries.
    const { index: applied } = run.at;
    const mismatch = run.apply(entries.filter(({ index }) => index > applied));
    return { kind: "applied", at: run.at, mismatch, quarantined: run.quarantined };
  } catch (error) {
    if (/^SQLITE_(IOERR_)?NOMEM$/.test((error as NodeJS.ErrnoException).code ?? "")) {
      endRollForward(path);
      return { kind: "outOfMemory" };
    }
    if (error instanceof EngineFault) return { kind: "fault", message: error.message };
    throw error;
  }
}

/**
 * Describes an open roll-forward.
 * @param database the database that `checkedIndex` refers to, or undefined for all
 */
export function describeRollForward({
  path,
  database,
}: {
  path: string;
  database: string | undefined;
}) {
  const run = rollForwards.get(path);
  if (run === undefined) throw new Error("the roll-forward has ended");
  const { timeMs, settings } = run;
  return {
    timeMs,
    settings,
    checkedIndex: run.checkedIndex(database),
    databases: run.catalog(),
  };
}

/** Begins a roll-forward that records the writes to one database in the `RowLog` at `logPath`. */
export function trackRollForward(
  job: {
    path: string;
    id: number;
    logPath: string;
    tables: readonly TrackedTable[];
    layout: Layout;
  },
  extensions: readonly KnownExtension[],
): void {
  const tracker = new WriteTracker(job.logPath, job.tables, job.layout);
  rollForwards.set(job.path, new RollForward(job.path, extensions, { id: job.id, tracker }));
}

/**
 * Makes the recorded writes readable.
 * @param watched ends the mistake; see `WriteTracker.endMistake`
 * @returns null if the process that recorded them has crashed
 */
export function readTracked(job: {
  path: string;
  watched?: ReadonlyMap<string, readonly ColumnId[]>;
  absent?: AbsentRows | null;
}): TrackedState | null {
  const tracker = rollForwards.get(job.path)?.tracked?.tracker;
  if (job.watched !== undefined) tracker?.endMistake(job.watched, job.absent ?? null);
  return tracker?.flush() ?? null;
}

export function endRollForward(path: string): void {
  const run = rollForwards.get(path);
  rollForwards.delete(path);
  run?.close();
}
