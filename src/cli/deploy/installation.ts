/** The files that `balsa install` puts on a machine, and the user that runs its node. */

import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, readFileSync, realpathSync } from "node:fs";
import { chmod, chown, mkdir, writeFile } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseEnv } from "node:util";
import { formatExtension } from "../../model/extension.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE } from "../../std/files.ts";
import { packageFile } from "../../std/package-files.ts";
import { renameDurably } from "../files.ts";
import { shellWord } from "../options.ts";
import { CliError, EXIT } from "../result.ts";
import {
  readSavedCluster,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
  savedTls,
} from "../saved-cluster.ts";
import type { MachineSettings } from "./machine-file.ts";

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
}

/** @param dir a folder for all files, instead of the system's folders */
export function findInstallation(dir: string | undefined): Installation {
  const [configDir, dataDir] =
    dir === undefined
      ? ["/etc/balsa", "/var/lib/balsa"]
      : [resolve(dir, "config"), resolve(dir, "data")];
  const path = join(configDir, ENVIRONMENT_FILE);
  const environment = existsSync(path) ? readFileSync(path, "utf8") : null;
  return {
    isService: dir === undefined,
    configDir,
    dataDir: variablesOf(environment)["BALSA_DIR"] ?? dataDir,
    installed: readSavedCluster(configDir),
    environment,
  };
}

export function variablesOf(environment: string | null): { [name: string]: string | undefined } {
  return parseEnv(environment ?? "") as { [name: string]: string };
}

/**
 * Returns the variables that `install` sets. Those that are null are removed.
 *
 * @param anyHost the host that stands for all of this machine's addresses
 */
export function ownVariables(
  { machine, record, files }: MachineSettings,
  { configDir: dir, dataDir, environment }: Installation,
  anyHost: string,
): { readonly [name: string]: string | null } {
  const { ca, cert, key } = savedTls({ dir, record });
  const { port } = parseAddress(machine.address);
  const listen = variablesOf(environment)["BALSA_LISTEN"];
  const credentials = join(dir, SAVED_FILES.archiveCredentials);
  return {
    BALSA_ID: `${machine.id}`,
    BALSA_DIR: dataDir,
    BALSA_LISTEN: listen?.endsWith(`:${port}`) ? listen : `${anyHost}:${port}`,
    BALSA_PEERS: record.machines.map(({ id, address }) => `${id}=${address}`).join(","),
    BALSA_JOIN_IF_EMPTY: "1",
    BALSA_TLS_CA: ca,
    BALSA_TLS_CERT: cert,
    BALSA_TLS_KEY: key,
    BALSA_ARCHIVE: record.archive,
    BALSA_ARCHIVE_KEY: join(dir, SAVED_FILES.archiveKey),
    BALSA_EXTENSIONS: savedExtensions({ dir, record }).map(formatExtension).join(":") || null,
    ...(SAVED_FILES.archiveCredentials in files
      ? { AWS_SHARED_CREDENTIALS_FILE: credentials }
      : {}),
  };
}

/** Formats the variables, followed by the lines that the operator has added to `existing`. */
export function environmentText(
  variables: ReturnType<typeof ownVariables>,
  existing: string | null,
): string {
  const own = Object.entries(variables).flatMap(([name, value]) =>
    value === null ? [] : `${name}=${shellWord(value)}`,
  );
  const added = (existing ?? "")
    .split("\n")
    .filter((line) => line.trim() !== "" && !(`${line.split("=")[0]?.trim()}` in variables));
  return `${[...own, ...added].join("\n")}\n`;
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
    .replace(/^#.*\n/, "# Written by balsa install. Make changes with: systemctl edit balsa\n")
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

/** Runs a task with the permissions that the node will have. Null stands for the current user. */
export async function asAccount<T>(account: Account | null, task: () => Promise<T>): Promise<T> {
  if (account === null) return task();
  process.setegid?.(account.gid);
  process.seteuid?.(account.uid);
  try {
    return await task();
  } finally {
    process.seteuid?.(0);
    process.setegid?.(0);
  }
}

/** Creates a directory that only the owner can change, and that `reader` can read. */
export async function makeConfigDirectory(dir: string, reader: Account | null): Promise<void> {
  await mkdir(dir, { recursive: true, mode: PRIVATE_DIRECTORY });
  if (reader !== null) await chown(dir, 0, reader.gid);
  await chmod(dir, reader === null ? PRIVATE_DIRECTORY : 0o750);
}

/** Atomically writes a file that only the owner can change, and that `reader` can read. */
export async function writeConfigFile(
  path: string,
  content: Buffer,
  reader: Account | null,
): Promise<void> {
  const part = `${path}.part`;
  await makeConfigDirectory(dirname(path), reader);
  await writeFile(part, content, { mode: PRIVATE_FILE });
  if (reader !== null) {
    await chown(part, 0, reader.gid);
    await chmod(part, 0o640);
  }
  await renameDurably(part, path);
}

/** Runs a system command. @throws CliError with its output */
export function runCommand([program = "", ...args]: readonly string[]): void {
  const env = { ...process.env, PATH: `${process.env["PATH"]}:/usr/sbin:/sbin` };
  try {
    execFileSync(program, args, { env, stdio: "pipe" });
  } catch (error) {
    throw new CliError(EXIT.failed, (error as Error).message.trim(), error);
  }
}
