/** The four steps that replace the CA, the archive's key and credentials, and all tokens. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { REFUSALS } from "../../client/admin/health.ts";
import { type ClusterAdmin, connect } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import type { OwnTlsOptions } from "../../tls/credentials.ts";
import { withConnection } from "./cluster-check.ts";
import {
  compareWithArchive,
  type FolderTask,
  folderConnection,
  installText,
  issueAdmin,
  saveCluster,
  strangersIn,
  withFolderAdmin,
  withRunningMembers,
} from "./cluster-folder.ts";
import { applyChanges, type FolderChanges, replaceArchiveKey } from "./folder-changes.ts";
import { Rotation, type RotationStep } from "./rotation.ts";
import {
  type ClusterRecord,
  machinesText,
  SAVED_FILES,
  type SavedCluster,
} from "./saved-cluster.ts";
import { readSettingsFile } from "./settings-files.ts";

interface OwnedToken {
  /** Such as `user ann`. */
  readonly owner: string;
  readonly sha256: string;
}

/** A thief who has an administrator's token can create others while they are being removed. */
const REMOVAL_ROUNDS_MAX = 20;

export class Rotator {
  readonly #task: FolderTask;
  readonly #saved: SavedCluster;
  readonly #rotation: Rotation;

  constructor(task: FolderTask) {
    this.#task = task;
    this.#saved = task.saved;
    this.#rotation = new Rotation(task.saved.dir);
  }

  /** Adds a new CA, and starts a new archive. */
  async begin(archive: string, changes: FolderChanges): Promise<SavedCluster> {
    const [{ dir, record: before }, rotation] = [this.#saved, this.#rotation];
    rotation.requireNext("begin");
    const isMoved = archive === before.archive;
    if (!rotation.has("begin") && isMoved) {
      const message =
        "--archive must be a new location, because the old key can forge objects in the old one";
      throw new OperatorError("INVALID_ARGUMENT", message);
    }
    const read = (path: string | undefined) => path && existsSync(path) && readSettingsFile(path);
    const hasCredentials = before.optionalFiles.includes(SAVED_FILES.archiveCredentials);
    const old = read(join(dir, SAVED_FILES.archiveCredentials));
    const keepsCredentials = [undefined, old].includes(read(changes.archiveCredentials));
    if (!rotation.isStarted && hasCredentials && archive.startsWith("s3:") && keepsCredentials) {
      const message =
        "create new keys for the bucket, and pass them with --archive-credentials FILE";
      throw new OperatorError("INVALID_ARGUMENT", message);
    }
    await issueAdmin(dir);
    await compareWithArchive(this.#task);
    const current = await this.#withKnownMembers();
    const record = await applyChanges(dir, { ...current, archive }, changes);
    await rotation.begin();
    if (!isMoved) await replaceArchiveKey(dir, before.archive);
    return this.#save(record);
  }

  /** Uses certificates from the new CA, unless `approve` throws. */
  async switch(approve: (record: ClusterRecord) => Promise<void>): Promise<SavedCluster> {
    const rotation = this.#rotation;
    rotation.requireNext("switch");
    const record = await this.#requireInstalled(
      "begin",
      await rotation.administrator("both", "new"),
      true,
    );
    if (!rotation.has("switch")) await approve(record);
    await rotation.switch();
    return this.#save(record);
  }

  /** Stops trusting the old CA. */
  async distrust(): Promise<SavedCluster> {
    const rotation = this.#rotation;
    rotation.requireNext("distrust");
    const record = await this.#requireInstalled(
      "switch",
      await rotation.administrator("new", "new"),
      true,
    );
    await rotation.distrust();
    return this.#save(record);
  }

  /** Removes all earlier tokens, unless `approve` throws. @returns the users and machines */
  async finish(approve: (record: ClusterRecord, outdated: readonly OwnedToken[]) => Promise<void>) {
    const rotation = this.#rotation;
    rotation.requireNext("finish");
    await this.#requireInstalled("switch", await rotation.administrator("new", "new"), true);
    const record = await this.#requireInstalled(
      "distrust",
      await rotation.administrator("new", "old"),
      false,
    );
    return withFolderAdmin(this.#task, async (admin) => {
      await admin.flushArchive();
      const outdated = await this.#outdatedTokens(admin);
      if (outdated.length > 0) await approve(record, outdated);
      await this.#removeTokens(admin);
      const users = await admin.users();
      rotation.finish();
      return { users, machines: record.machines };
    });
  }

  /** @throws BalsaError if the cluster has a member that must not get the new secrets unasked */
  async #withKnownMembers(): Promise<ClusterRecord> {
    const record = await withRunningMembers(this.#task);
    const strangers = machinesText(strangersIn(record, this.#saved.record));
    if (strangers === "") return record;
    const message =
      `the cluster has the machine ${strangers}, which this folder has not added. ` +
      "If it is not yours, remove it with balsa machine remove. If it is, run balsa renew first";
    throw new OperatorError("REFUSED", message);
  }

  async #save(record: ClusterRecord): Promise<SavedCluster> {
    const { dir, record: before } = this.#saved;
    await issueAdmin(dir);
    await saveCluster(dir, before, record);
    return { dir, record };
  }

  /**
   * Requires that every member accepts a connection with these files, or that none does.
   *
   * @returns the record with the current members
   */
  async #requireInstalled(step: RotationStep, tls: OwnTlsOptions, accepts: boolean) {
    await issueAdmin(this.#saved.dir);
    const record = await this.#withKnownMembers();
    const connection = folderConnection({ ...this.#task, saved: { ...this.#saved, record } }, tls);
    const { nodes } = await withConnection(connection, (admin) => admin.patientStatus());
    // A node that does not respond proves neither.
    const missing = record.machines.filter(({ id, address }) =>
      accepts
        ? !nodes.some(({ status }) => status?.id === id)
        : !nodes.some(
            ({ endpoint, error }) => endpoint === address && REFUSALS.includes(`${error?.code}`),
          ),
    );
    if (missing.length === 0) return record;
    throw new OperatorError("REFUSED", [
      `balsa rotate ${step} is not in effect on ${machinesText(missing)}. If a machine is dead, replace or remove it.\n`,
      installText(this.#saved, missing),
    ]);
  }

  /** Lists the tokens that were not created with this folder after the old CA was dropped. */
  async #outdatedTokens(admin: ClusterAdmin): Promise<OwnedToken[]> {
    await using db = connect(folderConnection(this.#task));
    const all = [];
    for (const name of await db.databases.list())
      for (const { sha256 } of await admin.databaseTokens(name))
        all.push({ owner: `database ${name}`, sha256 });
    for (const { name, tokens } of await admin.users())
      for (const { sha256 } of tokens) all.push({ owner: `user ${name}`, sha256 });
    const kept = this.#rotation.newTokens;
    return all.filter(({ sha256 }) => !kept.has(sha256));
  }

  /** Removes the users' tokens first, since only they can create others. */
  async #removeTokens(admin: ClusterAdmin): Promise<void> {
    // The first round may have read a database's tokens before a thief added one.
    for (let round = 0, clean = 0; clean < 2; round += 1) {
      if (round > REMOVAL_ROUNDS_MAX) {
        const message =
          "someone keeps creating tokens: block their network access, and repeat the command";
        throw new OperatorError("REFUSED", message);
      }
      const outdated = await this.#outdatedTokens(admin);
      clean = outdated.length === 0 ? clean + 1 : 0;
      for (const { sha256 } of outdated.reverse()) await admin.removeToken(sha256);
    }
  }
}
