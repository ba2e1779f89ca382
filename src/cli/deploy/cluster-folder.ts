/** Changes the folder of `balsa init`, which holds a cluster's CA and a file for each machine. */

import { X509Certificate } from "node:crypto";
import { chmodSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import { type Command, InvalidArgumentError, Option } from "commander";
import { openStore } from "../../archive/open-store.ts";
import type { ClusterAdmin, MemberStatus } from "../../client/index.ts";
import { toAddress } from "../../client/options.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { PRIVATE_FILE, syncPath } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { certificateOf, writeCertificates } from "../../tls/certificate-files.ts";
import { hostsOf } from "../../tls/identity.ts";
import { withAdmin } from "../connection-options.ts";
import { renameDurably } from "../files.ts";
import { DAY_MS, parseInteger, shellWord } from "../options.ts";
import { CliError, EXIT } from "../result.ts";
import {
  type ClusterRecord,
  type ContextOptions,
  contextOption,
  type Machine,
  possibleAddresses,
  SAVED_FILES,
  type SavedCluster,
  savedTls,
} from "../saved-cluster.ts";
import { writeMachineFile } from "./machine-file.ts";

export const SEED_FILE = "seed.db";
export const ADMIN_CERTIFICATE = "client-admin";
const CERTIFICATE_DAYS = 365;

export interface FolderOptions extends ContextOptions {
  readonly deadlineMs: number;
}

/** Adds the options of a command that changes the folder. */
export function folderOptions(command: Command): Command {
  return command
    .addOption(contextOption())
    .option("--deadline-ms <ms>", "time limit for the cluster", parseInteger(1, DAY_MS), 10_000);
}

/** @throws CliError unless the command has a folder with a CA */
export function folderOf({ saved }: FolderOptions): SavedCluster {
  if (saved?.record.certificate !== ADMIN_CERTIFICATE) {
    const message =
      "run this command in the folder that balsa init made, or name that folder with --context";
    throw new CliError(EXIT.usage, message);
  }
  const certificates = ["ca.pem", "ca.key"].map((name) => join(SAVED_FILES.certificates, name));
  for (const name of [...certificates, SAVED_FILES.archiveKey]) {
    const path = join(saved.dir, name);
    if (!existsSync(path))
      throw new CliError(
        EXIT.failed,
        `${path} is missing: get it back from your copy of the folder`,
      );
  }
  return saved;
}

export function withFolderAdmin<T>(
  saved: SavedCluster,
  { deadlineMs }: FolderOptions,
  run: (admin: ClusterAdmin) => Promise<T>,
): Promise<T> {
  const { ca: tlsCa, cert: tlsCert, key: tlsKey } = savedTls(saved);
  const endpoints = possibleAddresses(saved.record);
  return withAdmin({ endpoints, deadlineMs, tlsCa, tlsCert, tlsKey }, run);
}

/** Parses `HOST` or `HOST:PORT` into `HOST:PORT`. */
export function parseMachine(text: string): string {
  const address = toAddress(text.toLowerCase());
  if (address !== null && !/^[.-]|\.(db|balsa|tgz|sqlite3?):/.test(address)) return address;
  throw new InvalidArgumentError("Expected a machine's name, such as db-1 or db-1:4001.");
}

/** Parses a repeated argument with `parseMachine`. */
export function parseMachines(text: string, before: readonly string[] = []): string[] {
  const address = parseMachine(text);
  if (before.includes(address)) throw new InvalidArgumentError(`${text} is listed twice.`);
  return [...before, address];
}

/** Validates an archive's URL, and adds a region that the machines would not know otherwise. */
export function parseArchive(text: string): string {
  try {
    openStore(text);
  } catch (error) {
    // Commander would quote the argument, which may contain credentials.
    throw new CliError(EXIT.usage, (error as Error).message);
  }
  const region = process.env["AWS_REGION"];
  if (!text.startsWith("s3:") || !region || /[?&]region=/.test(text)) return text;
  return `${text}${text.includes("?") ? "&" : "?"}region=${region}`;
}

export function credentialsOption(): Option {
  const text =
    "give the machines this file of AWS credentials, with one [default] profile (default: their IAM role)";
  return new Option("--archive-credentials <file>", text);
}

/** Copies credentials into the folder, unless the file also has those of other profiles. */
export async function saveCredentials(dir: string, path: string): Promise<void> {
  const text = existsSync(path) ? readFileSync(path, "utf8") : "";
  const profiles = text.match(/^\s*\[.*/gm)?.map((line) => line.trim());
  const hasKeys =
    /^\s*aws_access_key_id\s*=/m.test(text) && /^\s*aws_secret_access_key/m.test(text);
  if (profiles?.join() !== "[default]" || !hasKeys) {
    const message =
      "--archive-credentials needs a file with these lines, and no other profile:\n" +
      "[default]\naws_access_key_id = …\naws_secret_access_key = …";
    throw new CliError(EXIT.usage, linesOf(message));
  }
  await writePrivateFile(join(dir, SAVED_FILES.archiveCredentials), text);
}

export async function writePrivateFile(path: string, content: string | Buffer): Promise<void> {
  writeFileSync(`${path}.part`, content, { mode: PRIVATE_FILE });
  await renameDurably(`${path}.part`, path);
}

/** Returns the record of a cluster that is running with these members. */
export function withMembers(
  record: ClusterRecord,
  members: readonly Pick<MemberStatus, "id" | "address">[],
): ClusterRecord {
  const machines = members.flatMap(({ id, address }) => {
    const known = address ?? record.machines.find((one) => one.id === id)?.address;
    return known === undefined ? [] : { id, address: known };
  });
  const nextId = Math.max(record.nextId, ...members.map(({ id }) => id + 1));
  return { ...record, machines, nextId, founding: null };
}

/** Issues the administrator's certificate, and creates the CA if the folder has none. */
export function issueAdmin(dir: string): Promise<void> {
  return issue(dir, [], ["admin"]);
}

async function issue(folder: string, machines: readonly Machine[], clients: string[] = []) {
  const dir = join(folder, SAVED_FILES.certificates);
  // `balsa cert` may have added names, such as a load balancer's.
  const hostsFor = ({ id, address }: Machine) => {
    const { cert } = certificateOf(dir, `node-${id}`);
    const earlier = existsSync(cert) ? hostsOf(new X509Certificate(readFileSync(cert))) : [];
    return [parseAddress(address).host, ...earlier];
  };
  const nodes = new Map(machines.map((machine) => [machine.id, hostsFor(machine)]));
  for (const { path } of await writeCertificates({ dir, nodes, clients, days: CERTIFICATE_DAYS })) {
    chmodSync(path, PRIVATE_FILE);
    for (const file of [path, path.replace(/pem$/, "key")]) await syncPath(file);
  }
  await syncPath(dir);
}

/**
 * Stores the record, and writes the files of the given machines with new certificates. Deletes the
 * files of former machines, and a seed that is no longer needed.
 *
 * @returns the paths of the machines' files
 */
export async function saveCluster(
  dir: string,
  before: ClusterRecord | null,
  changed: ClusterRecord,
  machines: readonly Machine[],
): Promise<string[]> {
  const record = { ...changed, writtenAtMs: Math.max(Date.now(), changed.writtenAtMs + 1) };
  await writePrivateFile(join(dir, SAVED_FILES.record), `${JSON.stringify(record, null, 2)}\n`);
  for (const former of before?.machines ?? []) {
    if (record.machines.some(({ id }) => id === former.id)) continue;
    const own = ["pem", "key"].map((end) => `${SAVED_FILES.certificates}/node-${former.id}.${end}`);
    for (const name of [fileNameOf(former), ...own]) rmSync(join(dir, name), { force: true });
  }
  const seed = record.founding?.kind === "file" ? join(dir, SEED_FILE) : null;
  if (seed === null) rmSync(join(dir, SEED_FILE), { force: true });
  await issue(dir, machines);
  const paths: string[] = [];
  for (const machine of machines) {
    const certificate = `node-${machine.id}`;
    const names = [
      ...["ca.pem", `${certificate}.pem`, `${certificate}.key`].map(
        (name) => `${SAVED_FILES.certificates}/${name}`,
      ),
      SAVED_FILES.archiveKey,
      ...[SAVED_FILES.archiveCredentials].filter((name) => existsSync(join(dir, name))),
      ...record.extensions.map(({ path }) => path),
    ];
    const files = Object.fromEntries(
      names.map((name) => [name, readFileSync(join(dir, name), "base64")]),
    );
    const path = join(dir, fileNameOf(machine));
    await writeMachineFile(path, { machine, record: { ...record, certificate }, files }, seed);
    paths.push(path);
  }
  return paths;
}

function fileNameOf({ address }: Machine): string {
  return `${address
    .replace(/:4001$/, "")
    .replace(/[[\]]/g, "")
    .replaceAll(":", "-")}.balsa`;
}

export const UPDATE_COPY = "Update your safe copy of the folder.\n";

/** Tells the user what to do with the machines' files. */
export function installText(dir: string, machines: readonly Machine[]): string[] {
  const lines = machines.map((machine) => {
    const name = fileNameOf(machine);
    const path = shellWord(relative(".", join(dir, name)));
    return `  copy ${path} to ${parseAddress(machine.address).host}, and run there: sudo balsa install ${name}\n`;
  });
  return ["Next:\n", ...lines];
}
