/**
 * The record that `balsa init` and `balsa install` leave in a folder, from which commands take a
 * cluster's addresses, credentials and archive (docs/decisions/operations.md#saved-clusters).
 */

import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { type Command, Option } from "commander";
import type { RestoreTarget } from "../../archive/coverage.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { OperatorError } from "../../model/operator.ts";
import { shellWord } from "../../std/shell-command.ts";
import { certificateOf } from "../../tls/certificate-files.ts";

export const SAVED_FILES = {
  record: "balsa-cluster.json",
  certificates: "certs",
  archiveKey: "archive.key",
  /** The keys of the locations that the cluster has left. */
  formerKeys: "former-archives.key",
  archiveCredentials: "archive-credentials",
  archiveCa: "archive-ca.pem",
  procedures: "procedures.mjs",
  /** The first data, until the cluster has formed. */
  seed: "seed.db",
} as const;

/** The files that not every cluster has, with the variable that gives a node the path of each. */
export const OPTIONAL_FILES = {
  [SAVED_FILES.archiveCredentials]: "AWS_SHARED_CREDENTIALS_FILE",
  [SAVED_FILES.archiveCa]: "AWS_CA_BUNDLE",
  [SAVED_FILES.procedures]: "BALSA_PROCEDURES",
} as const;

export type OptionalFile = keyof typeof OPTIONAL_FILES;

/** Format 1 is that of 0.3.0, which would drop the settings if it accepted a later folder. */
export const SAVED_FORMAT = 2;

export interface Machine {
  readonly id: number;
  /** HOST:PORT. */
  readonly address: string;
}

/** Where the data of a cluster that has not formed yet comes from. */
export type Founding =
  | { readonly kind: "file" }
  | {
      readonly kind: "archive";
      readonly target: RestoreTarget;
      /** The id of the archived cluster, or null for the newest one that has the target. */
      readonly cluster: string | null;
      /** A former location of the archive, to restore from instead of the current one. */
      readonly from?: string | undefined;
      /** If the archive has later writes, a cluster has run since, and this rebuild is outdated. */
      readonly requestedAtMs: number;
      /** The addresses of the lost cluster, which may only have been unreachable. */
      readonly former: readonly string[];
    };

export interface ClusterRecord {
  readonly format: number;
  /** Identifies one run of `balsa init`. Unlike the cluster's id, it survives a rebuild. */
  readonly id: string;
  readonly name: string;
  /** When the record was written, by the clock of the machine that has the CA. */
  readonly writtenAtMs: number;
  readonly machines: readonly Machine[];
  /** Ids are never reused, because that would make old certificates valid again. */
  readonly nextId: number;
  /** The URL, or "" if a cluster in Kubernetes has no backup. */
  readonly archive: string;
  /** Where the Helm chart runs the machines, if they are in Kubernetes. */
  readonly namespace?: string | undefined;
  /** The paths are relative to the folder. */
  readonly extensions: readonly ExtensionOptions[];
  /** Environment variables for all nodes. */
  readonly settings: { readonly [name: string]: string };
  readonly optionalFiles: readonly OptionalFile[];
  /** Names each configuration that the folder has had, ending with the current one. */
  readonly revisions: readonly string[];
  /** The digests of all values in those configurations (deploy/configuration.ts). */
  readonly digests: readonly string[];
  /** The ids of the keys that the folder keeps for former archives. */
  readonly formerKeyIds: readonly string[];
  /** Null once the cluster has been seen running. */
  readonly founding: Founding | null;
  /** The name of the certificate that commands present, such as `client-admin`. */
  readonly certificate: string;
}

export interface SavedCluster {
  /** An absolute path. */
  readonly dir: string;
  readonly record: ClusterRecord;
}

/** The options that `useSavedCluster` sets. */
export interface ContextOptions {
  readonly context?: string;
  readonly saved?: SavedCluster;
  /** The archive to read if the command names none. */
  readonly savedArchive?: string | undefined;
}

/** There is no environment variable, which could send a command to production unnoticed. */
export function contextOption(): Option {
  const text = "use the cluster in this folder of balsa init (default: the current folder, if any)";
  return new Option("--context <folder>", text);
}

/** Returns null if the folder has no record. @throws BalsaError if it must not be used */
export function readSavedCluster(folder: string): SavedCluster | null {
  const dir = resolve(folder);
  const path = join(dir, SAVED_FILES.record);
  if (!existsSync(path)) return null;
  if ((statSync(path).mode & 0o027) !== 0) {
    const fix = `if the folder is yours, run: chmod -R go= ${shellWord(dir)}`;
    throw new OperatorError("REFUSED", `other users have access to ${path}; ${fix}`);
  }
  return { dir, record: parseRecord(readFileSync(path, "utf8"), path) };
}

/** The fields that format 1 lacks. */
export const NO_HISTORY = { settings: {}, revisions: [], digests: [], formerKeyIds: [] };

function parseRecord(text: string, path: string): ClusterRecord {
  try {
    const record: ClusterRecord = JSON.parse(text);
    if (record.format === SAVED_FORMAT) return record;
    const optionalFiles = [SAVED_FILES.archiveCredentials].filter((name) =>
      existsSync(join(dirname(path), name)),
    );
    if (record.format === 1)
      return { ...record, ...NO_HISTORY, optionalFiles, format: SAVED_FORMAT };
  } catch (error) {
    throw new OperatorError("REFUSED", `${path} is damaged: get it back from your copy`, error);
  }
  throw new OperatorError("REFUSED", `${path} is from another version of Balsa: use that version`);
}

export function savedTls({ dir, record }: SavedCluster) {
  return certificateOf(join(dir, SAVED_FILES.certificates), record.certificate);
}

/** Infers from the location of a command's certificate whether a folder has issued it. */
export function renewalOf({ id, tlsCert }: { readonly id?: number; readonly tlsCert?: string }) {
  if (tlsCert === undefined) return "unknown";
  if (existsSync(join(dirname(tlsCert), "..", SAVED_FILES.record))) return "folder";
  // Only a node has an id. A client may have a copy of a certificate from the folder.
  return id === undefined ? "unknown" : "manual";
}

export function savedExtensions({ dir, record }: SavedCluster): ExtensionOptions[] {
  return record.extensions.map((one) => ({ ...one, path: join(dir, one.path) }));
}

/** Returns every address at which the cluster may be running. */
export function possibleAddresses({ machines, founding }: ClusterRecord): string[] {
  const former = founding?.kind === "archive" ? founding.former : [];
  return [...new Set([...machines.map(({ address }) => address), ...former])];
}

/** Returns the former location of the archive that a rebuild restores from, if any. */
export function formerSourceOf({ founding }: ClusterRecord): string | null {
  return founding?.kind === "archive" ? (founding.from ?? null) : null;
}

/** Formats machines for a message, without the default port. */
export function machinesText(machines: readonly Machine[]): string {
  return machines.map(({ address }) => address.replace(/(\.[^.]+\.svc)?:4001$/, "")).join(", ");
}

/**
 * Fills a command's options from the folder in `--context`, or from the current folder unless a
 * flag or variable gives the endpoints. Flags override the folder, and variables do so only without
 * `--context`.
 *
 * @returns the cluster, or null if the command does not use one
 */
export function useSavedCluster(command: Command): SavedCluster | null {
  const has = (name: string) => command.options.some((one) => one.attributeName() === name);
  if (!has("context")) return null;
  const { context } = command.opts<ContextOptions>();
  const isGiven = (name: string) => {
    const source = command.getOptionValueSource(name);
    return source === "cli" || (source === "env" && context === undefined);
  };
  if (isGiven("url") || isGiven("endpoints")) {
    if (context === undefined) return null;
    throw new OperatorError(
      "INVALID_ARGUMENT",
      "--context cannot be combined with --url or --endpoints",
    );
  }
  const saved = readSavedCluster(context ?? ".");
  if (saved === null) {
    if (context === undefined) return null;
    const message = `${resolve(context)} is not a folder of balsa init, or this user cannot read it`;
    throw new OperatorError("INVALID_ARGUMENT", message);
  }
  if (context === undefined) requireHarmless(saved, (name) => has(name) && !isGiven(name));
  const { dir, record } = saved;
  const { ca, cert, key } = savedTls(saved);
  const variable = context === undefined ? process.env["BALSA_ARCHIVE"] : undefined;
  const values = {
    url: undefined,
    endpoints: record.machines.map(({ address }) => address),
    tlsCa: ca,
    // A user who sets a token expects to have only that token's role.
    ...(process.env["BALSA_TOKEN"] ? {} : { tlsCert: cert, tlsKey: key }),
    archive: record.archive || undefined,
    archiveKey: join(dir, SAVED_FILES.archiveKey),
    extension: savedExtensions(saved),
  };
  const named = isGiven("archive") ? command.getOptionValue("archive") : variable;
  const archive: string = command.args.find((arg) => /^s3:/.test(arg)) ?? named ?? record.archive;
  for (const [name, value] of Object.entries(values))
    if (has(name) && !isGiven(name)) command.setOptionValueWithSource(name, value, "config");
  command.setOptionValue("saved", saved).setOptionValue("savedArchive", variable ?? values.archive);
  const bucketOf = (url: string) => /^s3:\/\/[^/?]*/.exec(url)?.[0];
  // A command without a key, such as `renew --archive`, reads only the folder's own archive.
  const readsAnother = has("archiveKey") && bucketOf(archive) !== bucketOf(record.archive);
  if (!readsAnother) useBucket(saved, context !== undefined);
  return saved;
}

/**
 * A folder can arrive with a download or a clone, so being in it is no reason to trust it.
 *
 * @param uses whether the command takes an option's value from the folder
 * @throws BalsaError if the command would run the folder's code, or send it the user's secrets
 */
function requireHarmless(saved: SavedCluster, uses: (option: string) => boolean): void {
  const { dir, record } = saved;
  const hasCredentials = credentialsOf(saved) !== null;
  const hasCa = record.optionalFiles.includes(SAVED_FILES.archiveCa);
  const isStandard = /^(file:.*|s3:[^?]*(\?region=[\w-]+)?)$/.test(record.archive);
  const risks = {
    "follow its links or paths to other files": leadsOutside(saved),
    "load its extensions": uses("extension") && record.extensions.length > 0,
    "send BALSA_TOKEN to its hosts": uses("endpoints") && Boolean(process.env["BALSA_TOKEN"]),
    "send your AWS credentials to its store":
      uses("archiveKey") && !hasCredentials && (hasCa || !isStandard),
    "use a folder of another account": ![0, process.getuid?.()].includes(
      statSync(join(dir, SAVED_FILES.record)).uid,
    ),
  };
  const [risk] = Object.entries(risks).find(([, applies]) => applies) ?? [];
  if (risk === undefined) return;
  const message = `this is the folder of the cluster ${record.name}, and the command would ${risk}`;
  throw new OperatorError(
    "INVALID_ARGUMENT",
    `${message}. If you trust the folder, add: --context .`,
  );
}

/** Whether the folder has a symbolic link, or its record has a name that could leave the folder. */
function leadsOutside({ dir, record }: SavedCluster): boolean {
  const hasLink = (path: string): boolean =>
    readdirSync(path, { withFileTypes: true }).some(
      (one) => one.isSymbolicLink() || (one.isDirectory() && hasLink(join(path, one.name))),
    );
  const { certificate, optionalFiles, machines, extensions } = record;
  const names = [certificate, optionalFiles, machines.map(({ id, address }) => [id, address])];
  const paths = extensions.map(({ path }) => path);
  return /[/\\]/.test(names.join()) || paths.join().includes("..") || hasLink(dir);
}

/** Returns the path of the folder's credentials for the bucket, or null if it has none. */
function credentialsOf({ dir, record }: SavedCluster): string | null {
  const name = SAVED_FILES.archiveCredentials;
  return record.optionalFiles.includes(name) && existsSync(join(dir, name))
    ? join(dir, name)
    : null;
}

/** Lets this process reach the bucket as the nodes do. Only a named machine sets the proxy. */
function useBucket({ dir, record }: SavedCluster, isNamed: boolean): void {
  if (record.optionalFiles.includes(SAVED_FILES.archiveCa))
    process.env["AWS_CA_BUNDLE"] = join(dir, SAVED_FILES.archiveCa);
  for (const [name, value] of Object.entries(record.settings))
    if (isNamed && record.certificate.startsWith("node-") && /_proxy$/i.test(name))
      process.env[name] ??= value;
  const path = credentialsOf({ dir, record });
  if (path === null) return;
  if (!isPlainCredentials(readFileSync(path, "utf8")))
    throw new OperatorError("REFUSED", `${path} must have only a [default] profile with its keys`);
  for (const name of ["AWS_PROFILE", "AWS_ACCESS_KEY_ID"]) delete process.env[name];
  process.env["AWS_SHARED_CREDENTIALS_FILE"] = path;
}

/** Whether a credentials file has one profile with keys. Other lines could run a program. */
export function isPlainCredentials(text: string): boolean {
  const lines = text.split(/[\r\n]/).filter((line) => !/^\s*([#;]|$)/.test(line));
  const [profile, ...names] = lines.map((line) => `${line.split("=")[0]}`.trim());
  const keys = ["aws_access_key_id", "aws_secret_access_key"];
  const allowed = [...keys, "aws_session_token", "region", "output"];
  const hasKeys = keys.every((key) => names.includes(key));
  return profile === "[default]" && hasKeys && names.every((name) => allowed.includes(name));
}
