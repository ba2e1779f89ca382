/**
 * Transfers snapshots between nodes on dedicated connections, so that they do not delay heartbeats.
 * It also limits the number of concurrent transfers.
 */

import type { Socket } from "node:net";
import type { Logger } from "../../ports/environment.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type {
  DatabaseFetchEvents,
  FetchEvents,
  SnapshotFiles,
  SnapshotManifest,
  SnapshotTransport,
} from "../../ports/snapshot.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import { SNAPSHOT_MAGIC, SNAPSHOT_VERSION } from "../../wire/snapshot-codec.ts";
import { parseAddress } from "../addresses.ts";
import { type Dialing, dialNode } from "../dial.ts";
import type { NodeTls } from "../node-tls.ts";
import { SnapshotReceiver } from "./snapshot-receiver.ts";
import { SnapshotSource } from "./snapshot-source.ts";

export interface SnapshotTransferOptions {
  readonly id: NodeId;
  /** Returns a peer's HOST:PORT, or null if it is unknown. */
  addressOf(peer: NodeId): string | null;
  readonly logger: Logger;
  /** Maximum number of snapshots sent concurrently. Defaults to 2. */
  readonly sendsMax?: number;
  /** Idle timeout for a connection, in milliseconds. Defaults to 15,000. */
  readonly silenceMs?: number;
  /** If absent, connections are not encrypted. */
  readonly tls?: NodeTls | null;
}

interface Started {
  readonly files: SnapshotFiles;
  status(): LocalStatus;
}

type Receive = (files: SnapshotFiles, ...args: Parameters<SnapshotFiles["receive"]>) => void;

/** A younger fetch is not reported, so that a series of refused attempts is not taken for work. */
const BRIEF_MS = 1_000;

export class SnapshotTransfer implements SnapshotTransport {
  readonly #options: SnapshotTransferOptions;
  readonly #sendsMax: number;
  readonly #silenceMs: number;
  readonly #sources = new Set<SnapshotSource>();
  #started: Started | null = null;
  /** The latest fetch of a snapshot, and that of a single database. */
  readonly #fetching = new Map<"snapshot" | "database", Fetch>();

  constructor(options: SnapshotTransferOptions) {
    this.#options = options;
    this.#sendsMax = options.sendsMax ?? 2;
    this.#silenceMs = options.silenceMs ?? 15_000;
  }

  start(files: SnapshotFiles, status: () => LocalStatus): void {
    this.#started = { files, status };
  }

  /** The node's snapshot files, or null while the node is not running. */
  get files(): SnapshotFiles | null {
    return this.#started?.files ?? null;
  }

  /** Describes this node's work on whole databases, or returns null if there is none. */
  get copying(): string | null {
    const fetching = [...this.#fetching.values()].map(({ step }) => step);
    return fetching.find((step) => step !== null) ?? this.files?.copying ?? null;
  }

  stop(done: () => void): void {
    this.#started = null;
    for (const fetch of this.#fetching.values()) fetch.cancel();
    for (const source of [...this.#sources]) source.destroy();
    setImmediate(done);
  }

  /** Accepts a connection that began with SNAPSHOT_MAGIC. */
  accept(socket: Socket): void {
    const started = this.#started;
    // Accept up to twice the limit, so that excess requests can be refused with a reason.
    if (started === null || this.#sources.size >= 2 * this.#sendsMax) {
      socket.destroy();
      return;
    }
    const source = new SnapshotSource(socket, {
      ...started,
      logger: this.#options.logger,
      silenceMs: this.#silenceMs,
      mayBegin: () => {
        const sending = [...this.#sources].filter(({ isSending }) => isSending);
        return sending.length < this.#sendsMax;
      },
      ended: (ended) => this.#sources.delete(ended),
    });
    this.#sources.add(source);
    source.start();
  }

  fetch(from: NodeId, atLeast: LogIndex, events: FetchEvents): { cancel(): void } {
    const fetch = new Fetch(from, atLeast, events, this.#options.logger);
    this.#fetching.set("snapshot", fetch);
    return this.#dial(fetch, (files, ...args) => files.receive(...args));
  }

  fetchDatabase(
    from: NodeId,
    id: number,
    atLeast: LogIndex,
    events: DatabaseFetchEvents,
  ): { cancel(): void } {
    let path = "";
    const inner: FetchEvents = { ...events, ready: ({ index }) => events.ready(index, path) };
    const fetch = new Fetch(from, atLeast, inner, this.#options.logger);
    this.#fetching.set("database", fetch);
    const receive: Receive = (files, ...args) => {
      events.offered();
      path = files.receiveDatabase(...args);
    };
    return this.#dial(fetch, receive, id);
  }

  #dial(fetch: Fetch, receive: Receive, database?: number): Fetch {
    const { from } = fetch;
    const started = this.#started;
    const address = this.#options.addressOf(from);
    if (started === null || address === null) {
      setImmediate(() => fetch.fail(`the address of node ${from} is unknown`));
      return fetch;
    }
    const timer = setTimeout(() => fetch.fail("the connection attempt timed out"), this.#silenceMs);
    fetch.dialing = dialNode(from, parseAddress(address), this.#options.tls ?? null, {
      failed: (error) => {
        clearTimeout(timer);
        fetch.fail(error.message);
      },
      connected: (socket) => {
        clearTimeout(timer);
        fetch.receiver = this.#receive(socket, fetch, started, { receive, database });
      },
    });
    return fetch;
  }

  #receive(
    socket: Socket,
    fetch: Fetch,
    { files, status }: Started,
    { receive, database }: { receive: Receive; database: number | undefined },
  ): SnapshotReceiver {
    socket.write(SNAPSHOT_MAGIC);
    const { from, atLeast } = fetch;
    const want = {
      version: SNAPSHOT_VERSION,
      clusterId: status().clusterId,
      from: this.#options.id,
      to: from,
      atLeast,
      begun: files.begun() ?? "",
      database,
    };
    const receiver = new SnapshotReceiver(socket, want, {
      silenceMs: this.#silenceMs,
      receive: (manifest, done) => receive(files, manifest, done),
      ready: (manifest, counts) => fetch.ready(manifest, { ...counts }),
      failed: (reason) => fetch.fail(reason),
    });
    receiver.start();
    return receiver;
  }
}

/** A single attempt to fetch a snapshot. It emits exactly one event unless it is cancelled. */
class Fetch {
  readonly from: NodeId;
  readonly atLeast: LogIndex;
  readonly #events: FetchEvents;
  readonly #logger: Logger;
  readonly #startedAtMs = performance.now();
  dialing: Dialing | null = null;
  receiver: SnapshotReceiver | null = null;
  #over = false;

  constructor(from: NodeId, atLeast: LogIndex, events: FetchEvents, logger: Logger) {
    this.from = from;
    this.atLeast = atLeast;
    this.#events = events;
    this.#logger = logger;
  }

  get step(): string | null {
    if (this.#over || performance.now() - this.#startedAtMs < BRIEF_MS) return null;
    return this.receiver?.step ?? null;
  }

  cancel(): void {
    this.#over = true;
    this.receiver?.cancel();
    this.dialing?.cancel();
  }

  ready(manifest: SnapshotManifest, counts: object): void {
    if (this.#over) return;
    this.#over = true;
    const tookMs = Math.round(performance.now() - this.#startedAtMs);
    const { index, term, bytes, configuration } = manifest;
    const facts = { from: this.from, atLeast: this.atLeast, index, of: bytes, ...counts, tookMs };
    this.#logger.info(facts, "fetched a snapshot");
    this.#events.ready({ index, term }, configuration);
  }

  fail(reason: string): void {
    if (this.#over) return;
    this.#over = true;
    this.dialing?.cancel();
    this.#events.failed(reason);
  }
}
