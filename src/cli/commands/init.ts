/** `balsa init`: creates the folder of a new cluster, with one file for each of its machines. */

import { randomBytes } from "node:crypto";
import { existsSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { basename, dirname, join, relative, resolve } from "node:path";
import { type Command, InvalidArgumentError } from "commander";
import {
  ADMIN_CERTIFICATE,
  excludeFromImages,
  installText,
  issueAdmin,
  parseMachines,
  saveCluster,
  writePrivateFile,
} from "../../deploy/folder/cluster-folder.ts";
import {
  applyChanges,
  changeOptions,
  type FolderChanges,
  parseArchive,
  writeArchiveKey,
} from "../../deploy/folder/folder-changes.ts";
import {
  type ClusterRecord,
  NO_HISTORY,
  SAVED_FILES,
  SAVED_FORMAT,
} from "../../deploy/folder/saved-cluster.ts";
import { addressIn } from "../../deploy/kubernetes/addresses.ts";
import { copySeed } from "../../engine/shared/copies/import-database.ts";
import { withDatabaseFile } from "../../engine/shared/sqlite/database-file.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import { checkImport } from "../../recovery/seed-directories.ts";
import { createPrivateFile, fileSize, PRIVATE_DIRECTORY, renameDurably } from "../../std/files.ts";
import { shellWord } from "../../std/shell-command.ts";
import { CliError, EXIT, failLocally, type Output, showEvents } from "../result.ts";
import { checkInterrupt, withInterrupt } from "../shutdown.ts";

interface InitOptions extends FolderChanges {
  readonly dir: string;
  readonly archive?: string | false;
  readonly kubernetes?: string;
  readonly from?: string;
}

export function define(command: Command, output: Output): void {
  command
    .description("prepare a production cluster: write one file for each machine")
    .argument("<machines...>", "host names, usually three; the default port is 4001", parseMachines)
    .option(
      "--archive <url>",
      "an empty location for the encrypted backup: s3://BUCKET/PREFIX?region=REGION, or file:///DIR that all machines share",
      parseArchive,
    )
    .option(
      "--kubernetes <namespace>",
      "run the machines as pods, with the Helm chart",
      parseNamespace,
    )
    .option("--no-archive", "with --kubernetes: run without any backup")
    .option("--from <file>", "SQLite file with the first data (default: an empty database)")
    .option("--dir <folder>", "new folder for the files, which names the cluster", "production");
  changeOptions(command)
    .addHelpText("after", "\nExample: balsa init db-1 db-2 db-3 --archive s3://backups/shop")
    .action((addresses, options) => init(addresses, options, output).catch(failLocally));
}

function parseNamespace(text: string): string {
  if (/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/.test(text)) return text;
  throw new InvalidArgumentError("Expected the name of a namespace, such as shop.");
}

function checkOptions({ archive, kubernetes, from }: InitOptions): void {
  if (archive === undefined || (archive === false && kubernetes === undefined)) {
    const without = kubernetes === undefined ? "" : ", or choose to have none with --no-archive";
    throw new CliError(EXIT.usage, `name a location for the backup with --archive URL${without}`);
  }
  if (kubernetes !== undefined && from !== undefined) {
    const advice = `leave out --from, and once the pods run, use balsa database import main ${shellWord(from)} --replace`;
    throw new CliError(EXIT.usage, `a Secret is too small for a database: ${advice}`);
  }
}

async function init(names: string[], options: InitOptions, output: Output): Promise<void> {
  checkOptions(options);
  const namespace = options.kubernetes;
  const addresses = names.map((name) => addressIn({ namespace }, name));
  const dir = resolve(options.dir);
  requireNew(dir);
  const machines = addresses.map((address, at) => ({ id: at + 1, address }));
  if (machines.length < 3)
    output.err("warning: only a cluster of three or more machines survives the loss of one\n");
  mkdirSync(dirname(dir), { recursive: true });
  // The folder appears only when it is complete.
  const part = mkdtempSync(`${dir}.part-`);
  const create = async (signal: AbortSignal) => {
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
    await saveSeed(part, machines.length, options, output, signal);
    await saveCluster(part, null, record);
    await checkInterrupt(signal);
    await renameDurably(part, dir);
    return record;
  };
  const record = await withInterrupt("no folder was created", create, async () =>
    rmSync(part, { recursive: true, force: true }),
  );
  excludeFromImages(dir, output);
  const folder = shellWord(relative(".", dir));
  output.out([
    `Keep a copy of ${folder} away from the machines and the archive, for example in a password manager.\n`,
    `Without its ${SAVED_FILES.archiveKey} no backup can be read, ` +
      `and without ${SAVED_FILES.certificates}/ca.key no machine can be added.\n`,
    "Anyone who has the folder, or a machine's file, can read and change all data.\n",
    "\n",
    installText({ dir, record }),
  ]);
}

function requireNew(dir: string): void {
  if (existsSync(SAVED_FILES.record) || existsSync(join(dir, SAVED_FILES.record))) {
    const existing = existsSync(SAVED_FILES.record) ? resolve(".") : dir;
    const message =
      `${existing} already has a cluster's keys, which are never replaced. balsa renew writes its ` +
      "machines' files again. For another cluster, run balsa init outside that folder, with another --dir";
    throw new CliError(EXIT.failed, message);
  }
  if (existsSync(dir))
    throw new CliError(EXIT.failed, `${dir} already exists: name a new folder with --dir`);
}

/** An empty cluster gets a seed too, because only a seeded node may form a cluster. */
async function saveSeed(
  dir: string,
  copies: number,
  { from, addedExtensions: extension = [] }: InitOptions,
  output: Output,
  signal: AbortSignal,
): Promise<void> {
  const seed = join(dir, SAVED_FILES.seed);
  if (from === undefined) {
    createPrivateFile(seed);
    withDatabaseFile(seed, {}, (file) => file.exec("CREATE TABLE t (a); DROP TABLE t; VACUUM"));
    return;
  }
  await requireLocalSpace(dir, (copies + 1) * fileSize(from), "choose another --dir");
  const show = (done: number, total: number) => output.progress({ step: "copying", done, total });
  await copySeed(from, [seed], show, signal);
  // The extensions are built for the machines, which check the file again.
  if (extension.length > 0 && process.platform !== "linux") return;
  checkImport(from, seed, readExtensions(extension).map(learnNames), showEvents(output));
}
