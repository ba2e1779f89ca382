/** The files that `balsa install` puts on a machine, and the user that runs its node. */

import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, readFileSync, realpathSync } from "node:fs";
import { chmod, chown, mkdir, writeFile } from "node:fs/promises";
import { dirname, isAbsolute, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { OPTION_LIST } from "../../model/node-options.ts";
import { OperatorError } from "../../model/operator.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { checkNetwork } from "../../server/network-config.ts";
import { checkSettings } from "../../server/node-settings.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, renameDurably } from "../../std/files.ts";
import { packageFile } from "../../std/package-files.ts";
import { shellWord } from "../../std/shell-command.ts";
import { digestsOf, sharedVariables } from "../folder/configuration.ts";
import type { MachineSettings } from "../folder/machine-file.ts";
import {
  type Machine,
  readSavedCluster,
  type SavedCluster,
  savedTls,
} from "../folder/saved-cluster.ts";
import {
  environmentLine,
  parseEnvironment,
  readSettingsFile,
  type Variables,
} from "../folder/settings-files.ts";

export const USER = "balsa";
export const ENVIRONMENT_FILE = "node.env";
export const UNIT_PATH = "/etc/systemd/system/balsa.service";

export interface Installation {
  /** Whether systemd runs the node as `USER`. Otherwise, the current user starts it. */
  readonly isService: boolean;
  readonly configDir: string;
  readonly dataDir: string;
  /** What an earlier run has installed. */
  readonly installed: SavedCluster | null;
  /** The text of the existing environment file, or null if there is none. */
  readonly environment: string | null;
  readonly variables: Variables;
}

/** @param dir a folder for all files, instead of the system's folders */
export function findInstallation(dir: string | undefined): Installation {
  const [configDir, dataDir] =
    dir === undefined
      ? ["/etc/balsa", "/var/lib/balsa"]
      : [resolve(dir, "config"), resolve(dir, "data")];
  const path = join(configDir, ENVIRONMENT_FILE);
  const environment = existsSync(path) ? readSettingsFile(path) : null;
  const variables = parseEnvironment(environment ?? "", path);
  if (!isAbsolute(variables["BALSA_DIR"] ?? dataDir)) {
    const message = `nothing was changed: BALSA_DIR in ${path} must be an absolute path`;
    throw new OperatorError("REFUSED", message);
  }
  return {
    isService: dir === undefined,
    configDir,
    dataDir: variables["BALSA_DIR"] ?? dataDir,
    installed: readSavedCluster(configDir),
    environment,
    variables,
  };
}

/**
 * Returns the node's environment. The machine keeps its directory and addresses.
 *
 * @param anyHost the host that stands for all of this machine's addresses
 * @throws BalsaError INVALID_ARGUMENT if the node would refuse an address or a setting
 */
export function nodeVariables(
  { machine, record }: MachineSettings,
  { configDir: dir, dataDir, variables }: Installation,
  anyHost: string,
): Variables {
  const { cert, key } = savedTls({ dir, record });
  const peerOf = ({ id, address }: Machine) => `${id}=${address}`;
  const isSame = variables["BALSA_PEERS"]
    ?.split(",")
    .some((one) => one.endsWith(`=${machine.address}`));
  const { BALSA_LISTEN: listen, BALSA_ADVERTISE: advertise } =
    isSame === false ? ({} as Variables) : variables;
  const own = {
    BALSA_LISTEN: listen ?? `${anyHost}:${parseAddress(machine.address).port}`,
    ...(advertise === undefined ? {} : { BALSA_ADVERTISE: advertise }),
  };
  checkSettings({ ...record.settings, ...own });
  const addresses = { listen: own.BALSA_LISTEN, advertise, listed: machine.address };
  checkNetwork({ ...addresses, insecure: true });
  return {
    BALSA_ID: `${machine.id}`,
    BALSA_DIR: dataDir,
    ...own,
    BALSA_PEERS: record.machines.map(peerOf).join(","),
    BALSA_TLS_CERT: cert,
    BALSA_TLS_KEY: key,
    ...sharedVariables({ dir, record }),
  };
}

const HEADER = "# Written by balsa install. Make changes in the folder, with balsa renew --set.";

/** Formats the variables, after the comments of the existing file. */
export function environmentText(variables: Variables, existing: string | null): string {
  const comments = new Set([HEADER, ...(existing?.match(/^#.*/gm) ?? [])]);
  const lines = Object.entries(variables).map(([name, value]) => environmentLine(name, value));
  return `${[...comments, ...lines].join("\n")}\n`;
}

/** Returns when a process started, in Unix milliseconds, or null if that is unknown. */
export function startTimeOf(pid: number): number | null {
  try {
    // proc(5): the 22nd field counts hundredths of a second since the boot.
    const fields = readFileSync(`/proc/${pid}/stat`, "utf8").replace(/.*\) /s, "").split(" ");
    const uptime = Number.parseFloat(readFileSync("/proc/uptime", "utf8"));
    return Date.now() - 1_000 * uptime + 10 * Number(fields[19]);
  } catch {
    return null;
  }
}

/** Returns the variables that a process started with, or null if they are unknown. */
export function environmentOf(pid: number): Variables | null {
  try {
    const lines = readFileSync(`/proc/${pid}/environ`, "utf8").split("\0");
    return Object.fromEntries(lines.map((line) => line.split(/=(.*)/s)));
  } catch {
    return null;
  }
}

/**
 * Whether a node runs with other settings than `wanted`. A variable that only the node has counts
 * if it configures Balsa or Node, or if the folder once had it.
 *
 * @param digests those of all values that the folder has had
 */
export function hasOtherSettings(
  running: Variables,
  wanted: Variables,
  digests: readonly string[],
): boolean {
  const isSetting = (name: string) =>
    name in wanted ||
    name === "NODE_OPTIONS" ||
    OPTION_LIST.some(({ variable }) => variable === name) ||
    digestsOf(name, `${running[name]}`).some((one) => digests.includes(one));
  return Object.keys({ ...running, ...wanted }).some(
    // A node learns its peers from the cluster.
    (name) => name !== "BALSA_PEERS" && running[name] !== wanted[name] && isSetting(name),
  );
}

/** Returns a command that starts the node with its file's variables, and not with the shell's. */
export function startCommand({ configDir }: Installation, program: string): string {
  const path = shellWord(join(configDir, ENVIRONMENT_FILE));
  return `env -i PATH="$PATH" HOME="$HOME" sh -c 'set -a; . "$0"; exec "$@"' ${path} ${program} serve`;
}

export function serviceProperty(name: string): string {
  const query = ["show", `--property=${name}`, "--value", "balsa"];
  return spawnSync("systemctl", query, { encoding: "utf8" }).stdout.trim();
}

/** Returns the directory of an archive, or null if it is a bucket. */
export function archiveDirectory(url: string): string | null {
  return url.startsWith("file:") ? resolve(fileURLToPath(url)) : null;
}

/** The absolute paths of Node and of the `balsa` command. */
export function programPaths(): [node: string, main: string] {
  return [process.execPath, realpathSync(packageFile("dist/cli/main.js"))];
}

export function unitText({ record }: MachineSettings, { dataDir }: Installation): string {
  const words = (paths: string[]) =>
    paths.map((path) => (/^[\w/.@+-]+$/.test(path) ? path : JSON.stringify(path))).join(" ");
  const archive = archiveDirectory(record.archive);
  const writable = words([dataDir, ...(archive === null ? [] : [`-${archive}`])]);
  return readFileSync(packageFile("cluster/deploy/systemd/balsa.service"), "utf8")
    .replace(
      /^#.*\n/,
      "# Written by balsa install. Set variables with balsa renew --set, and the rest with systemctl edit balsa.\n",
    )
    .replace(/^(#.*\n)*ExecStart=.*/m, () => `ExecStart=${words(programPaths())} serve`)
    .replace(/^(#.*\n)*ReadWritePaths=.*/m, () => `ReadWritePaths=${writable}`)
    .replaceAll("%", "%%");
}

export interface Account {
  readonly uid: number;
  readonly gid: number;
}

/** Looks up a user by name or uid. */
export function findAccount(user: string): Account | null {
  const { stdout } = spawnSync("getent", ["passwd", user], { encoding: "utf8" });
  const [, , uid, gid] = (stdout ?? "").split(":");
  return gid === undefined ? null : { uid: Number(uid), gid: Number(gid) };
}

/** Creates a directory that only the owner can change, and that `reader` can read. */
export async function makeConfigDirectory(dir: string, reader: Account | null): Promise<void> {
  await mkdir(dir, { recursive: true, mode: PRIVATE_DIRECTORY });
  if (reader !== null) await chown(dir, 0, reader.gid);
  await chmod(dir, reader === null ? PRIVATE_DIRECTORY : 0o750);
}

/** Atomically writes a file that only the owner can change, and that `reader` can read. */
export async function writeConfigFile(
  dir: string,
  name: string,
  content: Buffer,
  reader: Account | null,
): Promise<void> {
  const path = join(dir, name);
  const part = `${path}.part`;
  for (let one = dirname(path); one.startsWith(dir); one = dirname(one))
    await makeConfigDirectory(one, reader);
  await writeFile(part, content, { mode: PRIVATE_FILE });
  if (reader !== null) {
    await chown(part, 0, reader.gid);
    await chmod(part, 0o640);
  }
  await renameDurably(part, path);
}

/** Runs a system command. @throws BalsaError with its output */
export function runCommand([program = "", ...args]: readonly string[]): void {
  const env = { ...process.env, PATH: `${process.env["PATH"]}:/usr/sbin:/sbin` };
  try {
    execFileSync(program, args, { env, stdio: "pipe" });
  } catch (error) {
    throw new OperatorError("REFUSED", (error as Error).message.trim(), error);
  }
}
