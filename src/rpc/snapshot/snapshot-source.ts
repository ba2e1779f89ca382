/**
 * Sends a snapshot to one receiver, one response at a time. Releases the file when the connection
 * ends.
 */

import type { Socket } from "node:net";
import type { Logger } from "../../ports/environment.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { Completion, OutgoingSnapshot, SnapshotFiles } from "../../ports/snapshot.ts";
import { asBuffer } from "../../std/bytes.ts";
import type { GetSnapshot } from "../../wire/generated/messages.ts";
import type { SnapshotMessage } from "../../wire/snapshot-codec.ts";
import {
  decodeSnapshotFrame,
  encodeSnapshotFrame,
  hashPages,
  SNAPSHOT_FRAME_BYTES_MAX,
  SNAPSHOT_VERSION,
} from "../../wire/snapshot-codec.ts";
import {
  PAGES_IN_CHUNK,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_PAGE_BYTES,
} from "../../wire/snapshot-sizes.ts";
import { FrameConnection } from "../frame-connection.ts";

export interface SnapshotSourceParts {
  readonly files: SnapshotFiles;
  readonly logger: Logger;
  readonly silenceMs: number;
  status(): LocalStatus;
  /** Returns false if the maximum number of snapshots is already being sent. */
  mayBegin(): boolean;
  ended(source: SnapshotSource): void;
}

/** A request for a chunk's hashes, or for some of its pages. */
interface ChunkRequest {
  readonly chunk: number;
  readonly pages?: readonly number[];
}

/** Maximum outstanding requests per receiver. Exceeding it is a protocol violation. */
const REQUESTS_MAX = 64;
/** Maximum time to wait for this node to apply the entry that the receiver needs. */
const BEHIND_MS_MAX = 3_000;
const KEEP_ALIVE_MS = 1_000;
const RETRY_MS = 50;
/** Time allowed for the receiver to read the reason for a refusal. */
const FINISH_MS = 2_000;

export class SnapshotSource {
  readonly #parts: SnapshotSourceParts;
  readonly #connection: FrameConnection<SnapshotMessage>;
  readonly #requests: ChunkRequest[] = [];
  #snapshot: OutgoingSnapshot | null = null;
  #wanted = false;
  #sending = false;
  #answering = false;
  #over = false;
  #waiting: NodeJS.Timeout | null = null;
  #retryTimer: NodeJS.Timeout | null = null;

  constructor(socket: Socket, parts: SnapshotSourceParts) {
    this.#parts = parts;
    const ended = (reason: string): void => {
      const facts = { reason, remote: this.#connection.remote };
      parts.logger.debug(facts, "a snapshot receiver disconnected");
      this.#end();
    };
    this.#connection = new FrameConnection(socket, decodeSnapshotFrame, SNAPSHOT_FRAME_BYTES_MAX, {
      frame: (frame) => this.#receive(frame),
      ended,
    });
  }

  /** Whether the request was accepted and counts toward the limit on concurrent transfers. */
  get isSending(): boolean {
    return this.#sending;
  }

  start(): void {
    this.#connection.start(this.#parts.silenceMs);
  }

  destroy(): void {
    this.#connection.destroy();
    this.#end();
  }

  #receive(frame: SnapshotMessage): void {
    if (frame.kind === "getHashes") this.#add(frame.getHashes);
    else if (frame.kind === "getPages") this.#add(frame.getPages);
    else if (frame.kind === "request" && !this.#wanted) {
      this.#wanted = true;
      this.#consider(frame.request, performance.now() + BEHIND_MS_MAX);
    } else if (frame.kind !== "keepAlive") this.destroy();
  }

  #add(request: ChunkRequest): void {
    if (this.#requests.length >= REQUESTS_MAX || this.#snapshot === null) return this.destroy();
    this.#requests.push(request);
    this.#answerNext();
  }

  #consider(want: GetSnapshot, untilMs: number): void {
    const { status, mayBegin } = this.#parts;
    const now = status();
    const refusal = refuse(want, now);
    if (refusal !== null) return this.#refuse(refusal);
    if (now.appliedIndex < want.atLeast) {
      if (performance.now() < untilMs) {
        this.#retryTimer = setTimeout(() => this.#consider(want, untilMs), RETRY_MS);
        return;
      }
      return this.#refuse(
        `it has only applied index ${now.appliedIndex}, but ${want.atLeast} is required`,
      );
    }
    if (!mayBegin()) return this.#refuse("it is already sending the maximum number of snapshots");
    this.#sending = true;
    this.#waiting = setInterval(
      () => this.#send({ kind: "keepAlive", keepAlive: {} }),
      KEEP_ALIVE_MS,
    );
    const offered: Completion<OutgoingSnapshot> = (error, snapshot) => {
      if (this.#waiting !== null) clearInterval(this.#waiting);
      if (this.#over) return snapshot?.release();
      if (snapshot === null) return this.#refuse(error?.message ?? "could not copy the database");
      this.#snapshot = snapshot;
      const { index, bytes } = snapshot.manifest;
      const facts = { to: want.from, index, bytes, again: want.begun === snapshot.manifest.id };
      this.#parts.logger.info(facts, "sending a snapshot");
      this.#send({ kind: "manifest", manifest: snapshot.manifest });
    };
    if (want.database === undefined)
      this.#parts.files.offer(want.atLeast, want.begun || null, offered);
    else this.#parts.files.offerChecked(want.database, offered);
  }

  #refuse(reason: string): void {
    this.#send({ kind: "refusal", refusal: { reason } });
    this.#connection.finish(FINISH_MS);
    this.#end();
  }

  #send(frame: SnapshotMessage, taken?: () => void): void {
    this.#connection.write(encodeSnapshotFrame(frame), taken);
  }

  #answerNext(): void {
    const snapshot = this.#snapshot;
    if (this.#answering || this.#over || snapshot === null) return;
    const request = this.#requests.shift();
    if (request === undefined) return;
    const { chunk, pages } = request;
    if (chunk >= snapshot.manifest.chunks.length) return this.destroy();
    this.#answering = true;
    const answer = (frame: SnapshotMessage): void => {
      // Read the next chunk only after the kernel has accepted this one, so that at most one is in
      // memory.
      this.#send(frame, () => {
        this.#answering = false;
        this.#answerNext();
      });
    };
    snapshot.read(chunk * SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNK_BYTES, (error, bytes) => {
      if (bytes === null) {
        this.#parts.logger.warn({ error: error?.message ?? "" }, "cannot read a snapshot");
        this.destroy();
      } else if (pages === undefined)
        answer({ kind: "hashes", hashes: { chunk, data: hashPages(bytes) } });
      else answer({ kind: "pages", pages: { chunk, data: pick(asBuffer(bytes), pages) } });
    });
  }

  #end(): void {
    if (this.#over) return;
    this.#over = true;
    if (this.#waiting !== null) clearInterval(this.#waiting);
    if (this.#retryTimer !== null) clearTimeout(this.#retryTimer);
    this.#snapshot?.release();
    this.#parts.ended(this);
  }
}

/** Returns why this node cannot send a snapshot, or null if it can. */
function refuse(want: GetSnapshot, status: LocalStatus): string | null {
  if (want.version !== SNAPSHOT_VERSION) return `it uses protocol version ${SNAPSHOT_VERSION}`;
  if (want.to !== status.id) return `it is node ${status.id}`;
  const { clusterId } = status;
  if (want.clusterId !== clusterId) return `it belongs to cluster ${clusterId ?? "(none)"}`;
  return whyNotSource(status);
}

/**
 * Returns why a node's files must not be copied now, or null. Until Raft starts, they may lack what
 * a power cut has taken.
 */
export function whyNotSource({ role, unavailableReason }: LocalStatus): string | null {
  if (unavailableReason !== undefined) return `it is not serving: ${unavailableReason}`;
  const ready = role === "leader" || role === "follower" || role === "candidate";
  return ready ? null : `it is ${role}`;
}

function pick(chunk: Buffer, pages: readonly number[]): Buffer {
  if (pages.length >= PAGES_IN_CHUNK) return chunk;
  const parts = pages.map((page) => {
    return chunk.subarray(page * SNAPSHOT_PAGE_BYTES, (page + 1) * SNAPSHOT_PAGE_BYTES);
  });
  return Buffer.concat(parts);
}
