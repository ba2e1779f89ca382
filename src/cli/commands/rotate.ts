/** `balsa rotate`: replaces the CA, the archive's key and credentials, and all tokens. */

import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Command } from "commander";
import { REFUSALS } from "../../client/admin/health.ts";
import { type ClusterAdmin, connect } from "../../client/index.ts";
import {
  compareWithArchive,
  type FolderOptions,
  folderConnection,
  folderOf,
  folderOptions,
  installText,
  issueAdmin,
  saveCluster,
  strangersIn,
  UPDATE_COPY,
  withFolderAdmin,
  withRunningMembers,
} from "../../deploy/folder/cluster-folder.ts";
import {
  applyChanges,
  bucketOptions,
  type FolderChanges,
  parseArchive,
  replaceArchiveKey,
} from "../../deploy/folder/folder-changes.ts";
import { Rotation, type RotationStep } from "../../deploy/folder/rotation.ts";
import {
  type ClusterRecord,
  machinesText,
  SAVED_FILES,
  type SavedCluster,
} from "../../deploy/folder/saved-cluster.ts";
import type { OwnTlsOptions } from "../../tls/credentials.ts";
import { confirm } from "../confirm.ts";
import { clientOptions, withAdmin } from "../connection-options.ts";
import { CliError, EXIT, failLocally, type Output } from "../result.ts";
import { formatTable } from "../table.ts";
import { tokenIdOf } from "./user.ts";

interface RotateOptions extends FolderOptions, FolderChanges {
  readonly archive: string;
  readonly yes?: boolean;
}

const HELP = `
Run the four steps in order, and install on all machines after each of the first three.
Each step says what to do next, and is safe to repeat. The runbook: docs/operating/runbooks.md#a-secret-has-leaked`;

/** A thief who has an administrator's token can create others while they are being removed. */
const REMOVAL_ROUNDS_MAX = 20;

export function define(rotate: Command, output: Output): void {
  rotate.description("replace the CA, the archive's key and credentials, and all tokens");
  rotate.addHelpText("after", HELP);
  const add = (name: RotationStep, description: string, step: (run: Rotator) => Promise<void>) =>
    folderOptions(rotate.command(name).description(description)).action(async (options) => {
      await step(new Rotator(options, output)).catch(failLocally);
    });
  const begin = add("begin", "1. add a new CA, and start a new archive", (run) => run.begin());
  const archive = "an empty location for the backups from now on";
  bucketOptions(begin.requiredOption("--archive <url>", archive, parseArchive));
  add("switch", "2. use certificates from the new CA", (run) => run.switch()).option(
    "--yes",
    "do not ask",
  );
  add("distrust", "3. stop trusting the old CA", (run) => run.distrust());
  add("finish", "4. remove all earlier tokens", (run) => run.finish()).option(
    "--yes",
    "do not ask",
  );
}

class Rotator {
  readonly #options: RotateOptions;
  readonly #output: Output;
  readonly #saved: SavedCluster;
  readonly #rotation: Rotation;

  constructor(options: RotateOptions, output: Output) {
    this.#options = options;
    this.#output = output;
    this.#saved = folderOf(options);
    this.#rotation = new Rotation(this.#saved.dir);
  }

  async begin(): Promise<void> {
    const [{ dir, record: before }, rotation] = [this.#saved, this.#rotation];
    const { archive, archiveCredentials } = this.#options;
    rotation.requireNext("begin");
    const isMoved = archive === before.archive;
    if (!rotation.has("begin") && isMoved) {
      const message =
        "--archive must be a new location, because the old key can forge objects in the old one";
      throw new CliError(EXIT.usage, message);
    }
    const read = (path: string | undefined) =>
      path && existsSync(path) && readFileSync(path, "utf8");
    const hasCredentials = before.optionalFiles.includes(SAVED_FILES.archiveCredentials);
    const old = read(join(dir, SAVED_FILES.archiveCredentials));
    const keepsCredentials = [undefined, old].includes(read(archiveCredentials));
    if (!rotation.isStarted && hasCredentials && archive.startsWith("s3:") && keepsCredentials) {
      const message =
        "create new keys for the bucket, and pass them with --archive-credentials FILE";
      throw new CliError(EXIT.usage, message);
    }
    await issueAdmin(dir);
    await compareWithArchive(this.#saved, this.#output);
    const current = await this.#withKnownMembers();
    const record = await applyChanges(dir, { ...current, archive }, this.#options);
    await rotation.begin();
    if (!isMoved) await replaceArchiveKey(dir, before.archive);
    await this.#save(record, [
      "Then revoke the bucket's old keys, and deploy every client with both CAs. For an app, this prints such a URL:\n",
      "  balsa user token NAME --print-url\n",
      `Other clients need ${SAVED_FILES.certificates}/ca.pem. After that: balsa rotate switch\n`,
    ]);
  }

  async switch(): Promise<void> {
    const rotation = this.#rotation;
    rotation.requireNext("switch");
    const record = await this.#requireInstalled(
      "begin",
      await rotation.administrator("both", "new"),
      true,
    );
    if (!rotation.has("switch") && this.#options.yes !== true) {
      const question =
        "clients that lack the new CA will be unable to connect. Continue only if all have been deployed with both CAs";
      await confirm(question, record.name, this.#output);
    }
    await rotation.switch();
    await this.#save(record, ["After that: balsa rotate distrust\n"]);
  }

  async distrust(): Promise<void> {
    const rotation = this.#rotation;
    rotation.requireNext("distrust");
    const record = await this.#requireInstalled(
      "switch",
      await rotation.administrator("new", "new"),
      true,
    );
    await rotation.distrust();
    await this.#save(record, [
      "Then create new tokens with this folder, and deploy every client with its new token and only the new CA:\n",
      "  balsa user token NAME --print-url\n",
      "  balsa database token NAME --role ROLE\n",
      "After that: balsa rotate finish\n",
    ]);
  }

  async finish(): Promise<void> {
    const [rotation, output] = [this.#rotation, this.#output];
    rotation.requireNext("finish");
    await this.#requireInstalled("switch", await rotation.administrator("new", "new"), true);
    const record = await this.#requireInstalled(
      "distrust",
      await rotation.administrator("new", "old"),
      false,
    );
    await withFolderAdmin(this.#saved, this.#options, async (admin) => {
      await admin.flushArchive();
      const outdated = await this.#outdatedTokens(admin);
      if (outdated.length > 0) {
        const rows = outdated.map((token) => [token.owner, tokenIdOf(token)]);
        output.out(formatTable(["OWNER", "TOKEN"], rows));
        const question =
          "these tokens will be removed. Continue only if every client has a token from after the last step";
        if (this.#options.yes !== true) await confirm(question, record.name, output);
      }
      await this.#removeTokens(admin);
      const users = (await admin.users()).map(({ name, role }) => `${name} (${role})`);
      rotation.finish();
      output.out([
        "Nothing accepts the old CA, and only the new tokens work.\n",
        `Check that you know all users: ${users.join(", ")}\n`,
        `Check that you know all machines: ${machinesText(record.machines)}\n`,
        `The keys of earlier archives are in ${SAVED_FILES.formerKeys}. ${UPDATE_COPY}`,
      ]);
    });
  }

  /** @throws CliError if the cluster has a member that must not get the new secrets unasked */
  async #withKnownMembers(): Promise<ClusterRecord> {
    const record = await withRunningMembers(this.#saved, this.#options, this.#output);
    const strangers = machinesText(strangersIn(record, this.#saved.record));
    if (strangers === "") return record;
    const message =
      `the cluster has the machine ${strangers}, which this folder has not added. ` +
      "If it is not yours, remove it with balsa machine remove. If it is, run balsa renew first";
    throw new CliError(EXIT.failed, message);
  }

  async #save(record: ClusterRecord, next: readonly string[]): Promise<void> {
    const { dir, record: before } = this.#saved;
    await issueAdmin(dir);
    await saveCluster(dir, before, record);
    this.#output.out([UPDATE_COPY, installText({ dir, record }), next]);
  }

  /**
   * Requires that every member accepts a connection with these files, or that none does.
   *
   * @returns the record with the current members
   */
  async #requireInstalled(step: RotationStep, tls: OwnTlsOptions, accepts: boolean) {
    await issueAdmin(this.#saved.dir);
    const record = await this.#withKnownMembers();
    const connection = folderConnection({ ...this.#saved, record }, this.#options, tls);
    const { nodes } = await withAdmin(connection, (admin) => admin.patientStatus());
    // A node that does not respond proves neither.
    const missing = record.machines.filter(({ id, address }) =>
      accepts
        ? !nodes.some(({ status }) => status?.id === id)
        : !nodes.some(
            ({ endpoint, error }) => endpoint === address && REFUSALS.includes(`${error?.code}`),
          ),
    );
    if (missing.length === 0) return record;
    throw new CliError(EXIT.failed, [
      `balsa rotate ${step} is not in effect on ${machinesText(missing)}. If a machine is dead, replace or remove it.\n`,
      installText(this.#saved, missing),
    ]);
  }

  /** Lists the tokens that were not created with this folder after the old CA was dropped. */
  async #outdatedTokens(admin: ClusterAdmin) {
    await using db = connect(clientOptions(folderConnection(this.#saved, this.#options)));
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
        throw new CliError(EXIT.failed, message);
      }
      const outdated = await this.#outdatedTokens(admin);
      clean = outdated.length === 0 ? clean + 1 : 0;
      for (const { sha256 } of outdated.reverse()) await admin.removeToken(sha256);
    }
  }
}
