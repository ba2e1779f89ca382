/** Changes the folder of `balsa init`, which holds a cluster's CA and a file for each machine. */

import { X509Certificate } from "node:crypto";
import {
  appendFileSync,
  chmodSync,
  existsSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { dirname, join, relative } from "node:path";
import { setTimeout } from "node:timers/promises";
import { parseKeys, readKeys } from "../../archive/encryption/archive-keys.ts";
import { ofOneCluster } from "../../client/admin/status.ts";
import type { ClusterAdmin, ConnectOptions, MemberStatus } from "../../client/index.ts";
import { type OnEvent, OperatorError } from "../../model/operator.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { PRIVATE_FILE, renameDurably, syncPath } from "../../std/files.ts";
import { shellWord } from "../../std/shell-command.ts";
import { certificateOf, writeCertificates } from "../../tls/certificate-files.ts";
import type { OwnTlsOptions } from "../../tls/credentials.ts";
import { hostsOf } from "../../tls/identity.ts";
import { serviceAddress } from "../kubernetes/addresses.ts";
import { CHART_FILE, chartFileText, helmText } from "../kubernetes/chart-file.ts";
import { readFolderMark } from "./archive-marks.ts";
import { adminConnection, withConnection } from "./cluster-check.ts";
import { allDigests, digest, keyIdsIn, sharedVariables } from "./configuration.ts";
import {
  fileNamesOf,
  type MachineFile,
  withMachineFile,
  writeMachineFile,
} from "./machine-file.ts";
import {
  type ClusterRecord,
  formerSourceOf,
  type Machine,
  machinesText,
  possibleAddresses,
  SAVED_FILES,
  type SavedCluster,
  savedTls,
} from "./saved-cluster.ts";

export const ADMIN_CERTIFICATE = "client-admin";
const AUTHORITY_KEY = `${SAVED_FILES.certificates}/ca.key`;
const CERTIFICATE_DAYS = 365;
const ARCHIVE_MS_MAX = 3_000;
const PROJECT_FILE = /^(package\.json|\.git)$|(Docker|Container)file|\.dockerignore$/;

/** What the operations on a folder need. */
export interface FolderTask {
  /** From `openFolder`. */
  readonly saved: SavedCluster;
  /** The time limit for each request to the cluster. */
  readonly deadlineMs: number;
  readonly onEvent: OnEvent;
}

/** @throws BalsaError unless there is a folder, with a CA and all its files */
export function openFolder(saved: SavedCluster | null): SavedCluster {
  if (saved?.record.certificate !== ADMIN_CERTIFICATE) {
    const message =
      "run this command in the folder that balsa init made, or name that folder with --context";
    throw new OperatorError("INVALID_ARGUMENT", message);
  }
  const { dir, record } = saved;
  const own = fileNamesOf(record).filter((name) => !name.includes(ADMIN_CERTIFICATE));
  for (const name of [AUTHORITY_KEY, ...own]) {
    const path = join(dir, name);
    if (!existsSync(path))
      throw new OperatorError(
        "REFUSED",
        `${path} is missing: get it back from your copy of the folder`,
      );
  }
  // The machines of a folder from 0.3.0 have what the folder has before its first change.
  return record.revisions.length === 0 ? { dir, record: withRevision(saved) } : saved;
}

/** Adds the folder's current configuration to the record's history, unless it is the latest. */
function withRevision(saved: SavedCluster): ClusterRecord {
  const { dir, record } = saved;
  const digests = allDigests(sharedVariables(saved)).sort();
  const content = digest(digests.join() + readFileSync(join(dir, AUTHORITY_KEY), "utf8"));
  const isLatest = record.revisions.at(-1)?.endsWith(content) === true;
  return {
    ...record,
    revisions: [
      ...record.revisions,
      ...(isLatest ? [] : [`${record.revisions.length + 1}-${content}`]),
    ],
    digests: [...new Set([...record.digests, ...digests])],
    formerKeyIds: keyIdsIn(join(dir, SAVED_FILES.formerKeys)),
  };
}

/**
 * Warns if the archive shows that the folder is an old copy. `install` refuses such a copy's files,
 * so the archive need not be within the laptop's reach.
 *
 * @returns the lowest id that no machine has had, as far as the folder and the archive know
 */
export async function compareWithArchive({
  saved: { record },
  onEvent,
}: FolderTask): Promise<number> {
  const mayRead =
    record.archive.startsWith("file:") ||
    record.optionalFiles.includes(SAVED_FILES.archiveCredentials);
  const read = mayRead ? readFolderMark(record).catch(() => null) : null;
  const mark = await Promise.race([read, setTimeout(ARCHIVE_MS_MAX, null, { ref: false })]);
  if (mark !== null && !record.revisions.includes(mark.revision)) {
    onEvent({
      kind: "warning",
      text:
        `this is an old copy of the folder, without the installed revision ${mark.revision}. ` +
        "install will refuse its files. Use the current folder, and do not overwrite that with this one",
    });
  }
  return Math.max(record.nextId, mark?.nextId ?? 0);
}

export function folderConnection(
  { saved, deadlineMs }: FolderTask,
  tls: OwnTlsOptions = savedTls(saved),
): ConnectOptions {
  return adminConnection(possibleAddresses(saved.record), tls, deadlineMs);
}

export function withFolderAdmin<T>(
  task: FolderTask,
  run: (admin: ClusterAdmin) => Promise<T>,
): Promise<T> {
  return withConnection(folderConnection(task), run);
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

/** Returns the members that the folder has not added. A colleague may have, or a thief. */
export function strangersIn(current: ClusterRecord, { machines }: ClusterRecord): Machine[] {
  return current.machines.filter(
    ({ id, address }) => !machines.some((one) => one.id === id && one.address === address),
  );
}

export function warnOfStrangers(
  current: ClusterRecord,
  before: ClusterRecord,
  onEvent: OnEvent,
): void {
  const strangers = strangersIn(current, before);
  if (strangers.length === 0) return;
  onEvent({
    kind: "warning",
    text:
      `the cluster has the machine ${machinesText(strangers)}, which this folder has not added. ` +
      "If it is not yours, do not install there, but remove it and run balsa rotate",
  });
}

/** Issues the administrator's certificate, and creates the CA if the folder has none. */
export function issueAdmin(dir: string): Promise<void> {
  return issue(dir, [], ["admin"]);
}

async function issue(
  folder: string,
  machines: readonly Machine[],
  clients: string[] = [],
  former: readonly Machine[] = [],
  service: string | null = null,
) {
  const dir = join(folder, SAVED_FILES.certificates);
  const hostOf = ({ address }: Machine) => parseAddress(address).host;
  const issuedFor = ({ id }: Machine) => {
    const { cert } = certificateOf(dir, `node-${id}`);
    return existsSync(cert) ? hostsOf(new X509Certificate(readFileSync(cert))) : null;
  };
  // `balsa cert` may have added names. One that all nodes have, such as a load balancer's, is for
  // new nodes too.
  const [first = [], ...others] = former.map(issuedFor).filter((hosts) => hosts !== null);
  const shared = first.filter(
    (host) => others.every((hosts) => hosts.includes(host)) && !former.map(hostOf).includes(host),
  );
  const always = service === null ? [] : [parseAddress(service).host];
  const hostsFor = (machine: Machine) => [
    hostOf(machine),
    ...always,
    ...(issuedFor(machine) ?? shared),
  ];
  const nodes = new Map(machines.map((machine) => [machine.id, hostsFor(machine)]));
  for (const { path } of await writeCertificates({ dir, nodes, clients, days: CERTIFICATE_DAYS })) {
    chmodSync(path, PRIVATE_FILE);
    for (const file of [path, path.replace(/pem$/, "key")]) await syncPath(file);
  }
  await syncPath(dir);
}

/**
 * Stores the record, and writes each machine's file with a new certificate. Deletes the files of
 * former machines, and a seed that is no longer needed.
 *
 * @returns the paths of the machines' files
 */
export async function saveCluster(
  dir: string,
  before: ClusterRecord | null,
  changed: ClusterRecord,
): Promise<string[]> {
  await requireEarlierKeys(dir, changed);
  const writtenAtMs = Math.max(Date.now(), changed.writtenAtMs + 1);
  const record = { ...withRevision({ dir, record: changed }), writtenAtMs };
  await issue(dir, record.machines, [], before?.machines, serviceAddress(record));
  await writePrivateFile(join(dir, SAVED_FILES.record), `${JSON.stringify(record, null, 2)}\n`);
  for (const former of before?.machines ?? []) {
    if (record.machines.some(({ id }) => id === former.id)) continue;
    const own = ["pem", "key"].map((end) => `${SAVED_FILES.certificates}/node-${former.id}.${end}`);
    for (const name of [fileNameOf(former), ...own]) rmSync(join(dir, name), { force: true });
  }
  const seed = record.founding?.kind === "file" ? join(dir, SAVED_FILES.seed) : null;
  if (seed === null) rmSync(join(dir, SAVED_FILES.seed), { force: true });
  const keyFiles = [SAVED_FILES.archiveKey, SAVED_FILES.formerKeys].map((name) => join(dir, name));
  const keys = keyFiles.filter(existsSync).map((path) => readFileSync(path, "utf8"));
  const allKeys = formerSourceOf(record) === null ? undefined : keys.join("\n");
  if (record.namespace !== undefined)
    await writePrivateFile(join(dir, CHART_FILE), chartFileText({ dir, record }, allKeys));
  const paths: string[] = [];
  for (const machine of record.machines) {
    const own = { ...record, certificate: `node-${machine.id}` };
    const files = Object.fromEntries(
      fileNamesOf(own).map((name) => [name, readFileSync(join(dir, name), "base64")]),
    );
    const path = join(dir, fileNameOf(machine));
    await writeMachineFile(path, { machine, record: own, files, allKeys }, seed);
    paths.push(path);
  }
  return paths;
}

/** Writes the machines' files if a command was interrupted after it had stored the record. */
export async function finishSave({ dir, record }: SavedCluster): Promise<void> {
  const writtenAtMs = async (file: MachineFile) => file.record.writtenAtMs;
  const times = await Promise.all(
    record.machines.map((machine) =>
      withMachineFile(join(dir, fileNameOf(machine)), writtenAtMs).catch(() => null),
    ),
  );
  if (times.some((time) => time !== record.writtenAtMs)) await saveCluster(dir, null, record);
}

/** Keeps the machines' files from being overwritten while they have the only copy of a key. */
async function requireEarlierKeys(dir: string, record: ClusterRecord): Promise<void> {
  const path = join(dir, SAVED_FILES.archiveKey);
  const current = readKeys(path).map(({ id }) => id);
  const former = keyIdsIn(join(dir, SAVED_FILES.formerKeys));
  for (const name of readdirSync(dir).filter((one) => one.endsWith(".balsa"))) {
    const earlier = await withMachineFile(join(dir, name), async (file) => file).catch(() => null);
    if (earlier?.record.id !== record.id) continue;
    const text = Buffer.from(earlier.files[SAVED_FILES.archiveKey] ?? "", "base64").toString();
    const kept = earlier.record.archive === record.archive ? current : [...current, ...former];
    const lost = parseKeys(text, name).filter(({ id }) => !kept.includes(id));
    if (lost.length === 0) continue;
    const rescued = `${path}.previous`;
    await writePrivateFile(rescued, text);
    const message =
      `${path} has lost the key ${lost.map(({ id }) => id).join(", ")}, without which backups cannot be restored. ` +
      `Put the lines of ${rescued} back at its top. To stop using a key, see balsa rotate --help`;
    throw new OperatorError("REFUSED", message);
  }
}

/** Returns the record with the members of the running cluster, or warns that there is none. */
export async function withRunningMembers(task: FolderTask): Promise<ClusterRecord> {
  const {
    saved: { record },
    onEvent,
  } = task;
  // The cluster may not be installed yet, or its certificates may have expired.
  const { nodes, leader } = await withFolderAdmin(task, (admin) => admin.patientStatus());
  const own = ofOneCluster(nodes, possibleAddresses(record));
  const { members, highestId = 0 } =
    own.find(({ status }) => status?.id === leader?.id)?.status ?? {};
  const nextId = Math.max(record.nextId, highestId + 1);
  if (members !== undefined) return withMembers({ ...record, nextId }, members);
  onEvent({
    kind: "warning",
    text: "the cluster does not respond, so the folder's list of machines is used",
  });
  return record;
}

/**
 * Lists the folder in the project's `.dockerignore` files, so that `COPY . .` omits its keys.
 * Unlike git, Docker reads that file only at the top of a build.
 */
export function excludeFromImages(dir: string, onEvent: OnEvent): void {
  const above = [dirname(dir)];
  while (dirname(`${above.at(-1)}`) !== above.at(-1)) above.push(dirname(`${above.at(-1)}`));
  const top = above.findIndex((one) => existsSync(join(one, ".git")));
  for (const project of above.slice(0, Math.max(0, top) + 1)) {
    const names = readdirSync(project);
    if (!names.some((name) => PROJECT_FILE.test(name))) continue;
    const others = names.filter((name) => /\.(docker|container)ignore$/.test(name));
    for (const path of new Set([".dockerignore", ...others].map((name) => join(project, name)))) {
      const [line, text] = [
        relative(project, dir),
        existsSync(path) ? readFileSync(path, "utf8") : "",
      ];
      if (text.split(/\r?\n/).includes(line)) continue;
      appendFileSync(path, `${/[^\n]$/.test(text) ? "\n" : ""}${line}\n`);
      const added = `added ${line} to ${relative(".", path)}, to keep its keys out of your images`;
      onEvent({ kind: "notice", text: added });
    }
  }
}

function fileNameOf({ address }: Machine): string {
  return `${address
    .replace(/:4001$/, "")
    .replace(/[[\]]/g, "")
    .replaceAll(":", "-")}.balsa`;
}

/** Completes the advice "run …" to stop all nodes. */
export function stopCommand({ namespace }: ClusterRecord): string {
  return namespace === undefined
    ? "on each: sudo systemctl disable --now balsa"
    : `kubectl scale statefulset --selector app.kubernetes.io/name=balsa --replicas 0 --namespace ${namespace}`;
}

/** Tells the user what to do with the machines' files. */
export function installText(saved: SavedCluster, machines = saved.record.machines): string[] {
  const { dir, record } = saved;
  if (record.namespace !== undefined) return helmText(saved);
  const lines = machines.map((machine) => {
    const path = shellWord(relative(".", join(dir, fileNameOf(machine))));
    return `  ssh root@${parseAddress(machine.address).host} balsa install - < ${path}\n`;
  });
  return ["Next, install on one machine after the other, and stop at a failure:\n", ...lines];
}
