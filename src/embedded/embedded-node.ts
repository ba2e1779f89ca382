/**
 * A node inside an app: a client of the cluster, and synchronous reads of the node's own file.
 * The node runs on a thread of its own, so that a busy app delays no heartbeat. It handles no signals, and never ends the
 * process.
 */

import { join } from "node:path";
import { types } from "node:util";
import { Worker } from "node:worker_threads";
import { type ArchiveCredentials, checkCredentials } from "../archive/s3-store.ts";
import type { CallOptions, Database } from "../client/index.ts";
import { readExtensions } from "../engine/extension/extension-files.ts";
import { BalsaError, toError } from "../model/errors.ts";
import type { Extension } from "../model/extension.ts";
import { definedOf, type OrUndefined } from "../model/option-names.ts";
import { formatAddress, parseAddress } from "../rpc/addresses.ts";
import { checkNetwork, type NetworkConfig } from "../server/serve-node.ts";
import { threadOptions } from "../std/own-environment.ts";
import { clearTimeout, setTimeout } from "../std/timers.ts";
import { connectEmbedded, Replica } from "./embedded-client.ts";
import { checkEmbeddedOptions, type EmbeddedNodeOptions } from "./embedded-options.ts";
import { LocalDatabase } from "./local-database.ts";
import { LocalFile } from "./local-file.ts";
import type { FromNodeThread, NodeThreadData, ToNodeThread } from "./node-thread.ts";

/** Beside this file: TypeScript when run from the sources, JavaScript when built. */
const IS_SOURCE = import.meta.url.endsWith(".ts");
const THREAD = new URL(IS_SOURCE ? "./node-thread.ts" : "./node-thread.js", import.meta.url);
/** Then the thread is terminated, and its SQLite processes with it. */
const CLOSE_MS_MAX = 12_000;

/**
 * Opens a node in this process. Resolves once it listens and its files are open. `await node.db.ready()` then waits for the other
 * nodes, without a time limit unless you give one, and the node logs which of them are missing.
 *
 * @throws BalsaError INVALID_ARGUMENT that names a bad or misspelt option; REFUSED beyond the loopback without `tls` or
 *   `insecure`; UNAVAILABLE if the port or the directory cannot be had.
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
  const { archiveCredentials, ...rest } = others;
  const peers = peersOf(options.peers);
  const listed = peers.get(options.id);
  const network = checkNetwork({ listen, advertise, listed, tls, insecure, allowedHosts });
  const extensions = readExtensions(options.extensions ?? []);
  const data: NodeThreadData = {
    options: { ...rest, peers, extensions },
    hasCredentials: archiveCredentials !== undefined,
    network,
    logLevel,
  };
  const thread = new Worker(THREAD, {
    workerData: data,
    name: `balsa node ${options.id}`,
    ...threadOptions(THREAD),
  });
  if (archiveCredentials !== undefined) passCredentials(thread, archiveCredentials);
  const port = await opened(thread);
  return new EmbeddedNode({ thread, options, network, port, peers, extensions });
}

/** The function runs in the app's thread, because it cannot be sent to another one. */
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

/** Resolves to the port. @throws what the thread failed with. */
function opened(thread: Worker): Promise<number> {
  return new Promise((resolve, reject) => {
    thread.on("message", (message: FromNodeThread) => {
      if (message.kind === "open") resolve(message.port);
      else if (message.kind === "failed") reject(toError(message.failure));
    });
    thread.once("error", reject);
    thread.once("exit", () => reject(new BalsaError("INTERNAL", "the node's thread ended")));
  });
}

interface Opened {
  readonly thread: Worker;
  readonly options: EmbeddedNodeOptions;
  readonly network: NetworkConfig;
  readonly port: number;
  readonly peers: ReadonlyMap<number, string>;
  readonly extensions: readonly Extension[];
}

/** A node that runs in this process; see `openNode`. */
export class EmbeddedNode {
  readonly id: number;
  /** HOST:PORT at which this process reaches the node. */
  readonly address: string;
  /** A client of the cluster, this node first. Its writes resolve when `local` sees them. Closed with the node. */
  readonly db: Database;
  /**
   * Synchronous reads of this node's file. They see all finished writes of `db`, and fail with UNAVAILABLE while the node
   * cannot get one. Writes of other clients arrive a moment later; `await barrier()` waits for those.
   */
  readonly local: LocalDatabase;
  /**
   * Resolves with the reason if the node stops by itself, for instance after a failed disk. Then the app should close it; it
   * can continue as a client.
   */
  readonly halted: Promise<Error>;
  readonly #thread: Worker;
  readonly #file: LocalFile;
  readonly #replica: Replica;
  readonly #ended: Promise<void>;
  #closing: Promise<void> | null = null;

  /** Made by `openNode`. */
  constructor({ thread, options, network, port, peers, extensions }: Opened) {
    this.id = options.id;
    this.#thread = thread;
    const { host } = network.listen;
    const isWildcard = host === "0.0.0.0" || host === "::";
    this.address = formatAddress({ host: isWildcard ? "localhost" : host, port });
    const others = [...peers].filter(([id]) => id !== this.id).map(([, address]) => address);
    const tls = network.tls === undefined ? {} : { tls: network.tls };
    this.#file = new LocalFile(join(options.dir, "main.db"), extensions);
    this.#replica = new Replica(this.id, this.#file, { endpoints: [this.address], ...tls });
    this.db = connectEmbedded(this.#replica, { endpoints: [this.address, ...others], ...tls });
    this.local = new LocalDatabase(this.#file);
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
   * Waits until `local` sees all writes that any client had acknowledged before this call. Costs one round to a majority, like
   * a linearizable read, and fails like one.
   */
  async barrier(options: Pick<CallOptions, "deadlineMs" | "signal"> = {}): Promise<void> {
    await this.#replica.barrier(options);
  }

  /**
   * Stops the node in order, as `balsa serve` does at SIGTERM: hands the leadership over, and closes all files and
   * connections. Can be called more than once.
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
    this.#file.close();
    this.#thread.postMessage({ kind: "stop" } satisfies ToNodeThread);
    const timer = setTimeout(() => void this.#thread.terminate(), CLOSE_MS_MAX);
    await this.#ended;
    clearTimeout(timer);
  }
}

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
