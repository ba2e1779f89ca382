/** Makes copies of the database and uploads them to the archive, in the background. */

import type { Environment, Logger } from "../ports/environment.ts";
import type { NodeStatus } from "../ports/node-service.ts";
import type { CopyChecker, CopyFacts, OutgoingSnapshot, SnapshotFiles } from "../ports/snapshot.ts";
import type { LogIndex } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import type { Archive } from "./archive.ts";
import { type BaseManifest, type MissingEntries, writePieces } from "./base-copy.ts";
import type { Engine } from "./engine.ts";

export interface BaseUploaderParts {
  readonly files: Pick<SnapshotFiles, "offer"> & CopyChecker;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly engine: Engine;
  /** Null if the log does not hold the entry. */
  checksumOf(index: LogIndex): number | null;
}

/** Longest pause after a copy that failed. */
const RETRY_MS_MAX = 600_000;

export class BaseUploader {
  readonly #parts: BaseUploaderParts;
  #isBusy = false;
  #isStopped = false;
  #uploaded: BaseManifest | null = null;
  #problem = "";
  #failures = 0;
  #notBeforeMs = 0;

  constructor(parts: BaseUploaderParts) {
    this.#parts = parts;
  }

  get isBusy(): boolean {
    return this.#isBusy;
  }

  /** Why the last copy failed; empty: it did not. */
  get problem(): string {
    return this.#problem;
  }

  /** The manifest of a complete copy, which the archive does not contain yet. */
  get uploaded(): BaseManifest | null {
    return this.#uploaded;
  }

  /** The manifest is in the archive, or is no longer needed. */
  finish(): void {
    this.#uploaded = null;
  }

  /**
   * Does nothing during a copy, and for some time after one that failed.
   * @param missing entries that the copy declares as missing
   */
  begin(archive: Archive, status: NodeStatus, missing: MissingEntries | null): void {
    if (this.#isBusy || this.#parts.environment.monotonicMs() < this.#notBeforeMs) return;
    this.#isBusy = true;
    this.#uploaded = null;
    this.#copy(archive, status, missing)
      .then(
        () => this.#succeeded(),
        (error: unknown) => this.#failed(archive, status, error),
      )
      .finally(() => {
        this.#isBusy = false;
      });
  }

  /** A copy that is being uploaded is abandoned. */
  stop(): void {
    this.#isStopped = true;
  }

  #succeeded(): void {
    this.#problem = "";
    this.#failures = 0;
    this.#notBeforeMs = 0;
  }

  async #failed(archive: Archive, { id }: NodeStatus, error: unknown): Promise<void> {
    if (this.#isStopped) return;
    const { environment, logger } = this.#parts;
    this.#failures += 1;
    const waitMs = Math.min(RETRY_MS_MAX, 500 * 2 ** Math.min(this.#failures, 12));
    this.#notBeforeMs = environment.monotonicMs() + waitMs;
    const problem = `a copy of the database was not archived: ${messageOf(error)}`;
    if (problem !== this.#problem) logger.warn({}, `${problem}; it is repeated`);
    this.#problem = problem;
    // The log needs the space on a full disk. What remains is removed before the next copy.
    await archive.removeIncomplete(id).catch(() => undefined);
  }

  async #copy(
    archive: Archive,
    { id: node, clusterId: cluster, appliedIndex }: NodeStatus,
    missing: MissingEntries | null,
  ): Promise<void> {
    const { files, environment, engine, checksumOf } = this.#parts;
    await archive.removeIncomplete(node);
    const copy = await new Promise<OutgoingSnapshot>((resolve, reject) => {
      files.offer(appliedIndex, "", (error, made) =>
        made === null ? reject(error) : resolve(made),
      );
    });
    try {
      const madeAtMs = environment.wallMs();
      const entryChecksum = checksumOf(copy.manifest.index);
      const checked = await new Promise<CopyFacts>((resolve, reject) => {
        files.checkCopy(copy.manifest.id, (error, found) =>
          found === null ? reject(error) : resolve(found),
        );
      });
      const machineVersion = checked.machineVersion || engine.machineVersion;
      const own = { cluster, node, madeAtMs, ...engine, ...checked, machineVersion };
      const facts = { ...own, entryChecksum, missing };
      this.#uploaded = await writePieces(copy, facts, async (folder, name, content) => {
        // Lets the node do something else.
        await new Promise<void>((resolve) => environment.defer(resolve));
        if (this.#isStopped) throw new Error("the node is stopping");
        await archive.putPiece(folder, name, content);
      });
    } finally {
      copy.release();
    }
  }
}
