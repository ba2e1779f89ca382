/** Puts settings and files into the folder, for `balsa init`, `renew` and `rotate`. */

import { randomBytes, X509Certificate } from "node:crypto";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, extname, join } from "node:path";
import { pathToFileURL } from "node:url";
import { openStore } from "../../archive/open-store.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { checkProcedures } from "../../engine/supervisor/children/procedure-check.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { OPTION_LIST } from "../../model/node-options.ts";
import { type OnEvent, OperatorError } from "../../model/operator.ts";
import { checkSettings } from "../../server/node-settings.ts";
import { PRIVATE_DIRECTORY } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { writePrivateFile } from "./cluster-folder.ts";
import {
  allDigests,
  digestsOf,
  isExtensionPath,
  isPlainValue,
  settingFault,
  sharedVariables,
} from "./configuration.ts";
import {
  type ClusterRecord,
  type OptionalFile,
  SAVED_FILES,
  type SavedCluster,
} from "./saved-cluster.ts";
import { isPlainCredentials, settingsText } from "./settings-files.ts";

export interface FolderChanges {
  readonly set?: readonly string[];
  readonly remove?: readonly string[];
  /** Not named `extension`, which a folder fills with the extensions that it already has. */
  readonly addedExtensions?: readonly ExtensionOptions[];
  readonly procedures?: string;
  readonly archiveCredentials?: string;
  readonly archiveCa?: string;
}

const REMOVABLE: { readonly [name: string]: OptionalFile } = {
  procedures: SAVED_FILES.procedures,
  "archive-credentials": SAVED_FILES.archiveCredentials,
  "archive-ca": SAVED_FILES.archiveCa,
};

/** Validates an archive's URL, and adds a region that the machines would not know otherwise. */
export function parseArchive(text: string): string {
  try {
    openStore(text);
  } catch (error) {
    // The message must not quote the URL, which may contain credentials.
    throw new OperatorError("INVALID_ARGUMENT", (error as Error).message);
  }
  if (!isPlainValue(text)) throw usage("the archive's URL cannot contain ' or \\");
  return withRegion(text);
}

function withRegion(text: string): string {
  const region = process.env["AWS_REGION"];
  if (!text.startsWith("s3:") || !region || /[?&]region=/.test(text)) return text;
  return `${text}${text.includes("?") ? "&" : "?"}region=${region}`;
}

/** Copies the files into the folder once all changes are valid. @returns the changed record */
export async function applyChanges(
  dir: string,
  record: ClusterRecord,
  changes: FolderChanges,
): Promise<ClusterRecord> {
  if (record.namespace !== undefined && record.archive.startsWith("file:"))
    throw usage("pods share no directory, so the archive must be a bucket: s3://BUCKET/PREFIX");
  const kept = (changes.remove ?? []).reduce(without, record);
  const settings = { ...kept.settings, ...Object.fromEntries((changes.set ?? []).map(setting)) };
  checkSettings(settings);
  const { procedures, archiveCredentials, archiveCa, addedExtensions = [] } = changes;
  const files = new Map<OptionalFile, Buffer>();
  if (procedures !== undefined) files.set(SAVED_FILES.procedures, await readProcedures(procedures));
  if (archiveCa !== undefined) files.set(SAVED_FILES.archiveCa, readAuthority(archiveCa));
  if (archiveCredentials !== undefined)
    files.set(SAVED_FILES.archiveCredentials, readCredentials(archiveCredentials));
  const contents = new Map<string, Buffer>(files);
  const extensions = new Map(kept.extensions.map((one) => [extensionName(one), one]));
  for (const { name, path, sha256, entry, deterministic } of readExtensions(addedExtensions)) {
    // SQLite derives the entry point from the file's name. Former versions stay, for old backups.
    const own = `extensions/${sha256.slice(0, 8)}/${basename(path)}`;
    if (!isExtensionPath(own)) throw usage(`rename ${path}: use letters, digits, dots and dashes`);
    contents.set(own, readFileSync(path));
    extensions.set(name, { path: own, deterministic, ...(entry === null ? {} : { entry }) });
  }
  for (const [name, content] of contents) {
    mkdirSync(dirname(join(dir, name)), { recursive: true, mode: PRIVATE_DIRECTORY });
    await writePrivateFile(join(dir, name), content);
  }
  const optionalFiles = [...new Set([...kept.optionalFiles, ...files.keys()])];
  return { ...kept, settings, optionalFiles, extensions: [...extensions.values()] };
}

/** Warns of each option in this process's environment that the folder could have, but lacks. */
export function warnOfUnusedVariables(saved: SavedCluster, onEvent: OnEvent): void {
  const stored = allDigests(sharedVariables(saved));
  for (const { scope, variable, change, namesCluster } of OPTION_LIST) {
    if (variable === null || namesCluster || (scope !== "setting" && scope !== "folder")) continue;
    const value = process.env[variable];
    if (!value || isAmong(stored, variable, value)) continue;
    const advice = change ?? `use balsa renew --set ${variable}`;
    const text = `the folder does not have this shell's value of ${variable}. If the nodes need it, ${advice}`;
    onEvent({ kind: "warning", text });
  }
}

function isAmong(digests: readonly string[], name: string, value: string): boolean {
  try {
    const own = digestsOf(name, value);
    return own.length > 0 && own.every((one) => digests.includes(one));
  } catch {
    // The value is malformed, so it cannot be in the folder.
    return false;
  }
}

function extensionName({ path }: ExtensionOptions): string {
  return basename(path, extname(path));
}

/** Removes a setting, an extension or an optional file from the record. */
function without(record: ClusterRecord, name: string): ClusterRecord {
  const files = Object.keys(REMOVABLE).filter((one) =>
    record.optionalFiles.some((file) => file === REMOVABLE[one]),
  );
  const names = [
    ...Object.keys(record.settings),
    ...record.extensions.map(extensionName),
    ...files,
  ];
  if (!names.includes(name))
    throw usage(`the folder has no ${name} to remove, but ${names.join(", ") || "nothing else"}`);
  return {
    ...record,
    settings: Object.fromEntries(Object.entries(record.settings).filter(([key]) => key !== name)),
    extensions: record.extensions.filter((one) => extensionName(one) !== name),
    optionalFiles: record.optionalFiles.filter((file) => file !== REMOVABLE[name]),
  };
}

function setting(text: string): [name: string, value: string] {
  const [name = "", value = process.env[name]] = text.split(/=(.*)/s);
  const fault = settingFault(name, value ?? "");
  if (fault !== null) throw usage(fault);
  if (!value) throw usage(`${name} has no value: use --set ${name}=VALUE, or --remove ${name}`);
  return [name, value];
}

function readGiven(path: string): Buffer {
  if (!existsSync(path)) throw usage(`there is no file ${path}`);
  return readFileSync(path);
}

function readCredentials(path: string): Buffer {
  const text = settingsText(readGiven(path), path);
  if (isPlainCredentials(text)) return Buffer.from(text);
  const message =
    "--archive-credentials needs a file with these lines, and no other profile:\n" +
    "[default]\naws_access_key_id = …\naws_secret_access_key = …";
  throw new OperatorError("INVALID_ARGUMENT", linesOf(message));
}

function readAuthority(path: string): Buffer {
  const content = readGiven(path);
  try {
    if (new X509Certificate(content.toString()) && !content.includes("PRIVATE KEY")) return content;
  } catch {}
  throw usage(`--archive-ca needs a file with only certificates in PEM format, unlike ${path}`);
}

/** Imports the module away from the project, because the machines will have nothing else. */
async function readProcedures(path: string): Promise<Buffer> {
  const content = readGiven(path);
  const dir = mkdtempSync(join(tmpdir(), "balsa-procedures-"));
  try {
    writeFileSync(join(dir, SAVED_FILES.procedures), content);
    const fault = await proceduresFault(join(dir, SAVED_FILES.procedures));
    if (fault === null) return content;
    throw new OperatorError("INVALID_ARGUMENT", [
      `${path} cannot be loaded by itself: ${fault}\n`,
      "If it imports other files, or is TypeScript or CommonJS, bundle it first:\n",
      `  npx esbuild ${path} --bundle --platform=node --format=esm --outfile=build/procedures.mjs`,
    ]);
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
}

/** Returns why a module cannot be used as the procedures, or null if it can. */
export async function proceduresFault(path: string): Promise<string | null> {
  const code = await checkProcedures({ kind: "unread", url: pathToFileURL(path).href });
  return code.kind === "missing" ? code.reason : null;
}

export function writeArchiveKey(dir: string): Promise<void> {
  return writePrivateFile(
    join(dir, SAVED_FILES.archiveKey),
    `${randomBytes(32).toString("hex")}\n`,
  );
}

/** Gives a new archive a new key, and keeps the former one's keys in a file of their own. */
export async function replaceArchiveKey(dir: string, formerArchive: string): Promise<void> {
  const path = join(dir, SAVED_FILES.formerKeys);
  const kept = existsSync(path) ? readFileSync(path, "utf8") : "";
  const keys = readFileSync(join(dir, SAVED_FILES.archiveKey), "utf8").trimEnd();
  await writePrivateFile(path, `${kept}# ${formerArchive}\n${keys}\n`);
  await writeArchiveKey(dir);
}

function usage(message: string): OperatorError {
  return new OperatorError("INVALID_ARGUMENT", message);
}
