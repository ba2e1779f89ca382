/**
 * Receives a snapshot from another node. It requests a few chunks at a time, and only the pages
 * that differ from the local file. Each chunk is verified here, and the caller verifies the
 * complete file.
 */

import type { Socket } from "node:net";
import { crc32 } from "node:zlib";
import type { IncomingSnapshot, SnapshotManifest } from "../../ports/snapshot.ts";
import { asBuffer } from "../../std/bytes.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import type { ChunkData, GetSnapshot } from "../../wire/generated/messages.ts";
import type { SnapshotMessage } from "../../wire/snapshot-codec.ts";
import {
  decodeSnapshotFrame,
  encodeSnapshotFrame,
  hashPages,
  SNAPSHOT_FRAME_BYTES_MAX,
} from "../../wire/snapshot-codec.ts";
import {
  PAGE_HASH_BYTES,
  PAGES_IN_CHUNK,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_PAGE_BYTES,
} from "../../wire/snapshot-sizes.ts";
import { FrameConnection } from "../frame-connection.ts";

export interface SnapshotReceiverParts {
  readonly silenceMs: number;
  /** Opens the file that the snapshot is written to. */
  receive(
    manifest: SnapshotManifest,
    done: (error: Error | null, incoming: IncomingSnapshot | null) => void,
  ): void;
  /** Called once if the transfer succeeds. `counts` describes how much data was transferred. */
  ready(manifest: SnapshotManifest, counts: SnapshotCounts): void;
  /** Called once, instead of `ready`, if the transfer fails. */
  failed(reason: string): void;
}

export interface SnapshotCounts {
  chunks: number;
  /** Number of chunks that were already present locally. */
  kept: number;
  /** Total bytes of pages and hashes received. */
  bytes: number;
}

/** Maximum number of chunks in flight, which bounds the receiver's memory use. */
const WINDOW = 4;

const KEEP_ALIVE_MS = 1_000;
/** Time allowed for the source to close the connection. */
const FINISH_MS = 2_000;

interface Work {
  readonly chunk: number;
  readonly length: number;
  /** The chunk's current contents in the local file. */
  local: Buffer;
  /** The pages that have been requested. */
  pages: readonly number[];
  /** Whether the entire chunk was requested because the local pages could not be reused. */
  whole: boolean;
}

export class SnapshotReceiver {
  readonly #parts: SnapshotReceiverParts;
  readonly #connection: FrameConnection<SnapshotMessage>;
  readonly #request: GetSnapshot;
  readonly #counts: SnapshotCounts = { chunks: 0, kept: 0, bytes: 0 };
  #manifest: SnapshotManifest | null = null;
  #incoming: IncomingSnapshot | null = null;
  #next = 0;
  readonly #work = new Map<number, Work>();
  #waiting: NodeJS.Timeout | undefined;
  #over = false;

  constructor(socket: Socket, request: GetSnapshot, parts: SnapshotReceiverParts) {
    this.#parts = parts;
    this.#request = request;
    this.#connection = new FrameConnection(socket, decodeSnapshotFrame, SNAPSHOT_FRAME_BYTES_MAX, {
      frame: (frame) => this.#receive(frame),
      // The source may have nothing else to receive until the requested chunks have arrived.
      receiving: () => this.#send({ kind: "keepAlive", keepAlive: {} }),
      ended: (reason) => this.#fail(reason),
    });
  }

  start(): void {
    this.#connection.start(this.#parts.silenceMs);
    this.#send({ kind: "request", request: this.#request });
  }

  /** Describes how far the transfer is. */
  get step(): string {
    const source = `node ${this.#request.to}`;
    if (this.#manifest === null) return `waiting for ${source} to make a copy`;
    const { chunks } = this.#counts;
    const done = this.#next - this.#work.size;
    if (done === chunks) return `checking the copy from ${source}`;
    const [fetched, all] = [done, chunks].map((count) => formatBytes(count * SNAPSHOT_CHUNK_BYTES));
    return `fetching a copy from ${source}: ${fetched} of ${all}`;
  }

  /** Cancels the transfer without emitting any further events. */
  cancel(): void {
    this.#over = true;
    clearInterval(this.#waiting);
    this.#connection.destroy();
    this.#incoming?.abandon();
  }

  #send(frame: SnapshotMessage): void {
    this.#connection.write(encodeSnapshotFrame(frame));
  }

  #receive(frame: SnapshotMessage): void {
    switch (frame.kind) {
      case "keepAlive":
        return;
      case "refusal":
        return this.#fail(`refused: ${frame.refusal.reason}`);
      case "manifest":
        return this.#begin(frame.manifest);
      case "hashes":
        return this.#compare(frame.hashes);
      case "pages":
        return this.#complete(frame.pages);
      default:
        return this.#fail(`the source sent an unexpected ${frame.kind} frame`);
    }
  }

  #begin(manifest: SnapshotManifest): void {
    if (this.#manifest !== null) return this.#fail("the source sent a second manifest");
    const { atLeast } = this.#request;
    if (manifest.index < atLeast)
      return this.#fail(
        `the source offered index ${manifest.index}, but at least ${atLeast} is required`,
      );
    this.#manifest = manifest;
    this.#counts.chunks = manifest.chunks.length;
    // Preparing the local file may take a long time, so send keepalives to stop the source from
    // timing out.
    this.#waiting = setInterval(
      () => this.#send({ kind: "keepAlive", keepAlive: {} }),
      KEEP_ALIVE_MS,
    );
    this.#parts.receive(manifest, (error, incoming) => {
      clearInterval(this.#waiting);
      if (this.#over) return incoming?.abandon();
      if (incoming === null)
        return this.#fail(error?.message ?? "could not open the snapshot file");
      this.#incoming = incoming;
      this.#pump();
    });
  }

  #pump(): void {
    const manifest = this.#manifest;
    const incoming = this.#incoming;
    if (this.#over || manifest === null || incoming === null) return;
    while (this.#work.size < WINDOW && this.#next < manifest.chunks.length) {
      const chunk = this.#next;
      this.#next += 1;
      const from = chunk * SNAPSHOT_CHUNK_BYTES;
      const length = Math.min(SNAPSHOT_CHUNK_BYTES, manifest.bytes - from);
      const work: Work = { chunk, length, local: Buffer.alloc(0), pages: [], whole: false };
      this.#work.set(chunk, work);
      incoming.read(from, length, (error, bytes) => {
        if (this.#over) return;
        if (bytes === null) return this.#fail(error?.message ?? "the file cannot be read");
        work.local = asBuffer(bytes);
        this.#ask(work, manifest);
      });
    }
    if (this.#work.size === 0 && this.#next >= manifest.chunks.length) this.#finish(incoming);
  }

  #ask(work: Work, manifest: SnapshotManifest): void {
    const { chunk, length, local } = work;
    if (local.length === length && crc32(local) === manifest.chunks[chunk]) {
      this.#counts.kept += 1;
      return this.#done(work);
    }
    if (local.length === 0) return this.#askWhole(work);
    this.#send({ kind: "getHashes", getHashes: { chunk } });
  }

  #askWhole(work: Work): void {
    work.whole = true;
    work.pages = Array.from({ length: PAGES_IN_CHUNK }, (_, page) => page);
    this.#send({ kind: "getPages", getPages: work });
  }

  #compare({ chunk, data: hashes }: ChunkData): void {
    const work = this.#work.get(chunk);
    const expected = Math.ceil((work?.length ?? 0) / SNAPSHOT_PAGE_BYTES) * PAGE_HASH_BYTES;
    if (work === undefined || hashes.length !== expected)
      return this.#fail("the source sent hashes that were not requested");
    this.#counts.bytes += hashes.length;
    const own = hashPages(work.local.subarray(0, work.length));
    const pages: number[] = [];
    for (let at = 0; at < expected; at += PAGE_HASH_BYTES) {
      const end = at + PAGE_HASH_BYTES;
      if (!own.subarray(at, end).equals(hashes.subarray(at, end))) pages.push(at / PAGE_HASH_BYTES);
    }
    if (pages.length === 0) return this.#askWhole(work);
    work.pages = pages;
    this.#send({ kind: "getPages", getPages: { chunk, pages } });
  }

  #complete({ chunk, data }: ChunkData): void {
    const bytes = asBuffer(data);
    const work = this.#work.get(chunk);
    const manifest = this.#manifest;
    const incoming = this.#incoming;
    if (work === undefined || manifest === null || incoming === null || work.pages.length === 0) {
      return this.#fail("the source sent data that was not requested");
    }
    this.#counts.bytes += bytes.length;
    const content = overlay(work, bytes);
    if (content === null) return this.#fail("the source sent data of the wrong length");
    if (crc32(content) !== manifest.chunks[chunk]) {
      if (work.whole) return this.#fail(`chunk ${chunk} does not match its checksum`);
      return this.#askWhole(work);
    }
    incoming.write(chunk * SNAPSHOT_CHUNK_BYTES, content, (error) => {
      if (this.#over) return;
      if (error !== null) return this.#fail(error.message);
      this.#done(work);
    });
  }

  #done(work: Work): void {
    this.#work.delete(work.chunk);
    this.#pump();
  }

  #finish(incoming: IncomingSnapshot): void {
    const manifest = this.#manifest;
    if (manifest === null) return;
    this.#connection.finish(FINISH_MS);
    incoming.finish((error) => {
      if (this.#over) return;
      this.#over = true;
      if (error === null) this.#parts.ready(manifest, this.#counts);
      else this.#parts.failed(`the fetched file does not match the snapshot: ${error.message}`);
    });
  }

  #fail(reason: string): void {
    if (this.#over) return;
    this.cancel();
    this.#parts.failed(reason);
  }
}

/**
 * Rebuilds a chunk by overlaying the received pages on the local contents. Returns null if the data
 * has the wrong length.
 */
function overlay({ length, local, pages, whole }: Work, bytes: Buffer): Buffer | null {
  if (whole) return bytes.length === length ? bytes : null;
  const content = Buffer.alloc(length);
  local.copy(content);
  let taken = 0;
  for (const page of pages) {
    const from = page * SNAPSHOT_PAGE_BYTES;
    const size = Math.min(SNAPSHOT_PAGE_BYTES, length - from);
    if (taken + size > bytes.length) return null;
    bytes.copy(content, from, taken, taken + size);
    taken += size;
  }
  return taken === bytes.length ? content : null;
}
