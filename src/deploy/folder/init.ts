/** Creates the folder of a new cluster, with one file for each of its machines. */

import { randomBytes } from "node:crypto";
import { existsSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { copySeed } from "../../engine/shared/copies/import-database.ts";
import { withDatabaseFile } from "../../engine/shared/sqlite/database-file.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { checkAborted, type Operation, OperatorError } from "../../model/operator.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import { checkImport } from "../../recovery/seed-directories.ts";
import { createPrivateFile, fileSize, PRIVATE_DIRECTORY, renameDurably } from "../../std/files.ts";
import { shellWord } from "../../std/shell-command.ts";
import { addressIn } from "../kubernetes/addresses.ts";
import {
  ADMIN_CERTIFICATE,
  excludeFromImages,
  issueAdmin,
  saveCluster,
  writePrivateFile,
} from "./cluster-folder.ts";
import {
  applyChanges,
  type FolderChanges,
  warnOfUnusedVariables,
  writeArchiveKey,
} from "./folder-changes.ts";
import {
  type ClusterRecord,
  NO_HISTORY,
  SAVED_FILES,
  SAVED_FORMAT,
  type SavedCluster,
} from "./saved-cluster.ts";

export interface NewCluster extends FolderChanges {
  /** The folder to create, which names the cluster. */
  readonly dir: string;
  /** The URL, or false for a cluster in Kubernetes without a backup. */
  readonly archive?: string | false;
  /** The namespace, if the machines are pods. */
  readonly kubernetes?: string;
  /** An SQLite file with the first data. */
  readonly from?: string;
}

/** Leaves no folder if it fails or is aborted. @param names each machine's HOST:PORT */
export async function createFolder(
  names: readonly string[],
  options: NewCluster,
  operation: Operation,
): Promise<SavedCluster> {
  const { signal, onEvent } = operation;
  checkOptions(options);
  const namespace = options.kubernetes;
  const addresses = names.map((name) => addressIn({ namespace }, name));
  const dir = resolve(options.dir);
  requireNew(dir);
  const machines = addresses.map((address, at) => ({ id: at + 1, address }));
  if (machines.length < 3)
    onEvent({
      kind: "warning",
      text: "only a cluster of three or more machines survives the loss of one",
    });
  mkdirSync(dirname(dir), { recursive: true });
  // The folder appears only when it is complete.
  const part = mkdtempSync(`${dir}.part-`);
  const create = async () => {
    await writePrivateFile(join(part, ".gitignore"), "*\n");
    await writeArchiveKey(part);
    mkdirSync(join(part, SAVED_FILES.certificates), PRIVATE_DIRECTORY);
    await issueAdmin(part);
    const empty: ClusterRecord = {
      ...NO_HISTORY,
      format: SAVED_FORMAT,
      id: randomBytes(16).toString("hex"),
      name: basename(dir),
      writtenAtMs: 0,
      machines,
      nextId: machines.length + 1,
      archive: options.archive || "",
      namespace,
      extensions: [],
      optionalFiles: [],
      founding: { kind: "file" },
      certificate: ADMIN_CERTIFICATE,
    };
    const record = await applyChanges(part, empty, options);
    await saveSeed(part, machines.length, options, operation);
    await saveCluster(part, null, record);
    await checkAborted(signal);
    await renameDurably(part, dir);
    return record;
  };
  const record = await create().finally(() => rmSync(part, { recursive: true, force: true }));
  excludeFromImages(dir, onEvent);
  warnOfUnusedVariables({ dir, record }, onEvent);
  return { dir, record };
}

function checkOptions({ archive, kubernetes, from }: NewCluster): void {
  if (archive === undefined || (archive === false && kubernetes === undefined)) {
    const without = kubernetes === undefined ? "" : ", or choose to have none with --no-archive";
    throw new OperatorError(
      "INVALID_ARGUMENT",
      `name a location for the backup with --archive URL${without}`,
    );
  }
  if (kubernetes !== undefined && from !== undefined) {
    const advice = `leave out --from, and once the pods run, use balsa database import main ${shellWord(from)} --replace`;
    throw new OperatorError("INVALID_ARGUMENT", `a Secret is too small for a database: ${advice}`);
  }
}

function requireNew(dir: string): void {
  if (existsSync(SAVED_FILES.record) || existsSync(join(dir, SAVED_FILES.record))) {
    const existing = existsSync(SAVED_FILES.record) ? resolve(".") : dir;
    const message =
      `${existing} already has a cluster's keys, which are never replaced. balsa renew writes its ` +
      "machines' files again. For another cluster, run balsa init outside that folder, with another --dir";
    throw new OperatorError("REFUSED", message);
  }
  if (existsSync(dir))
    throw new OperatorError("REFUSED", `${dir} already exists: name a new folder with --dir`);
}

/** An empty cluster gets a seed too, because only a seeded node may form a cluster. */
async function saveSeed(
  dir: string,
  copies: number,
  { from, addedExtensions: extension = [] }: NewCluster,
  { signal, onEvent }: Operation,
): Promise<void> {
  const seed = join(dir, SAVED_FILES.seed);
  if (from === undefined) {
    createPrivateFile(seed);
    withDatabaseFile(seed, {}, (file) => file.exec("CREATE TABLE t (a); DROP TABLE t; VACUUM"));
    return;
  }
  await requireLocalSpace(dir, (copies + 1) * fileSize(from), "choose another --dir");
  const show = (done: number, total: number) =>
    onEvent({ kind: "progress", progress: { step: "copying", done, total } });
  await copySeed(from, [seed], show, signal);
  // The extensions are built for the machines, which check the file again.
  if (extension.length > 0 && process.platform !== "linux") return;
  checkImport(from, seed, readExtensions(extension).map(learnNames), onEvent);
}
