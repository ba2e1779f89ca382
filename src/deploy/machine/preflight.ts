/** The checks of `balsa install`. Each throws a `BalsaError` that says what to change. */

import { spawnSync } from "node:child_process";
import type { X509Certificate } from "node:crypto";
import { lookup } from "node:dns/promises";
import { existsSync, statfsSync, statSync } from "node:fs";
import { get } from "node:https";
import { networkInterfaces } from "node:os";
import { dirname, join } from "node:path";
import type { TLSSocket } from "node:tls";
import { openStore } from "../../archive/open-store.ts";
import { storedIdentity } from "../../log/identity-store.ts";
import { type OnEvent, OperatorError } from "../../model/operator.ts";
import { namesIn } from "../../recovery/seed-directories.ts";
import { isLoopback, parseAddress } from "../../rpc/addresses.ts";
import { demandLocalDisk } from "../../server/local-disk.ts";
import { checkFree, isInUse } from "../../server/start-checks.ts";
import { messageOf } from "../../std/error-message.ts";
import type { Lines } from "../../std/terminal-text.ts";
import { machineMark } from "../folder/archive-marks.ts";
import type { MachineOfCluster, MachineSettings } from "../folder/machine-file.ts";
import {
  type ClusterRecord,
  type Machine,
  machinesText,
  SAVED_FILES,
} from "../folder/saved-cluster.ts";
import {
  archiveDirectory,
  ENVIRONMENT_FILE,
  environmentOf,
  type Installation,
  programPaths,
  USER,
} from "./installation.ts";

const PROBE_MS = 2_000;
/** Less than this may be the resolution and the delay of a response. */
const SKEW_MS_MAX = 10_000;
const TMPFS = 0x0102_1994;
/** The directories that the unit hides from the node. */
const HIDDEN = /^\/(home|root|run\/user|tmp|var\/tmp)(\/|$)/;

function refuse(message: Lines): never {
  throw new OperatorError("REFUSED", message);
}

export function checkNodeVersion(version = process.versions.node): void {
  const [major = 0, minor = 0] = version.split(".").map(Number);
  if (major > 22 || (major === 22 && minor >= 12) || (major === 20 && minor >= 19)) return;
  refuse(`this is Node ${version}: install Node 22.12 or later, and then the package again`);
}

/** Checks that systemd can run this program with this archive. */
export function checkService({ record }: MachineSettings): void {
  if (!existsSync("/run/systemd/system"))
    refuse(
      "systemd is not running here: use --dir DIR, and start the node with your own supervisor",
    );
  const program = programPaths().find((path) => HIDDEN.test(path));
  if (program !== undefined) {
    refuse(
      `the node's user cannot run ${program}: install Node for all users, not with nvm, and ` +
        "then the package with sudo npm install --global",
    );
  }
  const archive = archiveDirectory(record.archive);
  if (archive !== null && HIDDEN.test(archive))
    refuse(`the node cannot reach ${archive}: choose another place with balsa renew --archive URL`);
}

/**
 * Checks that the file belongs to whatever is on this machine already.
 *
 * @returns whether the node has data
 */
export function checkOwnership(
  { machine, record }: MachineSettings,
  { configDir, dataDir, installed, environment, isService }: Installation,
): boolean {
  const stop = isService ? "run sudo systemctl disable --now balsa" : "stop that node";
  if (installed === null ? environment !== null : installed.record.id !== record.id) {
    refuse(
      `${configDir} belongs to another cluster, or was set up by hand. Check that this is the right ` +
        `machine. To reuse it, ${stop}, and move ${configDir} and ${dataDir} away`,
    );
  }
  const hasData = existsSync(dataDir) && namesIn(dataDir).length > 0;
  // A node sets a damaged log aside, so its installed record still identifies it.
  const identity = storedIdentity(dataDir);
  const id = identity?.nodeId ?? Number(installed?.record.certificate.replace("node-", ""));
  if (hasData && id !== machine.id) {
    const owner = Number.isNaN(id) ? "files that are not a node's" : `the data of node ${id}`;
    refuse(
      `${dataDir} has ${owner}, but this file is for node ${machine.id} on ${machinesText([machine])}. Check that this ` +
        `is the right machine. If the data is no longer needed, ${stop}, and move it out of ${dataDir}`,
    );
  }
  const rebuildOf = ({ founding }: ClusterRecord) =>
    founding?.kind === "archive" && founding.requestedAtMs;
  // An interrupted run has restored the data, but has not written the record.
  const isJustSeeded =
    identity?.phase === "blank" &&
    identity.seed !== null &&
    installed?.record.certificate !== record.certificate;
  if (
    hasData &&
    !isJustSeeded &&
    rebuildOf(record) &&
    (installed === null || rebuildOf(installed.record) !== rebuildOf(record))
  )
    refuse(
      `${dataDir} has data that is not from this rebuild. To replace it, ${stop}, and move it out`,
    );
  if (installed !== null && installed.record.writtenAtMs > record.writtenAtMs)
    refuse("a newer file has been installed here: use the current one, which balsa renew writes");
  return hasData;
}

export function nearestExisting(path: string): string {
  return existsSync(path) ? path : nearestExisting(dirname(path));
}

export function checkFileSystem(
  { record }: MachineSettings,
  { dataDir, isService }: Installation,
): void {
  const dir = nearestExisting(dataDir);
  demandLocalDisk(dir);
  const archive = archiveDirectory(record.archive);
  const deviceOf = (path: string) => statSync(path, { throwIfNoEntry: false })?.dev;
  if (isService && archive !== null && deviceOf(archive) === deviceOf(dir))
    refuse(
      `${archive} is on the same disk as the data, and would be lost with it: mount a network file system there`,
    );
  if (isService && statfsSync(dir).type === TMPFS)
    refuse(`${dir} is in memory (tmpfs), and is lost at a reboot: mount a disk at ${dataDir}`);
}

/**
 * Checks that the machines' names resolve, and that the file is not another machine's. A dead
 * machine may have lost its name, so that is only a warning once the node has data.
 *
 * @returns the host to listen on
 */
export async function checkNames(
  { machine, record }: MachineSettings,
  hasData: boolean,
  onEvent: OnEvent,
): Promise<string> {
  const interfaces = Object.values(networkInterfaces()).flatMap((all) => all ?? []);
  const isOwn = (ip: string) => isLoopback(ip) || interfaces.some(({ address }) => address === ip);
  const found = await Promise.all(
    record.machines.map(async (one) => {
      const all = await lookup(parseAddress(one.address).host, { all: true }).catch(() => []);
      const ips = all.map(({ address }) => address);
      return { ...one, ips, isHere: ips.some(isOwn) };
    }),
  );
  const own = found.find(({ id }) => id === machine.id);
  const here = found.filter(({ isHere }) => isHere);
  const name = machinesText([machine]);
  if (own?.isHere !== true && here.length > 0)
    refuse(`this file is for ${name}, but this machine is ${machinesText(here)}`);
  const unknown = found.filter(({ ips }) => ips.length === 0);
  if (unknown.length > 0) {
    const message = `this machine cannot resolve ${machinesText(unknown)}: add it to DNS or to /etc/hosts`;
    if (!hasData) refuse(message);
    onEvent({ kind: "warning", text: message });
  } else if (own?.isHere !== true) {
    onEvent({
      kind: "warning",
      text: `${name} is ${own?.ips[0]}, which must be forwarded to this machine`,
    });
  }
  const usesIpv6 = found.some(({ ips }) => ips.length > 0 && ips.every((ip) => ip.includes(":")));
  return usesIpv6 ? "[::]" : "0.0.0.0";
}

/** Checks that a running node could listen on `listen` after a restart, if that is a change. */
export async function checkNewAddress(listen: string, pid: number): Promise<void> {
  const current = environmentOf(pid)?.["BALSA_LISTEN"] ?? listen;
  if (current === listen) return;
  const address = parseAddress(listen);
  // The node itself holds its port until it stops.
  if (current.endsWith(`:${address.port}`) && (await isInUse(address))) return;
  await checkFree(
    address,
    `the node would not start again, so correct BALSA_LISTEN in ${ENVIRONMENT_FILE}`,
  );
}

/** What a node shows to a caller without credentials. */
interface Probe {
  readonly timeMs: number;
  readonly certificate: X509Certificate | undefined;
}

export function authorityOf({ files }: MachineSettings): Buffer {
  return Buffer.from(files[`${SAVED_FILES.certificates}/ca.pem`] ?? "", "base64");
}

/** Returns null unless a node of this CA runs at the address. */
export function probeNode(address: string, ca: Buffer): Promise<Probe | null> {
  const signal = AbortSignal.timeout(PROBE_MS);
  return new Promise((resolve) => {
    get(`https://${address}/livez`, { ca, signal, agent: false }, (response) => {
      const certificate = (response.socket as TLSSocket).getPeerX509Certificate();
      response.destroy();
      resolve({ timeMs: Date.parse(response.headers.date ?? "") || Date.now(), certificate });
    }).on("error", () => resolve(null));
  });
}

/** Returns those of the machines whose node is running. */
export async function runningAmong(
  machines: readonly Machine[],
  settings: MachineSettings,
): Promise<Machine[]> {
  const probes = await Promise.all(
    machines.map(({ address }) => probeNode(address, authorityOf(settings))),
  );
  return machines.filter((_, at) => probes[at] !== null);
}

export function peersOf({ machine, record }: MachineOfCluster): Machine[] {
  return record.machines.filter(({ id }) => id !== machine.id);
}

/** Compares this machine's clock with the file's date and with the nodes that are running. */
export async function checkClock(settings: MachineSettings, onEvent: OnEvent): Promise<void> {
  const fix = "correct the wrong clock, for example with: sudo timedatectl set-ntp true";
  const seconds = (ms: number) => `${Math.round(Math.abs(ms) / 1_000)} s`;
  const aheadMs = settings.record.writtenAtMs - Date.now();
  if (aheadMs > 6 * SKEW_MS_MAX)
    refuse(
      `this machine's clock is ${seconds(aheadMs)} behind the one that wrote the file: ${fix}`,
    );
  const compare = async (peer: Machine) => {
    const skewMs =
      ((await probeNode(peer.address, authorityOf(settings)))?.timeMs ?? Date.now()) - Date.now();
    if (Math.abs(skewMs) <= SKEW_MS_MAX) return;
    refuse(`the clocks here and on ${machinesText([peer])} differ by ${seconds(skewMs)}: ${fix}`);
  };
  await Promise.all(peersOf(settings).map(compare));
  const query = ["show", "--property=NTPSynchronized", "--value"];
  if (spawnSync("timedatectl", query, { encoding: "utf8", timeout: PROBE_MS }).stdout === "no\n")
    onEvent({
      kind: "warning",
      text: "the clock is not synchronized; run: sudo timedatectl set-ntp true",
    });
}

/** Checks that a directory has a marker from those of these peers that run, so it is not local. */
export async function checkShared(
  settings: MachineSettings,
  peers: readonly Machine[],
): Promise<void> {
  const dir = archiveDirectory(settings.record.archive);
  if (dir === null || peers.some((peer) => existsSync(join(dir, machineMark(peer))))) return;
  const running = await runningAmong(peers, settings);
  if (running.length > 0)
    refuse(
      `${dir} is not the directory that ${machinesText(running)} uses: mount one network file system on all machines`,
    );
}

/** Lists the archive and, if `mayWrite`, writes and deletes an object, and leaves a marker. */
export async function checkArchive(
  { machine, record }: MachineOfCluster,
  mayWrite: boolean,
): Promise<void> {
  const store = openStore(record.archive);
  const key = machineMark(machine);
  try {
    await store.folders();
    if (!mayWrite) return;
    await store.put(key, Buffer.from(key), true);
    await store.get(key);
    await store.remove(key);
    await store.put(key, Buffer.from(key), true);
  } catch (error) {
    const advice =
      archiveDirectory(record.archive) === null
        ? "balsa renew sets its --archive URL, --archive-credentials FILE and --archive-ca FILE, and a proxy with " +
          "--set HTTPS_PROXY=URL"
        : `All machines must share that directory, and its owner must be the user ${USER}, with one uid everywhere`;
    refuse([`this machine cannot use the archive ${store.name}: ${messageOf(error)}\n`, advice]);
  }
}
