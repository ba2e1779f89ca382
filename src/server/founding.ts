/**
 * The mark that lets a node with an empty directory found a cluster
 * (docs/decisions/consensus.md#founding). It is a file in the data directory, so it is lost together
 * with the data, and the node removes it once it belongs to any cluster.
 */

import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { OperatorError } from "../model/operator.ts";
import type { Founding } from "../node/membership/formation.ts";
import { messageOf } from "../std/error-message.ts";
import { PRIVATE_FILE, syncPathNow } from "../std/files.ts";
import { shellWord } from "../std/shell-command.ts";
import { storedIdentity } from "./node-settings.ts";
import { prepareDirectory } from "./start-checks.ts";

const MARK = "found-cluster";
const IGNORE_ARCHIVE = "ignore-archive\n";
/** Without an identity, these names show that a node has run in the directory. */
const NODE_FILES = /^(catalog\.db|main\.db|databases|log\.damaged-\d+)$/;
/** The minimum interval between two attempts to list an archive that is not reachable. */
const RETRY_MS = 2_000;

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
 * @throws BalsaError REFUSED if all directories have lost their data since
 */
export function foundOnce(dirs: readonly string[], record: string, options?: FoundOptions): void {
  const [first = ""] = dirs;
  const isNew = dirs.every(isBlank) && !existsSync(join(first, MARK));
  if (isNew && existsSync(record)) {
    const message =
      `a cluster was founded here before, but ${dirs.join(", ")} ${dirs.length === 1 ? "has" : "have"} no data. ` +
      `If a volume is not mounted, mount it. To start a new, empty cluster, remove ${record}`;
    throw new OperatorError("REFUSED", message);
  }
  if (isNew) foundCluster(first, options);
  if (!existsSync(record)) writeFileSync(record, "", { mode: PRIVATE_FILE });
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

interface MarkParts {
  readonly dir: string;
  /** Whether the node has no peers. */
  readonly isAlone: boolean;
  /** Null if the node has no archive. */
  readonly archive: { readonly name: string; hasCluster(): Promise<boolean> } | null;
}

/** A node's view of the mark in its directory. */
export class FoundingMark implements Founding {
  readonly #parts: MarkParts;
  readonly #path: string;
  obstacle: Founding["obstacle"];
  #isChecking = false;
  #retryAtMs = 0;

  constructor(parts: MarkParts) {
    this.#parts = parts;
    this.#path = join(parts.dir, MARK);
    this.obstacle = unmarked(parts);
  }

  async check(): Promise<void> {
    if (this.#isChecking || performance.now() < this.#retryAtMs) return;
    if (this.obstacle === null || !existsSync(this.#path)) return;
    this.#isChecking = true;
    try {
      await this.#read();
    } catch (error) {
      const text = `cannot found a cluster until the archive is known to have none: ${messageOf(error)}`;
      this.obstacle = { text, isError: true };
      this.#retryAtMs = performance.now() + RETRY_MS;
    } finally {
      this.#isChecking = false;
    }
  }

  async #read(): Promise<void> {
    const { archive, dir } = this.#parts;
    const isChecked = archive !== null && readFileSync(this.#path, "utf8") !== IGNORE_ARCHIVE;
    if (!isChecked || !(await archive.hasCluster())) {
      if (existsSync(this.#path)) this.obstacle = null;
      return;
    }
    this.remove();
    const text =
      `no cluster was founded, because ${archive.name} already has the backup of one. ` +
      "If that is this node's cluster, mount the node's volume, start its peers, or use balsa restore. " +
      `For another cluster, choose another archive, and repeat ${commandFor(dir)}, or add --ignore-archive`;
    this.obstacle = { text, isError: true };
  }

  remove(): void {
    if (!existsSync(this.#path)) return;
    rmSync(this.#path, { force: true });
    syncPathNow(this.#parts.dir);
    this.obstacle = unmarked(this.#parts);
  }
}

function commandFor(dir: string): string {
  return `balsa found --dir ${shellWord(resolve(dir))}`;
}

function unmarked({ dir, isAlone }: MarkParts): Founding["obstacle"] {
  const join = isAlone
    ? "If other nodes have the data, list them in --peers"
    : "It is waiting to join its peers, if they have a cluster";
  const text =
    `the data directory ${resolve(dir)} is empty. If this node has had data, check that its volume is mounted, ` +
    `or restore a backup. ${join}. To found a new, empty cluster, run once: ${commandFor(dir)}`;
  return { text, isError: false };
}
