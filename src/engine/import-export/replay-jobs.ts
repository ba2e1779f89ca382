/** The jobs with which a file worker replays the log. replay-client.ts sends them. */

import type { KnownExtension } from "../../model/extension.ts";
import type { Quarantine, QuarantineRequest } from "../../model/quarantine.ts";
import type { DigestMismatch, Verdict } from "../../ports/engine.ts";
import type { Entry, EntryId } from "../../raft/entry.ts";
import { EngineFault } from "../engine-fault.ts";
import { LogReplay } from "./log-replay.ts";

export interface ReplayBatch {
  /** The path of main.db. The files stay open until `endReplay`. */
  readonly path: string;
  readonly entries: readonly Entry[];
  /** The ids of further databases whose entries are left out. */
  readonly skipped: readonly number[];
  /** The databases to quarantine first, or as soon as an entry creates them. */
  readonly failed: readonly QuarantineRequest[];
  readonly verdict: Verdict | null;
}

export type ReplayedBatch =
  | {
      readonly kind: "applied";
      readonly at: EntryId;
      readonly mismatch: DigestMismatch | null;
      readonly quarantined: readonly Quarantine[];
    }
  /** The replay has ended, and its files are as a crash would leave them. */
  | { readonly kind: "outOfMemory" }
  | { readonly kind: "fault"; readonly message: string };

const replays = new Map<string, LogReplay>();

export function replayEntries(
  { path, entries, skipped, failed, verdict }: ReplayBatch,
  extensions: readonly KnownExtension[],
): ReplayedBatch {
  try {
    const replay = replays.get(path) ?? new LogReplay(path, extensions);
    replays.set(path, replay);
    replay.skip(skipped);
    if (failed.length > 0) replay.quarantine(failed);
    if (verdict !== null) replay.settle(verdict);
    // An earlier process may have crashed after it had committed some of the entries.
    const { index: applied } = replay.at;
    const mismatch = replay.apply(entries.filter(({ index }) => index > applied));
    return { kind: "applied", at: replay.at, mismatch, quarantined: replay.quarantined };
  } catch (error) {
    if (/^SQLITE_(IOERR_)?NOMEM$/.test((error as NodeJS.ErrnoException).code ?? "")) {
      endReplay(path);
      return { kind: "outOfMemory" };
    }
    if (error instanceof EngineFault) return { kind: "fault", message: error.message };
    throw error;
  }
}

/** Describes an open replay. @param database the database that `checkedIndex` refers to, or undefined for all */
export function describeReplay({ path, database }: { path: string; database: string | undefined }) {
  const replay = replays.get(path);
  if (replay === undefined) throw new Error("the replay has ended");
  const { timeMs, settings } = replay;
  return {
    timeMs,
    settings,
    checkedIndex: replay.checkedIndex(database),
    databases: replay.catalog(),
  };
}

export function endReplay(path: string): void {
  const replay = replays.get(path);
  replays.delete(path);
  replay?.close();
}
