/**
 * Decides how a node with an empty directory gets its data. It joins a running cluster if there is
 * one, and is seeded only if the archive shows that no cluster has run since its file was written.
 */

import { join, resolve } from "node:path";
import { Archive, isClusterId } from "../../archive/archive.ts";
import { formatTime, readRanges } from "../../archive/coverage.ts";
import { openStore } from "../../archive/open-store.ts";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { fileSeed } from "../commands/import.ts";
import { reportLost, reportRestore, restoreCluster } from "../commands/restore.ts";
import { requireLocalSpace } from "../files.ts";
import { CliError, EXIT, type ExitCode, type Output } from "../result.ts";
import {
  type Founding,
  machinesText,
  possibleAddresses,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
} from "../saved-cluster.ts";
import { seedDirectories } from "../seed-directories.ts";
import { type FolderMark, installedAddresses } from "./archive-marks.ts";
import { statusAs } from "./cluster-check.ts";
import type { MachineFile } from "./machine-file.ts";
import { nearestExisting, peersOf } from "./preflight.ts";

export interface FirstStart {
  /** Completes the sentence "the node will …". */
  readonly text: string;
  /** Fills the data directory, if the node does not get its data from the others. */
  seed(): Promise<ExitCode>;
}

interface FirstStartParts {
  readonly file: MachineFile;
  /** A folder with the file's keys, certificates and extensions. */
  readonly staged: SavedCluster;
  readonly dataDir: string;
  readonly risks: AcceptedRisks;
  readonly mark: FolderMark | null;
  readonly discard: boolean;
  readonly output: Output;
}

const REBUILD = "If all machines are lost, run balsa rebuild in the folder of balsa init";

/** Changes nothing. @throws CliError if the node can neither join nor found a cluster */
export async function planFirstStart(parts: FirstStartParts): Promise<FirstStart> {
  const { file, staged, dataDir, risks, mark, output } = parts;
  const { machine, record } = file;
  if (await isMemberOfRunningCluster(file, staged)) {
    if (mark !== null || parts.discard)
      return { text: "copy the data from the running cluster", seed: async () => EXIT.ok };
    const message =
      "no running machine has installed this folder since the upgrade or the archive's move, so they may have keys " +
      "and settings that it lacks. Install on one of them first, or accept that with --discard";
    throw new CliError(EXIT.failed, message);
  }
  const silent = `no node responds on ${machinesText(peersOf(file)) || "another machine"}`;
  const outdated = (why: string) =>
    new CliError(
      EXIT.failed,
      `this file cannot start a new cluster: ${why}, and ${silent}. Check that they are running, ` +
        `and that the firewall lets this machine reach them. ${REBUILD}`,
    );
  const { founding } = record;
  if (founding === null) throw outdated("it was written for a running one");
  const store = openStore(record.archive, undefined, join(staged.dir, SAVED_FILES.archiveKey));
  const archives = (await store.folders()).filter(isClusterId).map((id) => new Archive(store, id));
  const places = new Map([[machine.id, resolve(dataDir)]]);
  const loadExtensions = () => readExtensions(savedExtensions(staged)).map(learnNames);

  if (founding.kind === "file") {
    if (archives.length > 0) {
      const { message } = outdated(`${store.name} already has the backup of a cluster`);
      const other =
        "If that backup is another cluster's, choose a new place with balsa renew --archive URL";
      throw new CliError(EXIT.failed, `${message}. ${other}`);
    }
    const advice = `mount a larger disk at ${dataDir}`;
    await requireLocalSpace(nearestExisting(dataDir), 2 * (file.seed?.bytes ?? 0), advice);
    const source = async (scratch: string) => {
      const path = join(scratch, "seed.db");
      await file.extractSeed(path);
      return fileSeed(path, loadExtensions(), output);
    };
    const seed = () => seedDirectories(places, source, output).then(() => EXIT.ok);
    return { text: "start a new cluster", seed };
  }

  const periods = await periodsOf(archives);
  const newest = periods.at(-1);
  if (newest !== undefined && newest.toMs > founding.requestedAtMs)
    throw outdated(
      `the archive has writes from ${formatTime(newest.toMs)}, after balsa rebuild ran`,
    );
  if (mark !== null && machine.id < mark.nextId && mark.rebuiltAtMs !== founding.requestedAtMs)
    throw outdated(`an earlier machine may have had the id ${machine.id}, which its folder lacks`);
  const { archive, toMs } = choosePeriod(periods, founding, store.name);
  // The cluster is gone, so nothing more will be archived.
  const isAfterEnd = founding.target.kind === "time" && founding.target.timeMs > toMs;
  const target = isAfterEnd ? ({ kind: "latest" } as const) : founding.target;
  const seed = async () => {
    const task = { ...risks, archive, target, extensions: loadExtensions() };
    const restored = await restoreCluster(task, places, output);
    reportRestore("rebuilt the data", restored, {}, output);
    return reportLost(restored, [], output);
  };
  return { text: `start a new cluster from the backup of cluster ${archive.cluster}`, seed };
}

/** @throws CliError if a cluster is running that has no place for this node */
async function isMemberOfRunningCluster(file: MachineFile, staged: SavedCluster): Promise<boolean> {
  const { id, address: ownAddress } = file.machine;
  const { record } = file;
  // The folder of a rebuild may be an old copy, which does not know the latest machines.
  const others =
    record.founding?.kind === "archive" ? await installedAddresses(record.archive) : [];
  const all = new Set([...possibleAddresses(record), ...others]);
  const endpoints = [...all].filter((address) => address !== ownAddress);
  if (endpoints.length === 0) return false;
  const { nodes } = await statusAs(staged, endpoints);
  const formed = nodes.flatMap(({ status }) => (status?.members.length ? status : []));
  const own = formed.flatMap(({ members }) => members.filter((member) => member.id === id));
  if (own.some(({ connected }) => connected)) {
    const message = `node ${id} is already running on another machine, in a cluster that is not lost; see balsa machine add`;
    throw new CliError(EXIT.failed, message);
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
  throw new CliError(EXIT.failed, message);
}

/** The time for which one cluster's archive has data. */
interface Period {
  readonly archive: Archive;
  readonly fromMs: number;
  readonly toMs: number;
}

/** Returns the periods in the order in which they end. */
async function periodsOf(archives: readonly Archive[]): Promise<Period[]> {
  const periods: Period[] = [];
  for (const archive of archives) {
    const { ranges } = await readRanges(archive);
    const [first, last] = [ranges[0], ranges.at(-1)];
    if (first && last) periods.push({ archive, fromMs: first.fromMs, toMs: last.toMs });
  }
  return periods.sort((one, other) => one.toMs - other.toMs);
}

/** Each rebuild adds a cluster to the archive, so the time decides which one had the data. */
function choosePeriod(
  periods: readonly Period[],
  { cluster, target }: Founding & { kind: "archive" },
  location: string,
): Period {
  const chosen = periods.findLast(
    ({ archive, fromMs }) =>
      archive.cluster.startsWith(cluster ?? "") &&
      (target.kind !== "time" || fromMs <= target.timeMs),
  );
  if (chosen !== undefined) return chosen;
  const found = periods.map(
    ({ archive, fromMs, toMs }) =>
      `\n  cluster ${archive.cluster}: ${formatTime(fromMs)} to ${formatTime(toMs)}`,
  );
  const what = found.length === 0 ? "no backup; is it mounted?" : `only:${found.join("")}`;
  throw new CliError(
    EXIT.failed,
    linesOf(`the cluster cannot be rebuilt as requested: ${location} has ${what}`),
  );
}
