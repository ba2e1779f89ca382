/** Copies the database, checks the copy and uploads its pieces in the background. */

import { findingText } from "../../engine/supervisor/children/check-file.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { CopyCheck, OutgoingSnapshot } from "../../ports/snapshot.ts";
import { backoffMs } from "../../std/backoff.ts";
import { completed } from "../../std/completed.ts";
import { messageOf } from "../../std/error-message.ts";
import { type Archive, ArchiveDamaged } from "../archive.ts";
import type { BaseManifest } from "../base-copy.ts";
import type { BaseReader } from "../base-reader.ts";
import { writePieces } from "../base-writer.ts";
import { type ArchiverParts, type Lifecycle, STOPPING, timingOf } from "./archiver-parts.ts";
import { canExtend, debtAfter } from "./copy-policy.ts";
import { entryChecksum } from "./node-log.ts";

type Upload =
  | { readonly kind: "idle" }
  | { readonly kind: "copying"; readonly done: Promise<void> }
  /** All pieces are stored, but the manifest is not published yet. */
  | { readonly kind: "uploaded"; readonly manifest: BaseManifest };

/** The newest chain in the archive, and whether no loss has been found. */
interface Earlier {
  readonly chain: readonly BaseManifest[];
  readonly isIntact: boolean;
}

interface CopyFailure {
  readonly message: string;
  readonly count: number;
  readonly notBeforeMs: number;
}

/**
 * The backoff after a failed copy grows to ten times the duration of the attempt, but never beyond
 * this limit.
 */
const PAUSE_MS_MAX = 600_000;

export class BaseUploader {
  readonly #parts: ArchiverParts;
  readonly #lifecycle: Lifecycle;
  readonly #onUploaded: () => void;
  upload: Upload = { kind: "idle" };
  /** Why the last copy failed, or null if it succeeded. */
  failure: CopyFailure | null = null;

  constructor(parts: ArchiverParts, lifecycle: Lifecycle, onUploaded: () => void) {
    this.#parts = parts;
    this.#lifecycle = lifecycle;
    this.#onUploaded = onUploaded;
  }

  get canStart(): boolean {
    const isPaused = this.#parts.environment.monotonicMs() < (this.failure?.notBeforeMs ?? 0);
    return this.#lifecycle.phase === "running" && this.upload.kind === "idle" && !isPaused;
  }

  /** Returns to idle after the manifest has been published or discarded. */
  finish(): void {
    this.upload = { kind: "idle" };
  }

  /** Clears the last failure once a copy is no longer needed. */
  clearFailure(): void {
    this.failure = null;
  }

  /** Starts a copy. Requires `canStart`. */
  start(archive: Archive, status: LocalStatus, earlier: Earlier): void {
    this.upload = { kind: "copying", done: this.#run(archive, status, earlier) };
  }

  async #run(archive: Archive, status: LocalStatus, earlier: Earlier): Promise<void> {
    const startedAtMs = this.#parts.environment.monotonicMs();
    try {
      const manifest = await this.#copy(archive, status, earlier);
      this.upload = { kind: "uploaded", manifest };
      this.failure = null;
      this.#onUploaded();
    } catch (error) {
      if (!this.#isStopped()) {
        this.#recordFailure(error, startedAtMs);
        // If the disk is full, this frees up space for log objects. If the cleanup fails, the next
        // copy retries it.
        await archive.removeIncomplete(status.id).catch(() => undefined);
      }
      this.upload = { kind: "idle" };
    }
  }

  #recordFailure(error: unknown, startedAtMs: number): void {
    const { environment, logger } = this.#parts;
    const { retryMs } = timingOf(this.#parts);
    const message = `a copy of the database was not archived: ${messageOf(error)}`;
    if (message !== this.failure?.message) logger.warn({}, `${message}; retrying`);
    const count = (this.failure?.count ?? 0) + 1;
    const nowMs = environment.monotonicMs();
    const longestMs = Math.min(PAUSE_MS_MAX, Math.max(retryMs, 10 * (nowMs - startedAtMs)));
    const notBeforeMs = nowMs + backoffMs(Math.max(500, longestMs / 16), count, longestMs);
    this.failure = { message, count, notBeforeMs };
  }

  async #copy(
    archive: Archive,
    { id: node, appliedIndex }: LocalStatus,
    earlier: Earlier,
  ): Promise<BaseManifest> {
    const { files, environment, engine, log, logger } = this.#parts;
    const origin = { cluster: archive.cluster, salt: archive.encryption?.salt };
    await archive.removeIncomplete(node);
    const parent = await this.#chooseParent(archive, earlier);
    if (this.#lifecycle.phase !== "running") throw new Error(STOPPING);
    const originIndex = this.#parts.originIndex();
    const copy = await completed<OutgoingSnapshot>((done) => files.offer(appliedIndex, null, done));
    try {
      const { id, index } = copy.manifest;
      const own = { ...origin, node, originIndex, madeAtMs: environment.wallMs(), missing: null };
      const checksum = this.#isStopped() ? null : entryChecksum(log, index);
      const check = await completed<CopyCheck>((done) => files.checkCopy(id, done));
      const { databases } = check;
      const findings = databases.flatMap(({ name, check: found }) =>
        found.kind === "intact" ? [] : [{ database: name, text: findingText(name, found) }],
      );
      // Nothing could be restored from such a copy, and it would keep the other nodes from making
      // theirs.
      if (databases.every((one) => one.check.kind === "damaged"))
        throw new Error(findings[0]?.text);
      for (const { database, text } of findings)
        logger.warn({ database }, `${text}; the base copy records that`);
      // A very early copy may predate the entry that records the cluster's engine version.
      const engineVersion = check.engineVersion ?? engine.engineVersion;
      const facts = { ...own, ...engine, engineVersion, entryChecksum: checksum };
      const put = async (folder: string, name: string, content: Uint8Array) => {
        await this.#lifecycle.turn();
        return archive.putPiece(folder, name, content);
      };
      const manifest = await writePieces(copy, check, facts, put, parent);
      return { ...manifest, debtMs: debtAfter(earlier.chain, manifest) };
    } finally {
      copy.release();
    }
  }

  /** Returns the parent for an incremental copy only after reading it, which finds bit rot too. */
  async #chooseParent(archive: Archive, { chain, isIntact }: Earlier): Promise<BaseReader | null> {
    const { environment, keepMs, logger } = this.#parts;
    const last = chain.at(-1);
    const now = { nowMs: environment.wallMs(), keepMs, salt: archive.encryption?.salt };
    if (last === undefined || !isIntact || !canExtend(chain, now)) return null;
    const parent = archive.openBase(last);
    try {
      await parent.checkPieces(0, this.#lifecycle.turn);
      return parent;
    } catch (error) {
      // A store error is retried once, but an unreadable object must not block all later copies.
      const mayPass = !(error instanceof ArchiveDamaged) && this.failure === null;
      if (mayPass || this.#isStopped()) throw error;
      const facts = { archive: this.#parts.store.name, error: messageOf(error) };
      logger.error(facts, "the last base copy cannot be read; uploading a full copy");
      return null;
    }
  }

  #isStopped(): boolean {
    return this.#lifecycle.phase === "stopped";
  }
}
