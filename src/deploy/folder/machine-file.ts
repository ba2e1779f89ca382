/**
 * The `HOST.balsa` file that carries everything one machine needs: a line of JSON with its settings
 * and secrets, followed by the SQLite file that seeds a new cluster, if any.
 */

import { createHash } from "node:crypto";
import {
  closeSync,
  createReadStream,
  createWriteStream,
  existsSync,
  fstatSync,
  mkdtempSync,
  openSync,
  readSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { toAddress } from "../../client/options/options.ts";
import { OperatorError } from "../../model/operator.ts";
import { PRIVATE_FILE, renameDurably } from "../../std/files.ts";
import { isExtensionPath, isPlainValue, settingFault } from "./configuration.ts";
import {
  type ClusterRecord,
  type Machine,
  OPTIONAL_FILES,
  SAVED_FILES,
  SAVED_FORMAT,
} from "./saved-cluster.ts";
import { isPlainCredentials, settingsText } from "./settings-files.ts";

export interface MachineOfCluster {
  readonly machine: Machine;
  readonly record: ClusterRecord;
}

export interface MachineSettings extends MachineOfCluster {
  /** The machine's other configuration files in base64, by relative path. */
  readonly files: { readonly [path: string]: string };
  /** The keys of all locations, for a rebuild from a former one. They are not installed. */
  readonly allKeys?: string | undefined;
  readonly seed: { readonly bytes: number; readonly sha256: string } | null;
}

export interface MachineFile extends MachineSettings {
  /** The open file, which a child process can read without permission to open it. */
  readonly descriptor: number;
  /** Writes the seed to a new file. @throws BalsaError if it is damaged */
  extractSeed(path: string): Promise<void>;
}

/** The first line: the format, and the length and SHA-256 of the JSON that follows. */
const PREAMBLE = /^balsa machine file \d+ (\d+) ([0-9a-f]{64})\n/;
const PREAMBLE_BYTES_MAX = 128;

/** Atomically writes a private file. @param seed the path of an SQLite file to include */
export async function writeMachineFile(
  path: string,
  settings: Omit<MachineSettings, "seed">,
  seed: string | null,
): Promise<void> {
  const facts = seed === null ? null : { bytes: statSync(seed).size, sha256: await hashFile(seed) };
  const json = Buffer.from(`${JSON.stringify({ ...settings, seed: facts })}\n`);
  const preamble = `balsa machine file ${SAVED_FORMAT} ${json.length} ${hash(json)}\n`;
  const part = `${path}.part`;
  await writeFile(part, [preamble, json], { mode: PRIVATE_FILE });
  if (seed !== null)
    await pipeline(createReadStream(seed), createWriteStream(part, { flags: "a" }));
  await renameDurably(part, path);
}

/** Returns the relative paths of the files that a machine with this record has. */
export function fileNamesOf({ certificate, optionalFiles, extensions }: ClusterRecord): string[] {
  const certificates = ["ca.pem", `${certificate}.pem`, `${certificate}.key`];
  return [
    ...certificates.map((name) => `${SAVED_FILES.certificates}/${name}`),
    SAVED_FILES.archiveKey,
    ...optionalFiles,
    ...extensions.map(({ path }) => path),
  ];
}

/**
 * Calls `use` with the content of a file, or of standard input if the path is `-`. The file may be
 * of any format, and is not validated.
 */
export async function withMachineFile<T>(
  path: string,
  use: (file: MachineFile) => Promise<T>,
): Promise<T> {
  if (path !== "-" && (!existsSync(path) || !statSync(path).isFile()))
    throw new OperatorError(
      "INVALID_ARGUMENT",
      `there is no file ${path}: copy it from the folder of balsa init`,
    );
  const descriptor = path === "-" ? await spoolInput() : openSync(path, "r");
  try {
    return await use(readMachineFile(descriptor, path === "-" ? "the input" : path));
  } finally {
    closeSync(descriptor);
  }
}

/** Copies standard input into a file without a name, so that no secret stays on the disk. */
async function spoolInput(): Promise<number> {
  if (process.stdin.isTTY)
    throw new OperatorError("INVALID_ARGUMENT", "send the file as input: balsa install - < FILE");
  // The seed may be too large for a /tmp that is in memory.
  const dir = mkdtempSync(join(existsSync("/var/tmp") ? "/var/tmp" : tmpdir(), "balsa-"));
  const descriptor = openSync(join(dir, "input"), "w+", PRIVATE_FILE);
  rmSync(dir, { recursive: true });
  for await (const chunk of process.stdin) writeFileSync(descriptor, chunk);
  return descriptor;
}

/** @throws BalsaError if the file is incomplete or of another kind; never quotes its content */
export function readMachineFile(descriptor: number, name: string): MachineFile {
  const read = (at: number, bytes: number) => {
    const buffer = Buffer.alloc(bytes);
    readSync(descriptor, buffer, 0, bytes, at);
    return buffer;
  };
  const damaged = () =>
    new OperatorError("REFUSED", `${name} is incomplete or damaged: copy it again`);
  const [preamble, bytes, sha256] =
    PREAMBLE.exec(read(0, PREAMBLE_BYTES_MAX).toString("latin1")) ?? [];
  if (preamble === undefined)
    throw new OperatorError("INVALID_ARGUMENT", `${name} is not a machine's file from balsa init`);
  const { size } = fstatSync(descriptor);
  const start = preamble.length + Number(bytes);
  if (start > size) throw damaged();
  const json = read(preamble.length, Number(bytes));
  if (hash(json) !== sha256) throw damaged();
  const settings: MachineSettings = JSON.parse(json.toString());
  if (size !== start + (settings.seed?.bytes ?? 0)) throw damaged();
  const extractSeed = async (to: string) => {
    const seed = createReadStream("", { fd: descriptor, start, autoClose: false });
    await writeFile(to, seed, { mode: PRIVATE_FILE });
    if ((await hashFile(to)) !== settings.seed?.sha256) throw damaged();
  };
  return { ...settings, descriptor, extractSeed };
}

/**
 * Checks everything that becomes a path or a line of configuration, because root writes those.
 *
 * @throws BalsaError unless this version's `balsa renew` could have written the file
 */
export function checkMachineFile({ machine, record, files }: MachineSettings): void {
  if (record.format !== SAVED_FORMAT) {
    const message =
      "the file is from another version of Balsa: install one version on the laptop and here, and run balsa renew";
    throw new OperatorError("REFUSED", message);
  }
  const credentials = files[SAVED_FILES.archiveCredentials];
  const isMachine = ({ id, address }: Machine) =>
    Number.isSafeInteger(id) && toAddress(address) === address && isPlainValue(address);
  const checks = [
    [machine, ...record.machines].every(isMachine),
    record.certificate === `node-${machine.id}`,
    /^[0-9a-f]{32}$/.test(record.id),
    typeof record.archive === "string" && isPlainValue(record.archive),
    record.optionalFiles.every((name) => Object.hasOwn(OPTIONAL_FILES, name)),
    record.extensions.every(
      ({ path, entry = "", sha256 = "" }) => isExtensionPath(path) && !/\W/.test(entry + sha256),
    ),
    Object.entries(record.settings).every(([name, value]) => settingFault(name, value) === null),
    JSON.stringify(Object.keys(files).sort()) === JSON.stringify(fileNamesOf(record).sort()),
    credentials === undefined ||
      isPlainCredentials(
        settingsText(Buffer.from(credentials, "base64"), SAVED_FILES.archiveCredentials),
      ),
  ];
  if (checks.includes(false)) {
    const message = "the file has names or settings that balsa does not write: do not trust it";
    throw new OperatorError("REFUSED", message);
  }
}

function hash(bytes: Buffer): string {
  return createHash("sha256").update(bytes).digest("hex");
}

async function hashFile(path: string): Promise<string> {
  const digest = createHash("sha256");
  for await (const chunk of createReadStream(path)) digest.update(chunk);
  return digest.digest("hex");
}
