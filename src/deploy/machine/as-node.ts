/**
 * The part of `balsa install` that uses the file's credentials and code. It runs in a child process
 * with the node's user and environment, so a malicious file gets only that user's access.
 */

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { dirname, join } from "node:path";
import { Archive, isClusterId } from "../../archive/archive.ts";
import { listCopies } from "../../archive/coverage.ts";
import { ArchiveKeyError } from "../../archive/encryption/archive-keys.ts";
import { openStore } from "../../archive/open-store.ts";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { EXIT, type ExitCode, type Output } from "../../cli/result.ts";
import { onStopSignals } from "../../cli/shutdown.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { OperatorError } from "../../model/operator.ts";
import { messageOf } from "../../std/error-message.ts";
import {
  type FolderMark,
  MOVED,
  markFolder,
  markMove,
  readFolderMark,
  readMove,
} from "../folder/archive-marks.ts";
import { sharedVariables } from "../folder/configuration.ts";
import { proceduresFault } from "../folder/folder-changes.ts";
import { type MachineFile, readMachineFile } from "../folder/machine-file.ts";
import {
  type ClusterRecord,
  formerSourceOf,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
} from "../folder/saved-cluster.ts";
import { planFirstStart } from "./first-start.ts";
import { type Account, programPaths, USER } from "./installation.ts";
import { requireRevision } from "./machine-edits.ts";
import { checkArchive, checkShared, peersOf } from "./preflight.ts";

export interface NodeTask {
  /** A folder with the file's keys, certificates and code. */
  readonly stagedDir: string;
  readonly dataDir: string;
  readonly hasData: boolean;
  /** The location that the machine has used so far, if the file has another. */
  readonly formerArchive: string | null;
  /** Whether the machine reaches or reads the archive differently from now on. */
  readonly changesArchive: boolean;
  /** Whether the file encrypts the same archive with a key that the machine has never had. */
  readonly hasUnknownKey: boolean;
  readonly dryRun: boolean;
  readonly discard: boolean;
  readonly risks: AcceptedRisks;
}

/** The variables that decide how a node reaches its archive. */
export const ARCHIVE_VARIABLE = /^AWS_|^(https?|no)_proxy$/i;
const FILE_DESCRIPTOR = 3;

/** Requires that the node's user can run this program. */
export function checkPackage(account: Account): void {
  const [node, main] = programPaths();
  const { status } = spawnSync(node, [main, "--version"], { ...account, cwd: "/", env: {} });
  if (status === 0) return;
  const message =
    `the user ${USER} cannot run ${node} ${main}, probably because of root's umask. ` +
    `Run umask 022 and install the package again, and check that everyone may enter the folders above ${dirname(main)}`;
  throw new OperatorError("REFUSED", message);
}

/**
 * Runs `prepareAsNode` in a child process, which prints its own messages.
 *
 * @param account the child's user, or null for the current one
 * @returns the exit status, and whether the installation may continue
 */
export async function runAsNode(
  file: MachineFile,
  task: NodeTask,
  account: Account | null,
): Promise<{ status: ExitCode; isPrepared: boolean }> {
  const shared = Object.entries(sharedVariables({ dir: task.stagedDir, record: file.record }));
  // A service sees neither this shell's variables nor any home directory.
  const inherited =
    account === null ? process.env : { PATH: process.env["PATH"], HOME: task.stagedDir };
  const own = Object.fromEntries(shared.filter(([name]) => ARCHIVE_VARIABLE.test(name)));
  const [node, main] = programPaths();
  // In a session of its own, the child cannot type into root's terminal.
  const child = spawn(node, [main, "install", "-", "--as-node", JSON.stringify(task)], {
    ...account,
    cwd: "/",
    env: { ...inherited, ...own },
    stdio: ["ignore", "inherit", "inherit", file.descriptor, "ipc"],
    detached: true,
  });
  let isPrepared = false;
  child.on("message", () => {
    isPrepared = true;
  });
  const stop = () => void child.kill();
  const unsubscribe = onStopSignals(stop, stop);
  const [code, signal] = await once(child, "close").finally(unsubscribe);
  if (code === null && !child.killed) {
    const message = `the checks have ended with ${signal}: is each extension built for this machine?`;
    throw new OperatorError("REFUSED", message);
  }
  return { status: code ?? EXIT.failed, isPrepared: isPrepared && !child.killed };
}

/** Checks the file's code and the archive, marks the archive, and seeds an empty data directory. */
export async function prepareAsNode(task: NodeTask, output: Output): Promise<ExitCode> {
  process.on("disconnect", () => process.kill(process.pid));
  const file = readMachineFile(FILE_DESCRIPTOR, "the file");
  const { dataDir, hasData, formerArchive, dryRun, discard, risks } = task;
  const staged = { dir: task.stagedDir, record: file.record };
  if (!dryRun) await checkCode(staged);
  if (!hasData || task.changesArchive) {
    // Nothing is written to a location that may be another cluster's.
    await checkArchive(file, false);
    await requireOwnArchive(staged);
  }
  const isReachable = await checkArchive(file, !dryRun).then(
    () => true,
    (error: Error) => {
      // An outage of the archive must not keep a running node from getting a new certificate.
      if (!hasData || task.changesArchive) throw error;
      output.err(`warning: ${error.message}\n`);
      return false;
    },
  );
  const mark = isReachable ? await readFolderMark(file.record) : null;
  requireRevision(file.record, mark?.revision);
  if (task.hasUnknownKey) requireKnownKey(file.record, mark);
  if (!hasData) await checkShared(file, peersOf(file));
  else if (formerArchive !== null) await checkShared(file, await movedPeers(formerArchive, file));
  const start = hasData
    ? null
    : await planFirstStart({ file, staged, dataDir, risks, mark, discard, output });
  output.out(
    "checked Node, the port, the disk, the names, the clock, the cluster and the archive\n",
  );

  const would = dryRun ? "would " : "";
  if (start !== null) output.out(`${would}prepare ${dataDir} to ${start.text}\n`);
  const status = dryRun || start === null ? EXIT.ok : await start.seed();
  const left = hasData ? formerArchive : formerSourceOf(file.record);
  if (left !== null) {
    output.out(`${would}mark ${openStore(left).name} as a former archive\n`);
    const risk =
      "A rebuild from an old copy of the folder would restore that backup, so update all copies";
    const warn = (error: unknown) =>
      output.err(`warning: that has failed: ${messageOf(error)}. ${risk}\n`);
    if (!dryRun) await markMove(left, file).catch(warn);
  }
  if (isReachable && !dryRun) await markFolder(file, mark, hasData && left !== null);
  await new Promise((resolve) => process.send?.("prepared", undefined, {}, resolve));
  return status;
}

/** Refuses a key that a machine has never had, unless another machine already encrypts with it. */
export function requireKnownKey({ revisions }: ClusterRecord, mark: FolderMark | null): void {
  if (mark?.revision === revisions.at(-1)) return;
  const message =
    `the other nodes could not read what this one encrypts. Add a new key as the last line of ${SAVED_FILES.archiveKey}, ` +
    "and install that on all machines before you move it to the first line";
  throw new OperatorError("REFUSED", message);
}

async function checkCode(staged: SavedCluster): Promise<void> {
  readExtensions(savedExtensions(staged)).map(learnNames);
  const path = sharedVariables(staged)["BALSA_PROCEDURES"];
  const fault = path === undefined ? null : await proceduresFault(path);
  if (fault !== null)
    throw new OperatorError("REFUSED", `this machine cannot load the procedures: ${fault}`);
}

/** Returns the peer that has last moved from this archive to the one in the file, if any. */
async function movedPeers(from: string, file: MachineFile) {
  // The former archive may be gone.
  const move = await readMove(from).catch(() => null);
  const hasMoved = move?.to === file.record.archive;
  return peersOf(file).filter(({ address }) => hasMoved && address === move.address);
}

/** @throws BalsaError if `markMove` has marked the archive, or it has another key */
export async function requireOwnArchive({ dir, record }: SavedCluster): Promise<void> {
  const store = openStore(record.archive, undefined, join(dir, SAVED_FILES.archiveKey));
  const [cluster] = (await store.folders()).filter(isClusterId);
  try {
    if (cluster !== undefined) await listCopies(new Archive(store, cluster));
  } catch (error) {
    if (!(error instanceof ArchiveKeyError)) throw error;
    const message =
      `${store.name} has a backup that is not encrypted with the folder's keys. If it is another cluster's, ` +
      `choose an empty location with balsa renew --archive URL. Otherwise, ${SAVED_FILES.archiveKey} lacks a key`;
    throw new OperatorError("REFUSED", message, error);
  }
  if ((await readMove(record.archive)) === null) return;
  const message =
    `the cluster has moved its backup away from ${store.name}, so the folder is an old copy. Run ` +
    `balsa renew --archive URL with the new location. To use the old one anyway, delete its object "${MOVED}"`;
  throw new OperatorError("REFUSED", message);
}
