/** The thread of an embedded node: runs the node, and reports to the app's thread when it is open, has failed or has halted. */

import { parentPort, workerData } from "node:worker_threads";
import type { ArchiveCredentials, ProvidedCredentials } from "../archive/s3-store.ts";
import { type Failure, toFailure } from "../model/errors.ts";
import type { NodeOptions } from "../node/config.ts";
import { waitingText } from "../node/unavailable-errors.ts";
import { LogWriter } from "../server/logging/log-writer.ts";
import { type LogLevel, openLogger } from "../server/logging/logger.ts";
import { type NetworkConfig, serveNode } from "../server/serve-node.ts";
import { invariant } from "../std/invariant.ts";

/** Passed to the thread when it starts. */
export interface NodeThreadData {
  readonly options: Omit<NodeOptions, "advertise">;
  /** The app's thread returns the archive's credentials. */
  readonly hasCredentials: boolean;
  readonly network: NetworkConfig;
  readonly logLevel: LogLevel;
}

/** `credentials` null: the app's function has failed. */
export type ToNodeThread =
  | { readonly kind: "stop" }
  | { readonly kind: "credentials"; readonly credentials: ProvidedCredentials | null };
export type FromNodeThread =
  | { readonly kind: "open"; readonly port: number }
  | { readonly kind: "failed"; readonly failure: Failure }
  | { readonly kind: "halted"; readonly message: string }
  | { readonly kind: "credentials-needed" };

/** Most time to write the last log lines. */
const FLUSH_MS_MAX = 1_000;
/** Interval of checks for missing peers, and after how many an unchanged warning is repeated. */
const WAITING_MS = 1_000;
const WAITING_REPEAT = 30;

const port = parentPort;
invariant(port !== null, "it runs in a thread");
const send = (message: FromNodeThread) => port.postMessage(message);
const { options, hasCredentials, network, logLevel } = workerData as NodeThreadData;
const writer = new LogWriter(2);
const logger = openLogger({ level: logLevel, format: "auto", base: { node: options.id } }, writer);

/** Only one call waits at a time. */
const archiveCredentials: ArchiveCredentials = () =>
  new Promise((resolve, reject) => {
    const receive = (message: ToNodeThread): void => {
      if (message.kind !== "credentials") return;
      port.off("message", receive);
      if (message.credentials === null) reject(new Error("the app's function has failed"));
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
  port.on("message", (message: ToNodeThread) => {
    if (message.kind === "stop") void served.stop().then(end);
  });
  warnWhileWaiting(() => waitingText(served.node.status()));
  send({ kind: "open", port: served.address.port });
} catch (error) {
  send({ kind: "failed", failure: toFailure(error) });
  await end();
}

/** An app that waits for its cluster would otherwise hang without a word. */
function warnWhileWaiting(waitingFor: () => string): void {
  let last = "";
  let checks = 0;
  setInterval(() => {
    const text = waitingFor();
    checks = text === last ? checks + 1 : 0;
    last = text;
    // From the second check on: nodes that start together need a moment.
    if (text !== "" && checks % WAITING_REPEAT === 1) logger.warn({}, text);
  }, WAITING_MS);
}

/** Ends the thread explicitly: after a stop that timed out, something is still open. */
async function end(): Promise<void> {
  await writer.flush(FLUSH_MS_MAX);
  process.exit();
}
