/** Reads the mark of `balsa found` (founding.ts) for a node, and checks the node's archive. */

import { existsSync, readFileSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import type { FoundingRequest } from "../node/membership/formation.ts";
import { messageOf } from "../std/error-message.ts";
import { syncPathNow } from "../std/files.ts";
import { shellWord } from "../std/shell-command.ts";
import { IGNORE_ARCHIVE, MARK } from "./founding.ts";

/** The minimum interval between two attempts to list an archive that is not reachable. */
const RETRY_MS = 2_000;

interface MarkParts {
  readonly dir: string;
  /** Whether the node has no peers. */
  readonly isAlone: boolean;
  /** Null if the node has no archive. */
  readonly archive: { readonly name: string; hasCluster(): Promise<boolean> } | null;
}

/** A node's view of the mark in its directory. */
export class FoundingMark implements FoundingRequest {
  readonly #parts: MarkParts;
  readonly #path: string;
  obstacle: FoundingRequest["obstacle"];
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

function unmarked({ dir, isAlone }: MarkParts): FoundingRequest["obstacle"] {
  const join = isAlone
    ? "If other nodes have the data, list them in --peers"
    : "It is waiting to join its peers, if they have a cluster";
  const text =
    `the data directory ${resolve(dir)} is empty. If this node has had data, check that its volume is mounted, ` +
    `or restore a backup. ${join}. To found a new, empty cluster, run once: ${commandFor(dir)}`;
  return { text, isError: false };
}
