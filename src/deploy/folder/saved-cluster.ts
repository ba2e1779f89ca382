/**
 * The record that `balsa init` and `balsa install` leave in a folder, from which commands take a
 * cluster's addresses, credentials and archive (docs/decisions/operations.md#saved-clusters).
 */

import { existsSync, statSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import type { RestoreTarget } from "../../archive/coverage.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { OperatorError } from "../../model/operator.ts";
import { shellWord } from "../../std/shell-command.ts";
import { certificateOf } from "../../tls/certificate-files.ts";
import { readSettingsFile } from "./settings-files.ts";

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
  /** The digests of all values in those configurations (configuration.ts). */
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

/** Returns null if the folder has no record. @throws BalsaError if it must not be used */
export function readSavedCluster(folder: string): SavedCluster | null {
  const dir = resolve(folder);
  const path = join(dir, SAVED_FILES.record);
  if (!existsSync(path)) return null;
  if ((statSync(path).mode & 0o027) !== 0) {
    const fix = `if the folder is yours, run: chmod -R go= ${shellWord(dir)}`;
    throw new OperatorError("REFUSED", `other users have access to ${path}; ${fix}`);
  }
  return { dir, record: parseRecord(readSettingsFile(path), path) };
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

/** Identifies the run of `balsa init` or `balsa rebuild` whose cluster this record would found. */
export function foundingIdOf({ id, founding }: ClusterRecord): string {
  return founding?.kind === "archive" ? `${id}-${founding.requestedAtMs}` : id;
}

/** Formats machines for a message, without the default port. */
export function machinesText(machines: readonly Machine[]): string {
  return machines.map(({ address }) => address.replace(/(\.[^.]+\.svc)?:4001$/, "")).join(", ");
}
