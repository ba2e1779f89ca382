/**
 * The `HOST.balsa` file that carries everything one machine needs: a line of JSON with its settings
 * and secrets, followed by the SQLite file that seeds a new cluster, if any.
 */

import { createHash } from "node:crypto";
import { createReadStream, createWriteStream, existsSync, statSync } from "node:fs";
import { type FileHandle, open, writeFile } from "node:fs/promises";
import { pipeline } from "node:stream/promises";
import { PRIVATE_FILE } from "../../std/files.ts";
import { renameDurably } from "../files.ts";
import { CliError, EXIT } from "../result.ts";
import { type ClusterRecord, type Machine, SAVED_FORMAT } from "../saved-cluster.ts";

export interface MachineSettings {
  readonly machine: Machine;
  readonly record: ClusterRecord;
  /** The machine's other configuration files in base64, by relative path. */
  readonly files: { readonly [path: string]: string };
  readonly seed: { readonly bytes: number; readonly sha256: string } | null;
}

export interface MachineFile extends MachineSettings {
  /** Writes the seed to a new file. @throws CliError if it is damaged */
  extractSeed(path: string): Promise<void>;
}

/** The first line: the format, and the length and SHA-256 of the JSON that follows. */
const PREAMBLE = /^balsa machine file (\d+) (\d+) ([0-9a-f]{64})\n/;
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

/**
 * Calls `use` with the file's content. The file stays open, so `use` may drop its privileges.
 *
 * @throws CliError if the file is missing, incomplete or of another kind; never quotes its content
 */
export async function withMachineFile<T>(
  path: string,
  use: (file: MachineFile) => Promise<T>,
): Promise<T> {
  if (!existsSync(path) || !statSync(path).isFile())
    throw new CliError(
      EXIT.usage,
      `there is no file ${path}: copy it from the folder of balsa init`,
    );
  const file = await open(path);
  try {
    return await use(await readMachineFile(path, file));
  } finally {
    await file.close();
  }
}

async function readMachineFile(path: string, file: FileHandle): Promise<MachineFile> {
  const read = async (at: number, bytes: number) =>
    (await file.read(Buffer.alloc(bytes), 0, bytes, at)).buffer;
  const damaged = () =>
    new CliError(EXIT.failed, `${path} is incomplete or damaged: copy it again`);
  const [preamble, format, bytes, sha256] =
    PREAMBLE.exec((await read(0, PREAMBLE_BYTES_MAX)).toString("latin1")) ?? [];
  if (preamble === undefined)
    throw new CliError(EXIT.usage, `${path} is not a machine's file from balsa init`);
  if (Number(format) !== SAVED_FORMAT) {
    const message = `${path} is from another version of Balsa: install that version's package`;
    throw new CliError(EXIT.failed, message);
  }
  const { size } = await file.stat();
  const start = preamble.length + Number(bytes);
  if (start > size) throw damaged();
  const json = await read(preamble.length, Number(bytes));
  if (hash(json) !== sha256) throw damaged();
  const settings: MachineSettings = JSON.parse(json.toString());
  if (size !== start + (settings.seed?.bytes ?? 0)) throw damaged();
  const extractSeed = async (to: string) => {
    await writeFile(to, file.createReadStream({ start, autoClose: false }), { mode: PRIVATE_FILE });
    if ((await hashFile(to)) !== settings.seed?.sha256) throw damaged();
  };
  return { ...settings, extractSeed };
}

function hash(bytes: Buffer): string {
  return createHash("sha256").update(bytes).digest("hex");
}

async function hashFile(path: string): Promise<string> {
  const digest = createHash("sha256");
  for await (const chunk of createReadStream(path)) digest.update(chunk);
  return digest.digest("hex");
}
