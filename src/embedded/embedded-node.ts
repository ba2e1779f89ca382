/**
 * Runs a node inside an application, and provides a cluster client and synchronous reads of the
 * local database file. The node runs on a worker thread, so a busy application does not delay
 * heartbeats. It installs no signal handlers and never exits the process.
 */

import { resolve } from "node:path";
import { types } from "node:util";
import { Worker } from "node:worker_threads";
import { type ArchiveCredentials, checkCredentials } from "../archive/s3-store.ts";
import { noteNodeInProcess } from "../client/call/lease-witness.ts";
import type { CallOptions, Database } from "../client/index.ts";
import { readExtensions } from "../engine/shared/sqlite/extension-files.ts";
import { throwWithCaller, traceCallers } from "../model/caller-stack.ts";
import { BalsaError, toError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import { DEFAULT_LIMITS } from "../model/limits.ts";
import { definedOf, type OrUndefined } from "../model/option-names.ts";
import { formatAddress, parseAddress } from "../rpc/addresses.ts";
import { checkNetwork, type NetworkConfig } from "../server/network-config.ts";
import { threadOptions } from "../std/own-environment.ts";
import { threadEntry } from "../std/package-files.ts";
import { clearTimeout, setTimeout } from "../std/timers.ts";
import { connectEmbedded, Replica } from "./embedded-client.ts";
import { checkEmbeddedOptions, type EmbeddedNodeOptions } from "./embedded-options.ts";
import { GateClient } from "./gate-client.ts";
import { LocalDatabase } from "./local-database.ts";
import { LocalReads } from "./local-reads.ts";
import { LocalSnapshots } from "./local-snapshots.ts";
import type { FromNodeThread, NodeThreadData, ToNodeThread } from "./node-thread.ts";

/** The worker's entry point is TypeScript when running from source, and JavaScript when built. */
const THREAD = threadEntry("embedded/node-thread");
/** After this timeout, `close` terminates the thread and its SQLite processes. */
const CLOSE_MS_MAX = 12_000;

/**
 * Starts a node in this process. Resolves once the node is listening and its files are open.
 * Use `await node.db.ready()` to wait for the other nodes. That call has no default deadline, and
 * the node logs which peers are missing. A new cluster first needs `balsa found` or `foundCluster`.
 *
 * @throws BalsaError INVALID_ARGUMENT for an invalid or unknown option; REFUSED for a non-loopback
 *   address without `tls` or `insecure`, or an empty directory without peers to join; UNAVAILABLE
 *   if the port or the directory cannot be used
 * @example
 * const peers = { 1: "127.0.0.1:4001", 2: "127.0.0.1:4002", 3: "127.0.0.1:4003" };
 * const node = await openNode({ id: 1, dir: "data", listen: peers[1], peers });
 * await node.db.ready();
 */
export async function openNode(given: OrUndefined<EmbeddedNodeOptions>): Promise<EmbeddedNode> {
  checkEmbeddedOptions(given as EmbeddedNodeOptions);
  const options = definedOf<EmbeddedNodeOptions>(given);
  const {
    listen,
    advertise,
    tls,
    insecure = false,
    allowedHosts,
    logLevel = "warn",
    ...others
  } = options;
  const { archiveCredentials, localReads: _, ...rest } = others;
  const peers = peersOf(options.peers);
  const listed = peers.get(options.id);
  const network = checkNetwork({ listen, advertise, listed, tls, insecure, allowedHosts });
  const extensions = readExtensions(options.extensions ?? []);
  const data: NodeThreadData = {
    options: { ...rest, peers, extensions },
    hasCredentials: archiveCredentials !== undefined,
    network,
    logLevel,
    epoch: new Int32Array(new SharedArrayBuffer(4)),
    joinIndex: new Float64Array(new SharedArrayBuffer(8)),
  };
  const forgetNode = noteNodeInProcess();
  const thread = new Worker(THREAD, {
    workerData: data,
    name: `balsa node ${options.id}`,
    ...threadOptions(THREAD),
  });
  thread.once("exit", forgetNode);
  if (archiveCredentials !== undefined) passCredentials(thread, archiveCredentials);
  const port = await opened(thread).catch(throwWithCaller);
  return new EmbeddedNode({
    gate: new GateClient(thread, data.epoch),
    joinIndex: () => data.joinIndex[0] as number,
    thread,
    options,
    network,
    port,
    peers,
    extensions,
  });
}

/**
 * Answers the worker's credential requests on the application's thread, because functions cannot be
 * sent to a worker.
 */
function passCredentials(thread: Worker, archiveCredentials: ArchiveCredentials): void {
  const ask = async () => checkCredentials(await archiveCredentials());
  const answer = async (): Promise<void> => {
    const credentials = await ask().catch(() => null);
    thread.postMessage({ kind: "credentials", credentials } satisfies ToNodeThread);
  };
  thread.on("message", (message: FromNodeThread) => {
    if (message.kind === "credentials-needed") void answer();
  });
}

/**
 * Waits for the node to open, and returns its port.
 * @throws the error that the worker failed with
 */
function opened(thread: Worker): Promise<number> {
  return new Promise((resolve, reject) => {
    thread.on("message", (message: FromNodeThread) => {
      if (message.kind === "open") resolve(message.port);
      else if (message.kind === "failed") reject(toError(message.failure));
    });
    thread.once("error", reject);
    thread.once("exit", () =>
      reject(new BalsaError("INTERNAL", "the node's worker thread exited")),
    );
  });
}

interface Opened {
  readonly gate: GateClient;
  readonly joinIndex: () => number;
  readonly thread: Worker;
  readonly options: EmbeddedNodeOptions;
  readonly network: NetworkConfig;
  readonly port: number;
  readonly peers: ReadonlyMap<number, string>;
  readonly extensions: readonly Extension[];
}

/** A node running in the current process. Use `openNode` to create one. */
export class EmbeddedNode {
  readonly id: number;
  /** The HOST:PORT that this process can use to connect to the node. */
  readonly address: string;
  /**
   * A cluster client that tries this node first. Its writes resolve once they are visible to
   * `local`, and with the option `localReads`, its reads use this node's files. It is closed
   * together with the node.
   */
  readonly db: Database;
  /**
   * Synchronous reads of this node's copy of `main`. Use `local.database(name)` for a named
   * database.
   * Reads see every completed write made through `db`, and fail with UNAVAILABLE if the node has
   * been unable to apply such a write. Writes from other clients become visible shortly after they
   * commit; use `await barrier()` to wait for them.
   */
  readonly local: LocalDatabase;
  /**
   * Resolves with the error if the node halts, for example after a disk failure. The application
   * should then close the node, and can carry on as a regular client.
   */
  readonly halted: Promise<Error>;
  readonly #thread: Worker;
  readonly #snapshots: LocalSnapshots;
  readonly #replica: Replica;
  readonly #ended: Promise<void>;
  #closing: Promise<void> | null = null;

  /** Use `openNode` instead of calling this constructor. @internal */
  constructor({ gate, joinIndex, thread, options, network, port, peers, extensions }: Opened) {
    this.id = options.id;
    this.#thread = thread;
    const { host } = network.listen;
    const isWildcard = host === "0.0.0.0" || host === "::";
    this.address = formatAddress({ host: isWildcard ? "localhost" : host, port });
    const others = [...peers].filter(([id]) => id !== this.id).map(([, address]) => address);
    const tls = network.tls === undefined ? {} : { tls: network.tls };
    const path = resolve(options.dir, "main.db");
    const limits = { ...DEFAULT_LIMITS, ...definedOf(options.limits ?? {}) };
    const reads = options.localReads
      ? new LocalReads(this.id, gate, { path, limits, extensions })
      : null;
    this.#snapshots = new LocalSnapshots(path, extensions, joinIndex);
    this.#replica = new Replica(
      { id: this.id, snapshots: this.#snapshots, gate, reads },
      { endpoints: [this.address], ...tls },
    );
    this.db = connectEmbedded(this.#replica, { endpoints: [this.address, ...others], ...tls });
    this.local = new LocalDatabase(this.#snapshots);
    this.#ended = new Promise((resolve) => thread.once("exit", () => resolve()));
    this.halted = new Promise((resolve) => {
      thread.on("message", (message: FromNodeThread) => {
        if (message.kind === "halted") resolve(new Error(message.message));
      });
      thread.on("error", (error) => resolve(error));
    });
    void this.halted.then(() => {
      this.#replica.isHalted = true;
    });
  }

  /**
   * Waits until every write acknowledged to any client before this call is visible to `local`. Like
   * a linearizable read, this costs one round trip to a majority.
   *
   * @throws BalsaError DEADLINE_EXCEEDED if the node has not caught up within `deadlineMs` (default
   *   10,000); CANCELLED if `signal` is aborted; CLOSED after `close`
   * @example
   * await node.barrier();
   * const cities = node.local.prepare<City>("SELECT * FROM city").all();
   */
  async barrier(options: Pick<CallOptions, "deadlineMs" | "signal"> = {}): Promise<void> {
    await this.#replica.barrier(options);
  }

  /**
   * Shuts the node down gracefully, as `balsa serve` does on SIGTERM: transfers leadership, then
   * closes all files and connections. This method is idempotent.
   *
   * @example
   * process.once("SIGTERM", () => node.close());
   */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  async #close(): Promise<void> {
    await this.db.close();
    await this.#replica.close();
    this.#snapshots.close();
    this.#thread.postMessage({ kind: "stop" } satisfies ToNodeThread);
    const timer = setTimeout(() => void this.#thread.terminate(), CLOSE_MS_MAX);
    await this.#ended;
    clearTimeout(timer);
  }
}

traceCallers(EmbeddedNode);

function peersOf(given: EmbeddedNodeOptions["peers"]): ReadonlyMap<number, string> {
  if (given === undefined) return new Map();
  const entries = types.isMap(given)
    ? [...given]
    : Object.entries(given as { [id: string]: string });
  return new Map(
    entries.map(([id, address]: [number | string, string]) => {
      return [Number(id), formatAddress(parseAddress(address))];
    }),
  );
}
