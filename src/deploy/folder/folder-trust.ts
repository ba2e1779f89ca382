/** Limits what a folder can make a command do, and which credentials the command then uses. */

import { existsSync, readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { OperatorError } from "../../model/operator.ts";
import { SAVED_FILES, type SavedCluster } from "./saved-cluster.ts";
import { isPlainCredentials, readSettingsFile } from "./settings-files.ts";

/** What a command takes from the folder. */
interface FolderUses {
  readonly extensions: boolean;
  readonly hosts: boolean;
  readonly archive: boolean;
}

/**
 * A folder can arrive with a download or a clone, so being in it is no reason to trust it.
 *
 * @throws BalsaError if the command would run the folder's code, or send it the user's secrets
 */
export function requireHarmless(saved: SavedCluster, uses: FolderUses): void {
  const { dir, record } = saved;
  const hasCredentials = credentialsOf(saved) !== null;
  const hasCa = record.optionalFiles.includes(SAVED_FILES.archiveCa);
  const isStandard = /^(file:.*|s3:[^?]*(\?region=[\w-]+)?)$/.test(record.archive);
  const risks = {
    "follow its links or paths to other files": leadsOutside(saved),
    "load its extensions": uses.extensions && record.extensions.length > 0,
    "send BALSA_TOKEN to its hosts": uses.hosts && Boolean(process.env["BALSA_TOKEN"]),
    "send your AWS credentials to its store":
      uses.archive && !hasCredentials && (hasCa || !isStandard),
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
export function useBucket({ dir, record }: SavedCluster, isNamed: boolean): void {
  if (record.optionalFiles.includes(SAVED_FILES.archiveCa))
    process.env["AWS_CA_BUNDLE"] = join(dir, SAVED_FILES.archiveCa);
  for (const [name, value] of Object.entries(record.settings))
    if (isNamed && record.certificate.startsWith("node-") && /_proxy$/i.test(name))
      process.env[name] ??= value;
  const path = credentialsOf({ dir, record });
  if (path === null) return;
  if (!isPlainCredentials(readSettingsFile(path)))
    throw new OperatorError("REFUSED", `${path} must have only a [default] profile with its keys`);
  for (const name of ["AWS_PROFILE", "AWS_ACCESS_KEY_ID"]) delete process.env[name];
  process.env["AWS_SHARED_CREDENTIALS_FILE"] = path;
}
