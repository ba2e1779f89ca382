/** Makes copies of the database, checks them and uploads their pieces, in the background. */

import type { Environment, Logger } from "../../ports/environment.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type {
  Completion,
  CopyCheck,
  CopyChecker,
  OutgoingSnapshot,
  SnapshotFiles,
} from "../../ports/snapshot.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { backoffMs } from "../../std/backoff.ts";
import { messageOf } from "../../std/error-message.ts";
import type { Archive } from "../archive.ts";
import { type BaseManifest, writePieces } from "../base-copy.ts";
import type { EngineIdentity } from "../engine-identity.ts";
import { entryChecksum, type ReadableLog } from "./node-log.ts";

export interface BaseUploaderParts {
  readonly files: Pick<SnapshotFiles, "offer"> & CopyChecker;
  readonly log: ReadableLog;
  readonly environment: Environment;
  readonly logger: Logger;
  readonly engine: EngineIdentity;
  originIndex(): LogIndex;
  /** Longest pause after a copy that failed quickly. */
  readonly retryMs: number;
  /** All pieces of a copy are in the archive. */
  uploaded(): void;
}

type Upload =
  | { readonly kind: "idle" }
  | { readonly kind: "copying"; readonly done: Promise<void> }
  | { readonly kind: "uploaded"; readonly manifest: BaseManifest };

interface CopyFailure {
  readonly message: string;
  readonly count: number;
  readonly notBeforeMs: number;
  readonly isDamage: boolean;
}

/** A copy that fails late is followed by a pause of ten times its duration, up to this. */
const PAUSE_MS_MAX = 600_000;

class DatabaseDamaged extends Error {}

export class BaseUploader {
  readonly #parts: BaseUploaderParts;
  #upload: Upload = { kind: "idle" };
  #failure: CopyFailure | null = null;
  /** `closing`: the database may no longer be opened, but a copy that exists is completed. */
  #phase: "running" | "closing" | "stopped" = "running";

  constructor(parts: BaseUploaderParts) {
    this.#parts = parts;
  }

  get isBusy(): boolean {
    return this.#upload.kind === "copying";
  }

  get mayBegin(): boolean {
    const isPaused = this.#parts.environment.monotonicMs() < (this.#failure?.notBeforeMs ?? 0);
    return this.#phase === "running" && this.#upload.kind === "idle" && !isPaused;
  }

  /** Why the last copy failed; empty: it did not. */
  get problem(): string {
    return this.#failure?.message ?? "";
  }

  /** The last copy failed because this node's database is damaged. */
  get foundDamage(): boolean {
    return this.#failure?.isDamage === true;
  }

  /** The manifest of a complete copy, which the archive does not contain yet. */
  get uploaded(): BaseManifest | null {
    return this.#upload.kind === "uploaded" ? this.#upload.manifest : null;
  }

  /** The manifest is in the archive, or is no longer needed. */
  finish(): void {
    this.#upload = { kind: "idle" };
  }

  /** The archive needs no copy. A damaged database remains a problem. */
  forgetFailure(): void {
    if (!this.foundDamage) this.#failure = null;
  }

  /** Only if `mayBegin`. */
  begin(archive: Archive, status: LocalStatus): void {
    this.#upload = { kind: "copying", done: this.#run(archive, status) };
  }

  /** Begins no more copies, and waits for the one in progress. */
  async close(): Promise<void> {
    if (this.#phase === "running") this.#phase = "closing";
    if (this.#upload.kind === "copying") await this.#upload.done;
  }

  /** A copy that is being uploaded is abandoned. */
  stop(): void {
    this.#phase = "stopped";
  }

  async #run(archive: Archive, status: LocalStatus): Promise<void> {
    const startedAtMs = this.#parts.environment.monotonicMs();
    try {
      this.#upload = { kind: "uploaded", manifest: await this.#copy(archive, status) };
      this.#failure = null;
      this.#parts.uploaded();
    } catch (error) {
      if (this.#phase !== "stopped") {
        this.#failed(error, startedAtMs);
        // The log needs the space on a full disk. What remains is removed before the next copy.
        await archive.removeIncomplete(status.id).catch(() => undefined);
      }
      this.#upload = { kind: "idle" };
    }
  }

  #failed(error: unknown, startedAtMs: number): void {
    const { environment, logger, retryMs } = this.#parts;
    const message = `a copy of the database was not archived: ${messageOf(error)}`;
    if (message !== this.problem) logger.warn({}, `${message}; it is repeated`);
    const count = (this.#failure?.count ?? 0) + 1;
    const nowMs = environment.monotonicMs();
    const longestMs = Math.min(PAUSE_MS_MAX, Math.max(retryMs, 10 * (nowMs - startedAtMs)));
    const notBeforeMs = nowMs + backoffMs(Math.max(500, longestMs / 16), count, longestMs);
    this.#failure = { message, count, notBeforeMs, isDamage: error instanceof DatabaseDamaged };
  }

  async #copy(
    archive: Archive,
    { id: node, clusterId: cluster, appliedIndex }: LocalStatus,
  ): Promise<BaseManifest> {
    const { files, environment, engine, log } = this.#parts;
    await archive.removeIncomplete(node);
    if (this.#phase !== "running") throw new Error("the node is stopping");
    const originIndex = this.#parts.originIndex();
    const copy = await completed<OutgoingSnapshot>((done) => files.offer(appliedIndex, null, done));
    try {
      const { id, index } = copy.manifest;
      const own = { cluster, node, originIndex, madeAtMs: environment.wallMs(), missing: null };
      const checksum = this.#isStopped() ? null : entryChecksum(log, index);
      const check = await completed<CopyCheck>((done) => files.checkCopy(id, done));
      if (check.kind === "damaged") {
        throw new DatabaseDamaged(`this node's database is damaged: ${check.damage}`);
      }
      const { contentDigest } = check;
      // A new cluster sets its leader's version in one of its first entries.
      const engineVersion = check.engineVersion || engine.engineVersion;
      const facts = { ...own, ...engine, engineVersion, contentDigest, entryChecksum: checksum };
      return await writePieces(copy, facts, async (folder, name, content) => {
        // Lets the node do something else.
        await new Promise<void>((resolve) => environment.defer(resolve));
        if (this.#isStopped()) throw new Error("the node is stopping");
        return archive.putPiece(folder, name, content);
      });
    } finally {
      copy.release();
    }
  }

  #isStopped(): boolean {
    return this.#phase === "stopped";
  }
}

function completed<T>(start: (done: Completion<T>) => void): Promise<T> {
  return new Promise((resolve, reject) => {
    start((error, value) => (value === null ? reject(error) : resolve(value)));
  });
}
