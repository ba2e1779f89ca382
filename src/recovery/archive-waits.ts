/** Waits for recent writes to reach the archive, which the nodes fill only every few seconds. */

import type { Archive } from "../archive/archive.ts";
import { planRestore, type RestoreTarget } from "../archive/coverage.ts";
import { REAL_CLOCK } from "../archive/retrying-store.ts";
import { ProgressDeadline } from "../client/admin/progress-deadline.ts";
import { RETRY } from "../client/call/retry.ts";
import type { ConnectOptions } from "../client/index.ts";
import { BalsaError } from "../model/errors.ts";
import {
  checkAborted,
  failLocally,
  type OnEvent,
  type Operation,
  OperatorError,
} from "../model/operator.ts";
import { sleep } from "../std/timers.ts";
import { askAdmin } from "./connections.ts";

/** The nodes upload every ten seconds by default. */
const UPLOAD_WAIT_MS = 15_000;
const POLL_MS = 500;
/** How often a flush is repeated after it has lost its leader. */
const FAILOVERS_MAX = 5;
const STATUS_POLL_MS = 1_000;
/** An older target is beyond the archive because the cluster has stopped, or is idle. */
const RECENT_MS = 3_600_000;

/** Returns the archive for an operation that reports an outage, and can be cancelled during it. */
export function archiveFor(archive: Archive, { signal, onEvent }: Operation): Archive {
  const pause = async (ms: number): Promise<void> => {
    onEvent({ kind: "progress", progress: { step: "waiting for the archive's store to recover" } });
    await sleep(ms);
    await checkAborted(signal);
  };
  return archive.with({ retries: { ...REAL_CLOCK, pause } });
}

/**
 * Waits briefly if the target is beyond the archive, because the nodes upload only every few
 * seconds. Any error is left for the restore to report.
 *
 * @param completeAtMs a time up to which the archive is known to have all writes
 */
export async function waitForTarget(
  archive: Archive,
  target: RestoreTarget,
  onEvent: OnEvent,
  completeAtMs: number | null = null,
): Promise<RestoreTarget> {
  if (target.kind === "latest") return target;
  const ageMs = target.kind === "time" ? Date.now() - target.timeMs : 0;
  const mayArrive = completeAtMs === null && ageMs >= 0 && ageMs < RECENT_MS;
  for (const endMs = performance.now() + UPLOAD_WAIT_MS; ; await sleep(POLL_MS)) {
    const end: string | undefined = await planRestore(archive, target).then(
      () => undefined,
      (error) => error.facts?.archiveEnd,
    );
    if (end === undefined) return target;
    // The cluster was idle between its last entry and the target.
    if (target.kind === "time" && target.timeMs <= (completeAtMs ?? 0))
      return { kind: "index", index: Number(end) };
    if (target.kind === "index" && completeAtMs !== null)
      throw new OperatorError(
        "INVALID_ARGUMENT",
        `the cluster's last write is ${end}: check the number`,
      );
    if (!mayArrive || performance.now() > endMs) return target;
    onEvent({ kind: "progress", progress: { step: "waiting for the archive" } });
  }
}

/**
 * Makes the cluster archive a database's writes so far, and waits as long as the archive works.
 * @returns a time up to which it has all writes, or null if it is not current
 */
export async function flushArchive(
  connection: ConnectOptions,
  name: string,
  onEvent: OnEvent,
): Promise<number | null> {
  const timeMs = Date.now();
  for (let failovers = 0; ; ) {
    onEvent({ kind: "progress", progress: { step: "waiting for the archive" } });
    try {
      await askAdmin(connection, (admin) => admin.flushArchive(name));
      return timeMs;
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      if (error.facts["archive"] === "behind") continue;
      if (RETRY[error.code] !== "never" && ++failovers <= FAILOVERS_MAX) {
        await sleep(POLL_MS);
        continue;
      }
      onEvent({ kind: "warning", text: `the latest writes are not archived: ${error.message}` });
      return null;
    }
  }
}

/** Waits until the entry has been archived, as long as the archive makes progress. */
export async function waitUntilArchived(
  archive: Archive,
  index: number,
  { connection, waitMs }: { readonly connection: ConnectOptions; readonly waitMs: number },
  { signal, onEvent }: Operation,
): Promise<void> {
  const deadline = new ProgressDeadline(waitMs);
  let wasCopying = false;
  for (;;) {
    const { nodes } = await askAdmin(connection, (admin) => admin.status());
    // The archive may be waiting for a base copy, which can also be its first. A node that has
    // uploaded one needs a moment to publish it.
    const working = nodes.filter(({ status }) => status?.archiveProblem === undefined);
    const copying = working.map(({ status }) => status?.copying).find(Boolean);
    wasCopying ||= copying !== undefined;
    const { lastIndex } = await planRestore(archive, { kind: "latest" }).catch((error) =>
      wasCopying && !deadline.hasPassed ? { lastIndex: 0 } : failLocally(error),
    );
    await checkAborted(signal);
    if (lastIndex >= index) return;
    deadline.observe(lastIndex, copying);
    if (deadline.hasPassed) {
      const message = `the archive ends at entry ${lastIndex}, but the cluster is at ${index}: see the nodes' logs`;
      throw new OperatorError("REFUSED", message);
    }
    onEvent({ kind: "progress", progress: { step: `waiting until entry ${index} is archived` } });
    await sleep(STATUS_POLL_MS);
  }
}
