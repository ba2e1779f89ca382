/**
 * The worker thread of an embedded node. It notifies the application's thread when the node opens,
 * fails to open, or halts.
 */

import { parentPort, workerData } from "node:worker_threads";
import type { ArchiveCredentials, ProvidedCredentials } from "../archive/s3-store.ts";
import { type Failure, toFailure } from "../model/errors.ts";
import type { NodeOptions } from "../node/config.ts";
import type { Freshness, LocalAdmission } from "../node/read/local-gate.ts";
import { waitingText } from "../node/unavailable-errors.ts";
import { LogWriter } from "../server/logging/log-writer.ts";
import { type LogLevel, openLogger } from "../server/logging/logger.ts";
import type { NetworkConfig } from "../server/network-config.ts";
import { serveNode } from "../server/serve-node.ts";
import { invariant } from "../std/invariant.ts";

/** Passed to the thread when it starts. */
export interface NodeThreadData {
  readonly options: Omit<NodeOptions, "advertise">;
  /** Whether the application's thread provides the archive credentials. */
  readonly hasCredentials: boolean;
  readonly network: NetworkConfig;
  readonly logLevel: LogLevel;
  /** A shared counter, which the thread increments to revoke all admissions. */
  readonly epoch: Int32Array;
  /** The node's `joinIndex`, which the thread keeps up to date. */
  readonly joinIndex: Float64Array;
}

/** A message to the worker. `credentials` is null if the application's callback failed. */
export type ToNodeThread =
  | { readonly kind: "stop" }
  | ({ readonly kind: "admit"; readonly id: number; readonly timeoutMs: number } & Freshness)
  | { readonly kind: "read-failed"; readonly failure: Failure }
  | { readonly kind: "credentials"; readonly credentials: ProvidedCredentials | null };
export type FromNodeThread =
  | { readonly kind: "open"; readonly port: number }
  | { readonly kind: "failed"; readonly failure: Failure }
  | ({ readonly kind: "admitted"; readonly id: number; readonly epoch: number } & LocalAdmission)
  | { readonly kind: "refused"; readonly id: number }
  | { readonly kind: "halted"; readonly message: string }
  | { readonly kind: "credentials-needed" };

/** Maximum time to wait for the log to be flushed on exit. */
const FLUSH_MS_MAX = 1_000;
/**
 * How often to check for missing peers, and how many checks pass before an unchanged warning is
 * repeated.
 */
const WAITING_MS = 1_000;
const WAITING_REPEAT = 30;

const port = parentPort;
invariant(port !== null, "it runs in a thread");
const send = (message: FromNodeThread) => port.postMessage(message);
const { options, hasCredentials, network, logLevel, epoch, joinIndex } =
  workerData as NodeThreadData;
const writer = new LogWriter(2);
const logger = openLogger({ level: logLevel, format: "auto", base: { node: options.id } }, writer);

/** Requests credentials from the application's thread. At most one request is pending at a time. */
const archiveCredentials: ArchiveCredentials = () =>
  new Promise((resolve, reject) => {
    const receive = (message: ToNodeThread): void => {
      if (message.kind !== "credentials") return;
      port.off("message", receive);
      if (message.credentials === null) reject(new Error("the archiveCredentials callback failed"));
      else resolve(message.credentials);
    };
    port.on("message", receive);
    send({ kind: "credentials-needed" });
  });

try {
  const own = { isReadLocally: true, ...(hasCredentials ? { archiveCredentials } : {}) };
  const served = await serveNode({ ...options, ...own }, network, logger);
  served.node.onHalt = (error) => {
    logger.error({ error: error.message }, "the node has halted");
    send({ kind: "halted", message: error.message });
  };
  const shareJoinIndex = () => joinIndex.fill(served.node.joinIndex);
  shareJoinIndex();
  served.node.watch(shareJoinIndex);
  const { localGate } = served.node;
  localGate.onRevoked = () => void Atomics.add(epoch, 0, 1);
  port.on("message", (message: ToNodeThread) => {
    if (message.kind === "stop") void served.stop().then(end);
    if (message.kind === "read-failed") localGate.failed(message.failure);
    if (message.kind !== "admit") return;
    const { id, timeoutMs } = message;
    localGate.admit(message, timeoutMs, (admission) => {
      if (admission === null) send({ kind: "refused", id });
      else send({ kind: "admitted", id, epoch: Atomics.load(epoch, 0), ...admission });
    });
  });
  warnWhileWaiting(() => {
    const status = served.node.status();
    return (status.role === "blank" && status.unavailableReason) || waitingText(status);
  });
  send({ kind: "open", port: served.address.port });
} catch (error) {
  send({ kind: "failed", failure: toFailure(error) });
  await end();
}

/**
 * Logs which peers are missing. Otherwise an application that is waiting for its cluster would hang
 * silently.
 */
function warnWhileWaiting(waitingFor: () => string | null): void {
  let last: string | null = null;
  let checks = 0;
  setInterval(() => {
    const text = waitingFor();
    checks = text === last ? checks + 1 : 0;
    last = text;
    // Skip the first check, because nodes that start together need a moment to connect.
    if (text !== null && checks % WAITING_REPEAT === 1) logger.warn({}, text);
  }, WAITING_MS);
}

/**
 * Exits the thread explicitly, because handles may still be open after a shutdown has timed out.
 */
async function end(): Promise<void> {
  await writer.flush(FLUSH_MS_MAX);
  process.exit();
}
