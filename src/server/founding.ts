/**
 * Writes the mark that lets a node with an empty directory found a cluster
 * (docs/decisions/consensus.md#founding). It is a file in the data directory, which the node
 * removes once it belongs to any cluster.
 */

import { existsSync, readdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { storedIdentity } from "../log/identity-store.ts";
import { OperatorError } from "../model/operator.ts";
import { PRIVATE_FILE, syncPathNow } from "../std/files.ts";
import { prepareDirectory } from "./start-checks.ts";

export const MARK = "found-cluster";
/** The content of a mark that skips the check of the archive. Other marks are empty. */
export const IGNORE_ARCHIVE = "ignore-archive\n";
/** Without an identity, these names show that a node has run in the directory. */
const NODE_FILES = /^(catalog\.db|main\.db|databases|log\.damaged-\d+)$/;

export interface FoundOptions {
  /**
   * Founds the cluster even if its archive has another cluster's backup, or cannot be reached.
   * Default false.
   */
  readonly ignoreArchive?: boolean | undefined;
}

/**
 * Lets the node in this directory found a new, empty cluster, as `balsa found` does. Call it once,
 * for the node with the lowest id, before or after `openNode`. It belongs in a setup script or a
 * test, and never in the code that starts your app.
 *
 * The node founds nothing if one of its peers or its archive already has a cluster.
 *
 * @throws BalsaError REFUSED if the directory has a node's data, or cannot be written
 * @example
 * foundCluster("data");
 */
export function foundCluster(dir: string, { ignoreArchive = false }: FoundOptions = {}): void {
  if (!isBlank(dir)) {
    const message =
      `${resolve(dir)} already has a node's data, so nothing was changed. ` +
      "A cluster is founded only once: remove this step from whatever starts the node";
    throw new OperatorError("REFUSED", message);
  }
  prepareDirectory(dir);
  // A running node may read the mark at any time, and an incomplete one only makes it more careful.
  writeFileSync(join(dir, MARK), ignoreArchive ? IGNORE_ARCHIVE : "");
  for (const path of [join(dir, MARK), dir]) syncPathNow(path);
}

/**
 * Founds a cluster whose nodes all run on this machine, unless that has happened before.
 *
 * @param dirs the data directories, starting with that of the lowest id
 * @param record a file outside them, which shows that the cluster has been founded
 * @returns a function that writes the record. Call it once the cluster exists, because the first
 *   node may still refuse to found it
 * @throws BalsaError REFUSED if all directories have lost their data since
 */
export function foundOnce(
  dirs: readonly string[],
  record: string,
  options?: FoundOptions,
): () => void {
  const [first = ""] = dirs;
  const isNew = dirs.every(isBlank) && !existsSync(join(first, MARK));
  if (isNew && existsSync(record)) {
    const message =
      `a cluster was founded here before, but ${dirs.join(", ")} ${dirs.length === 1 ? "has" : "have"} no data. ` +
      `If a volume is not mounted, mount it. To start a new, empty cluster, remove ${record}`;
    throw new OperatorError("REFUSED", message);
  }
  if (isNew) foundCluster(first, options);
  return () => {
    if (!existsSync(record)) writeFileSync(record, "", { mode: PRIVATE_FILE });
  };
}

/** Whether the directory has neither data for a new cluster, nor any trace of a former one. */
export function isBlank(dir: string): boolean {
  const identity = storedIdentity(dir);
  if (identity !== null) return identity.phase === "blank" && identity.seed === null;
  const hasIdentity = namesIn(join(dir, "log")).some((name) => name.startsWith("meta."));
  return !hasIdentity && !namesIn(dir).some((name) => NODE_FILES.test(name));
}

function namesIn(dir: string): string[] {
  try {
    return readdirSync(dir);
  } catch {
    // Whatever uses the directory next reports why it cannot be read.
    return [];
  }
}
