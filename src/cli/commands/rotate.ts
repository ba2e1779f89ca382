/** `balsa rotate`: replaces the CA, the archive's key and credentials, and all tokens. */

import type { Command } from "commander";
import { installText } from "../../deploy/folder/cluster-folder.ts";
import { type FolderChanges, parseArchive } from "../../deploy/folder/folder-changes.ts";
import type { RotationStep } from "../../deploy/folder/rotation.ts";
import { Rotator } from "../../deploy/folder/rotator.ts";
import { machinesText, SAVED_FILES } from "../../deploy/folder/saved-cluster.ts";
import { failLocally } from "../../model/operator.ts";
import { confirm } from "../confirm.ts";
import {
  bucketOptions,
  type FolderOptions,
  folderOptions,
  folderTask,
  UPDATE_COPY,
} from "../folder-options.ts";
import type { Output } from "../result.ts";
import { formatTable } from "../table.ts";
import { tokenIdOf } from "./user.ts";

interface RotateOptions extends FolderOptions, FolderChanges {
  readonly archive: string;
  readonly yes?: boolean;
}

const HELP = `
Run the four steps in order, and install on all machines after each of the first three.
Each step says what to do next, and is safe to repeat. The runbook: docs/operating/runbooks.md#a-secret-has-leaked`;

export function define(rotate: Command, output: Output): void {
  rotate.description("replace the CA, the archive's key and credentials, and all tokens");
  rotate.addHelpText("after", HELP);
  const add = (name: RotationStep, description: string, step: RotateStep) =>
    folderOptions(rotate.command(name).description(description)).action(async (options) => {
      await step(new Rotator(folderTask(options, output)), options, output).catch(failLocally);
    });
  const first = add("begin", "1. add a new CA, and start a new archive", begin);
  const archive = "an empty location for the backups from now on";
  bucketOptions(first.requiredOption("--archive <url>", archive, parseArchive));
  add("switch", "2. use certificates from the new CA", switchAuthority).option(
    "--yes",
    "do not ask",
  );
  add("distrust", "3. stop trusting the old CA", distrust);
  add("finish", "4. remove all earlier tokens", finish).option("--yes", "do not ask");
}

type RotateStep = (rotator: Rotator, options: RotateOptions, output: Output) => Promise<void>;

const begin: RotateStep = async (rotator, options, output) => {
  output.out([
    UPDATE_COPY,
    installText(await rotator.begin(options.archive, options)),
    "Then revoke the bucket's old keys, and deploy every client with both CAs. For an app, this prints such a URL:\n",
    "  balsa user token NAME --print-url\n",
    `Other clients need ${SAVED_FILES.certificates}/ca.pem. After that: balsa rotate switch\n`,
  ]);
};

const switchAuthority: RotateStep = async (rotator, { yes }, output) => {
  const saved = await rotator.switch(async ({ name }) => {
    const question =
      "clients that lack the new CA will be unable to connect. Continue only if all have been deployed with both CAs";
    if (yes !== true) await confirm(question, name, output);
  });
  output.out([UPDATE_COPY, installText(saved), "After that: balsa rotate distrust\n"]);
};

const distrust: RotateStep = async (rotator, _options, output) => {
  output.out([
    UPDATE_COPY,
    installText(await rotator.distrust()),
    "Then create new tokens with this folder, and deploy every client with its new token and only the new CA:\n",
    "  balsa user token NAME --print-url\n",
    "  balsa database token NAME --role ROLE\n",
    "After that: balsa rotate finish\n",
  ]);
};

const finish: RotateStep = async (rotator, { yes }, output) => {
  const { users, machines } = await rotator.finish(async ({ name }, outdated) => {
    const rows = outdated.map((token) => [token.owner, tokenIdOf(token)]);
    output.out(formatTable(["OWNER", "TOKEN"], rows));
    const question =
      "these tokens will be removed. Continue only if every client has a token from after the last step";
    if (yes !== true) await confirm(question, name, output);
  });
  output.out([
    "Nothing accepts the old CA, and only the new tokens work.\n",
    `Check that you know all users: ${users.map(({ name, role }) => `${name} (${role})`).join(", ")}\n`,
    `Check that you know all machines: ${machinesText(machines)}\n`,
    `The keys of earlier archives are in ${SAVED_FILES.formerKeys}. ${UPDATE_COPY}`,
  ]);
};
