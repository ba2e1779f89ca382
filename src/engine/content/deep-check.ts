/** Follows one round of a digest with SQLite's integrity check of the same databases, each within its own budget. */

import { isMainId } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type {
  DamagedDatabase,
  DigestEvents,
  DigestScope,
  RunningDigest,
  SnapshotDigests,
} from "../../ports/snapshot.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize } from "../../std/files.ts";
import { mainWalPath } from "../data-dir/main-link.ts";
import { checkFile, findingText } from "../file-worker/check-file.ts";
import type { FileWorker, ProcessFileWorker } from "../file-worker/file-worker-client.ts";
import { catalogPath, databasePath } from "../state-machine/catalog.ts";
import { tooOld, WAL_BYTES_MAX } from "./digest-client.ts";

type KillableWorker = FileWorker & Pick<ProcessFileWorker, "kill">;

export interface DeepCheckParts {
  readonly mainPath: string;
  withWorker(use: (worker: KillableWorker) => Promise<void>): Promise<void>;
  onDamage(database: DamagedDatabase): void;
}

/** Maximum number of problems to report for each database. */
const LINES_MAX = 100;
const PROGRESS_MS = 1_000;

/** @param start starts the digest */
export function withDeepCheck(
  parts: DeepCheckParts,
  { from }: DigestScope,
  events: DigestEvents,
  start: (events: DigestEvents) => RunningDigest,
): RunningDigest {
  let worker: KillableWorker | undefined;
  let why: BalsaError | null = null;
  const stop = (error: BalsaError) => {
    why ??= error;
    void worker?.kill(error.message);
  };
  const check = async (digests: SnapshotDigests) => {
    const timer = setInterval(() => {
      events.progress("(integrity check)", 0);
      const walBytes = fileSize(mainWalPath(parts.mainPath));
      if (walBytes > WAL_BYTES_MAX) stop(tooOld(walBytes));
    }, PROGRESS_MS);
    try {
      await parts.withWorker((started) => {
        worker = started;
        if (why !== null) throw why;
        return checkRound(started, parts, events, from, digests.next);
      });
    } catch (error) {
      why ??= new BalsaError("UNAVAILABLE", `the files could not be checked: ${messageOf(error)}`);
    }
    clearInterval(timer);
    events.ended(why, why === null ? digests : null);
  };
  const digest = start({
    ...events,
    ended: (error, digests) => (digests === null ? events.ended(error, null) : void check(digests)),
  });
  return {
    open: () => digest.open(),
    cancel: () => {
      digest.cancel();
      stop(new BalsaError("CANCELLED", "the comparison was cancelled"));
    },
  };
}

/** Checks the catalog and main, or the named databases with ids from `from` to just before `next`. */
async function checkRound(
  worker: FileWorker,
  { mainPath, onDamage }: DeepCheckParts,
  events: DigestEvents,
  from: number | undefined,
  next = Number.POSITIVE_INFINITY,
): Promise<void> {
  const how = { check: "integrity_check", isLive: true, linesMax: LINES_MAX } as const;
  if (from === undefined) {
    const check = await checkFile(worker, { path: catalogPath(mainPath), ...how });
    if (check.kind === "unchecked")
      events.unchecked(`the catalog was not checked: ${check.reason}`);
    if (check.kind === "damaged")
      for (const line of check.reason.split("\n")) events.damage(`the catalog: ${line}`);
  }
  const list = () => worker.run("readCatalog", { path: catalogPath(mainPath), isLive: true });
  const round = (await list()).filter(({ id }) =>
    from === undefined ? isMainId(id) : id >= from && id < next && !isMainId(id),
  );
  for (const { id, name, fault, generation } of round) {
    if (fault !== null) events.damage(`database "${name}" is quarantined: ${fault.reason}`);
    const path = databasePath(mainPath, id);
    const check = await checkFile(worker, { path, ...how });
    // A database may be dropped during the round.
    if (check.kind === "intact" || !(await list()).some((row) => row.id === id)) continue;
    if (check.kind === "unchecked") {
      events.unchecked(findingText(name, check));
      continue;
    }
    const lines = check.reason.split("\n");
    for (const line of lines) events.damage(`database "${name}": ${line}`);
    if (fault === null) onDamage({ id, name, reason: lines[0] ?? "", generation });
  }
}
