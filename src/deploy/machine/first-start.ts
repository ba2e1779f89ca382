/**
 * Decides how a node with an empty directory gets its data. It joins a running cluster if there is
 * one. It is seeded only once, and only if the archive shows that no cluster has run since its file
 * was written.
 */

import { join, resolve } from "node:path";
import { Archive, isClusterId } from "../../archive/archive.ts";
import { formatTime, readRanges } from "../../archive/coverage.ts";
import { MOVED } from "../../archive/departure.ts";
import { openStore } from "../../archive/open-store.ts";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { REAL_CLOCK } from "../../archive/retrying-store.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { OperatorError } from "../../model/operator.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import { restoreCluster } from "../../recovery/restore.ts";
import { fileSeed, seedDirectories } from "../../recovery/seed-directories.ts";
import { linesOf } from "../../std/terminal-text.ts";
import {
  type FolderMark,
  installedAddresses,
  readFolderMark,
  readMove,
} from "../folder/archive-marks.ts";
import { statusAs } from "../folder/cluster-check.ts";
import type { MachineFile, MachineOfCluster } from "../folder/machine-file.ts";
import {
  type ClusterRecord,
  type Founding,
  formerSourceOf,
  machinesText,
  possibleAddresses,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
} from "../folder/saved-cluster.ts";
import type { SetupCaller } from "../setup-events.ts";
import { nearestExisting, peersOf } from "./preflight.ts";

export interface FirstStart {
  /** Completes the sentence "the node will …". */
  readonly text: string;
  /** Fills the data directory, if the node does not get its data from the others. */
  seed(): Promise<void>;
}

interface FirstStartParts {
  readonly file: MachineOfCluster & Pick<MachineFile, "seed" | "extractSeed">;
  /** A folder with the file's keys, certificates and extensions. */
  readonly staged: SavedCluster;
  readonly dataDir: string;
  readonly risks: AcceptedRisks;
  readonly mark: FolderMark | null;
  readonly discard: boolean;
  /** What shows, outside the volume, that the file's cluster has been founded, or null. */
  readonly foundedIn: string | null;
}

const REBUILD = "If all machines are lost, run balsa rebuild in the folder of balsa init";

/** Changes nothing. @throws BalsaError if the node can neither join nor found a cluster */
export async function planFirstStart(
  parts: FirstStartParts,
  { onEvent, withSignal }: SetupCaller,
): Promise<FirstStart> {
  const { file, staged, dataDir, risks, mark } = parts;
  const { machine, record } = file;
  if (await isMemberOfRunningCluster(file, staged)) {
    if (mark !== null || parts.discard)
      return { text: "copy the data from the running cluster", seed: async () => {} };
    const message =
      "no running machine has installed this folder since the upgrade or the archive's move, so they may have keys " +
      "and settings that it lacks. Install on one of them first, or accept that with --discard";
    throw new OperatorError("REFUSED", message);
  }
  const outdated = (why: string) => new OperatorError("REFUSED", outdatedText(file, why));
  const { founding } = record;
  if (founding === null) throw outdated("it was written for a running one");
  const open = async (url: string, keys: string) => {
    if (url === "") return { name: "", archives: [] };
    const store = openStore(url, undefined, join(staged.dir, keys));
    const clusters = (await store.folders()).filter(isClusterId);
    return { name: store.name, archives: clusters.map((id) => new Archive(store, id)) };
  };
  const current = await open(record.archive, SAVED_FILES.archiveKey);
  const places = new Map([[machine.id, resolve(dataDir)]]);
  const kept = "the data directories are empty";
  const loadExtensions = () => readExtensions(savedExtensions(staged)).map(learnNames);

  if (founding.kind === "file") {
    if (current.archives.length > 0) {
      const { message } = outdated(`${current.name} already has the backup of a cluster`);
      const other =
        "If that backup is another cluster's, choose a new place with balsa renew --archive URL";
      throw new OperatorError("REFUSED", `${message}. ${other}`);
    }
    requireFirstTime(parts);
    const advice = `mount a larger disk at ${dataDir}`;
    await requireLocalSpace(nearestExisting(dataDir), 2 * (file.seed?.bytes ?? 0), advice);
    const source = async (scratch: string) => {
      const path = join(scratch, "seed.db");
      await file.extractSeed(path);
      return fileSeed(path, loadExtensions(), onEvent);
    };
    const seed = async () => {
      await withSignal(kept, (signal) => seedDirectories(places, source, { signal, onEvent }));
    };
    return { text: "start a new cluster", seed };
  }

  const source =
    founding.from === undefined ? current : await open(founding.from, SAVED_FILES.formerKeys);
  const periods = await periodsOf(source);
  const all = source === current ? periods : [...periods, ...(await periodsOf(current))];
  const newestMs = Math.max(...all.map(({ toMs }) => toMs));
  if (newestMs > founding.requestedAtMs)
    throw outdated(`the archive has writes from ${formatTime(newestMs)}, after balsa rebuild ran`);
  if (mark !== null && machine.id < mark.nextId && mark.rebuiltAtMs !== founding.requestedAtMs)
    throw outdated(`an earlier machine may have had the id ${machine.id}, which its folder lacks`);
  requireFirstTime(parts);
  const chosen = choosePeriod(periods, founding, source.name);
  const { archive, toMs } = chosen;
  const untilMs =
    founding.target.kind === "time" ? founding.target.timeMs : Number.POSITIVE_INFINITY;
  if (untilMs > toMs) await requireNothingLater(chosen, all, record, founding);
  // The cluster is gone, so nothing more will be archived.
  const target = untilMs >= toMs ? ({ kind: "latest" } as const) : founding.target;
  const seed = async () => {
    const archives = all.map((period) => period.archive).filter((other) => other !== archive);
    const { to = record.archive } = (await readMove(founding.from ?? record.archive)) ?? {};
    // The folder's location has the end of the history, unless the cluster never archived there.
    const isUnknown = to !== record.archive && all.length === periods.length;
    const sequel = { archives, hasLeft: async () => isUnknown };
    const task = { ...risks, archive, target, sequel, extensions: loadExtensions() };
    const restored = await withSignal(kept, (signal) =>
      restoreCluster(task, places, { signal, onEvent }),
    );
    onEvent({ kind: "restored", restored });
  };
  return { text: `start a new cluster from the backup of cluster ${archive.cluster}`, seed };
}

function outdatedText(file: MachineOfCluster, why: string): string {
  const silent = `no node responds on ${machinesText(peersOf(file)) || "another machine"}`;
  return (
    `this file cannot start a new cluster: ${why}, and ${silent}. Check that they are running, ` +
    `and that the firewall lets this machine reach them. ${REBUILD}`
  );
}

/** The archive cannot show this if it is not mounted either, or if the cluster has none. */
function requireFirstTime({ file, foundedIn }: FirstStartParts): void {
  if (foundedIn === null) return;
  const message =
    `${outdatedText(file, "it has done so before")}. If this machine's volume is not mounted, mount it. ` +
    `To start from the file's data again, remove ${foundedIn}`;
  throw new OperatorError("REFUSED", message);
}

/** @throws BalsaError if a cluster is running that has no place for this node */
async function isMemberOfRunningCluster(
  file: MachineOfCluster,
  staged: SavedCluster,
): Promise<boolean> {
  const { id, address: ownAddress } = file.machine;
  const { record } = file;
  // The folder of a rebuild may be an old copy, which does not know the latest machines.
  const others =
    record.founding?.kind === "archive"
      ? await installedAddresses(formerSourceOf(record) ?? record.archive)
      : [];
  const all = new Set([...possibleAddresses(record), ...others]);
  const endpoints = [...all].filter((address) => address !== ownAddress);
  if (endpoints.length === 0) return false;
  const { nodes } = await statusAs(staged, endpoints);
  const formed = nodes.flatMap(({ status }) => (status?.members.length ? status : []));
  const own = formed.flatMap(({ members }) => members.filter((member) => member.id === id));
  if (own.some(({ connected }) => connected)) {
    const message = `node ${id} is already running on another machine, in a cluster that is not lost; see balsa machine add`;
    throw new OperatorError("REFUSED", message);
  }
  if (own.length > 0) return true;
  const refusing = nodes.filter(({ status, error }) =>
    status === null
      ? /^(PERMISSION_DENIED|UNAUTHENTICATED)$/.test(error.code)
      : formed.includes(status),
  );
  if (refusing.length === 0) return false;
  const message =
    `a cluster without node ${id} is running on ${refusing.map(({ endpoint }) => endpoint).join(", ")}. ` +
    "To join it, get a new file with balsa machine add. For a rebuild, stop the old nodes first; " +
    "to cancel one, run balsa renew";
  throw new OperatorError("REFUSED", message);
}

/** The time for which one cluster's archive has data. */
interface Period {
  readonly location: string;
  readonly archive: Archive;
  readonly fromMs: number;
  readonly toMs: number;
}

/** Returns the periods in the order in which they end. */
async function periodsOf({
  name,
  archives,
}: {
  name: string;
  archives: Archive[];
}): Promise<Period[]> {
  const periods: Period[] = [];
  for (const archive of archives.map((one) => one.with({ retries: REAL_CLOCK }))) {
    const { ranges } = await readRanges(archive);
    const [first, last] = [ranges[0], ranges.at(-1)];
    if (first && last)
      periods.push({ location: name, archive, fromMs: first.fromMs, toMs: last.toMs });
  }
  return periods.sort((one, other) => one.toMs - other.toMs);
}

function periodText({ archive, fromMs, toMs }: Period): string {
  return `cluster ${archive.cluster}: ${formatTime(fromMs)} to ${formatTime(toMs)}`;
}

/** Requires that the data did not live on in another location or cluster after the period's end. */
async function requireNothingLater(
  chosen: Period,
  all: readonly Period[],
  record: ClusterRecord,
  { cluster, from = record.archive }: Founding & { kind: "archive" },
): Promise<void> {
  const end = formatTime(chosen.toMs);
  const stale = (why: string) =>
    new OperatorError(
      "REFUSED",
      linesOf(
        `the backup of cluster ${chosen.archive.cluster} in ${chosen.location} ends at ${end}, but ${why}\n` +
          `To restore that backup anyway, repeat balsa rebuild with --at ${end}`,
      ),
    );
  const later = all
    .filter(({ archive, toMs }) => toMs > chosen.toMs && archive.cluster.startsWith(cluster ?? ""))
    .map((period) => `\n  ${period.location}, ${periodText(period)}`);
  if (later.length > 0)
    throw stale(
      `there are later ones:${later.join("")}\n` +
        "Repeat balsa rebuild with --at and a time in one of those, and with --from only if it is in a former location",
    );
  const { unmoved = [] } = (await readFolderMark({ ...record, archive: from })) ?? {};
  if (unmoved.length > 0)
    throw stale(
      `the move to that location was not installed on node ${unmoved.join(", ")}, ` +
        "so the location before it may have later writes.\n" +
        "Repeat balsa rebuild with --from and that former URL",
    );
  const { to = record.archive } = (await readMove(from)) ?? {};
  if (to !== record.archive)
    throw stale(
      `the cluster then moved to a location that is not the folder's, which the object "${MOVED}" names.\n` +
        "Repeat balsa rebuild with --from and the last location that has a backup",
    );
}

/** Each rebuild adds a cluster to the archive, so the time decides which one had the data. */
function choosePeriod(
  periods: readonly Period[],
  { cluster, target }: Founding & { kind: "archive" },
  location: string,
): Period {
  const candidates = periods.filter(
    ({ archive, fromMs }) =>
      archive.cluster.startsWith(cluster ?? "") &&
      (target.kind !== "time" || fromMs <= target.timeMs),
  );
  const [chosen, previous] = [candidates.at(-1), candidates.at(-2)];
  // Old machines that return after a rebuild or a recovery continue their own cluster's archive.
  if (chosen !== undefined && (previous?.toMs ?? 0) <= chosen.fromMs) return chosen;
  const found = periods.map((period) => `\n  ${periodText(period)}`);
  const what = found.length === 0 ? "no backup; is it mounted?" : `only:${found.join("")}`;
  const message =
    chosen === undefined
      ? `the cluster cannot be rebuilt as requested: ${location} has ${what}\n` +
        "For a time before the archive was moved or rotated, repeat balsa rebuild with --from and its former URL"
      : `${location} has clusters that were running at the same time:${found.join("")}\n` +
        "Repeat balsa rebuild with --cluster and the id of the one that your apps used, which usually began last";
  throw new OperatorError("REFUSED", linesOf(message));
}
