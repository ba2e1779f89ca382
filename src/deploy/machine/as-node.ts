/**
 * The child process in which `balsa install` uses the file's credentials and code, and its checks.
 * It has the node's user and environment, so a malicious file gets only that user's access.
 */

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { dirname, join } from "node:path";
import { Archive, isClusterId } from "../../archive/archive.ts";
import { listRecentCopies } from "../../archive/coverage.ts";
import { MOVED } from "../../archive/departure.ts";
import { ArchiveKeyError } from "../../archive/encryption/archive-keys.ts";
import { openStore } from "../../archive/open-store.ts";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { OperatorError } from "../../model/operator.ts";
import { type FolderMark, readMove } from "../folder/archive-marks.ts";
import { sharedVariables } from "../folder/configuration.ts";
import { proceduresFault } from "../folder/folder-changes.ts";
import { type MachineFile, readMachineFile } from "../folder/machine-file.ts";
import {
  type ClusterRecord,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
} from "../folder/saved-cluster.ts";
import { type Account, programPaths, USER } from "./installation.ts";
import { peersOf } from "./preflight.ts";

export interface NodeTask {
  /** A folder with the file's keys, certificates and code. */
  readonly stagedDir: string;
  readonly dataDir: string;
  readonly hasData: boolean;
  /** The installed configuration, if it is from the same `balsa init` or `balsa rebuild`. */
  readonly foundedIn: string | null;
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

export interface ChildOutcome {
  /** Whether the installation may continue. If not, the child has printed the reason. */
  readonly isPrepared: boolean;
  /** The status with which the child has exited, or null if it was stopped. */
  readonly status: number | null;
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
 * Runs `prepareAsNode` (install-steps.ts) in a child process, which prints its own messages.
 *
 * @param account the child's user, or null for the current one
 */
export async function runAsNode(
  file: MachineFile,
  task: NodeTask,
  account: Account | null,
  signal: AbortSignal,
): Promise<ChildOutcome> {
  const shared = Object.entries(sharedVariables({ dir: task.stagedDir, record: file.record }));
  // The node does not see this shell's variables, and a service has no home directory either.
  const { PATH, HOME } = process.env;
  const inherited = { PATH, HOME: account === null ? HOME : task.stagedDir };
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
  signal.addEventListener("abort", stop);
  const [code, ending] = await once(child, "close");
  signal.removeEventListener("abort", stop);
  if (code === null && !child.killed) {
    const message = `the checks have ended with ${ending}: is each extension built for this machine?`;
    throw new OperatorError("REFUSED", message);
  }
  return { status: code, isPrepared: isPrepared && !child.killed };
}

/** The child's side of `runAsNode`, which tells the parent to continue if `prepare` succeeds. */
export async function answerParent(prepare: (file: MachineFile) => Promise<void>): Promise<void> {
  process.on("disconnect", () => process.kill(process.pid));
  await prepare(readMachineFile(FILE_DESCRIPTOR, "the file"));
  await new Promise((resolve) => process.send?.("prepared", undefined, {}, resolve));
}

/** Refuses a key that a machine has never had, unless another machine already encrypts with it. */
export function requireKnownKey({ revisions }: ClusterRecord, mark: FolderMark | null): void {
  if (mark?.revision === revisions.at(-1)) return;
  const message =
    `the other nodes could not read what this one encrypts. Add a new key as the last line of ${SAVED_FILES.archiveKey}, ` +
    "and install that on all machines before you move it to the first line";
  throw new OperatorError("REFUSED", message);
}

export async function checkCode(staged: SavedCluster): Promise<void> {
  readExtensions(savedExtensions(staged)).map(learnNames);
  const path = sharedVariables(staged)["BALSA_PROCEDURES"];
  const fault = path === undefined ? null : await proceduresFault(path);
  if (fault !== null)
    throw new OperatorError("REFUSED", `this machine cannot load the procedures: ${fault}`);
}

/** Returns the peer that has last moved from this archive to the one in the file, if any. */
export async function movedPeers(from: string, file: MachineFile) {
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
    if (cluster !== undefined) await listRecentCopies(new Archive(store, cluster), new Map(), 0);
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
