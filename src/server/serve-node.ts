/**
 * Runs a node together with its listener, peer transport and RPC server, and starts and stops them
 * in the right order. `balsa serve` calls this on the main thread; an embedded node calls it on a
 * worker thread.
 */

import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { ConsoleHttp } from "../console/console-http.ts";
import { ConsoleThread } from "../console/thread-client.ts";
import { imagesDirectory } from "../engine/shared/tables/catalog.ts";
import { LibsqlThreads } from "../libsql/thread-client.ts";
import type { Logger } from "../ports/environment.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import { type Address, formatAddress } from "../rpc/addresses.ts";
import { Listener } from "../rpc/listener.ts";
import { NodeTls } from "../rpc/node-tls.ts";
import { describeExtensions } from "../rpc/peer/extension-sets.ts";
import { PeerTransport } from "../rpc/peer/peer-transport.ts";
import { ownPlatform } from "../rpc/peer/platform.ts";
import { type RunningServer, startServer } from "../rpc/server.ts";
import { SnapshotTransfer } from "../rpc/snapshot/snapshot-transfer.ts";
import type { NodeEvent } from "./logging/log-line.ts";
import { NodeMonitor } from "./metrics/node-monitor.ts";
import { isWildcard, type NetworkConfig } from "./network-config.ts";
import { type ArchivingNodeOptions, openNode, type RunningNode } from "./open-node.ts";

export interface ServedNode {
  readonly node: RunningNode;
  /** The bound address, with the actual port. */
  readonly address: Address;
  /** Shuts down gracefully. @returns false if the shutdown timed out */
  stop(): Promise<boolean>;
}

/** The timeout for a graceful shutdown. */
const STOP_MS_MAX = 8_000;

/**
 * Starts a node and its server.
 * @throws BalsaError if the port cannot be bound, an option is invalid, or the directory cannot be
 *   used
 */
export async function serveNode(
  options: Omit<ArchivingNodeOptions, "advertise">,
  { listen, advertise, tls: files, insecure, allowedHosts }: NetworkConfig,
  logger: Logger,
): Promise<ServedNode> {
  const { id, peers, extensions = [] } = options;
  const tls =
    files === undefined
      ? null
      : new NodeTls({ id, files, host: advertise.host, allowsPlain: insecure, logger });
  const platform = ownPlatform(describeExtensions(extensions));
  // Bind the port first, so that a duplicate process fails before it touches any files.
  const listener = await Listener.bind({ listen, logger, tls });
  const transport = new PeerTransport({ id, peers, logger, platform, tls });
  const addressOf = (peer: number) => node?.routeTo(peer) ?? null;
  const snapshots = new SnapshotTransfer({ id, addressOf, logger, tls });
  let node: RunningNode | null = null;
  try {
    const given = { ...options, advertise: formatAddress(advertise) };
    node = await openNode(given, {
      transport,
      snapshots,
      logger,
      problems: () => [...(tls?.problems() ?? []), ...transport.problems()],
    });
  } catch (error) {
    await listener.close();
    throw error;
  }
  logChanges(node, logger);
  const { dir, limits, writeDeadlineMs: writeTimeoutMs } = options;
  const monitor = new NodeMonitor({
    dir,
    node,
    hasStatementStatistics: options.statementStatistics !== false,
    roundTrips: () => transport.roundTrips(),
    measureDisk: () =>
      statfs(dir)
        .then(({ bavail, blocks, bsize }) => ({
          freeBytes: bavail * bsize,
          totalBytes: blocks * bsize,
        }))
        .catch(() => null),
    certificateExpiresMs: () => tls?.credentials.expiresMs ?? null,
  });
  const own = formatAddress({
    ...listener.address,
    ...(isWildcard(listen) ? { host: "localhost" } : {}),
  });
  const endpoints = [own, formatAddress(advertise)];
  const http = new LibsqlThreads({
    node: id,
    options: { endpoints, ...(files === undefined ? {} : { tls: files }) },
  });
  const server = await startServer({
    http,
    pages: new ConsoleHttp(
      new ConsoleThread({ node: id, endpoints: [formatAddress(advertise)], tls: files ?? null }),
    ),
    allowedHosts,
    archiver: node.archiver,
    images: imagesDirectory(join(dir, "main.db")),
    listen: listener,
    node,
    monitor,
    peers: transport,
    snapshots,
    logger,
    tls,
    ...(limits === undefined ? {} : { limits }),
    ...(writeTimeoutMs === undefined ? {} : { writeTimeoutMs }),
  });
  const event: NodeEvent = { event: "listening" };
  const { address } = listener;
  const facts = { address: formatAddress(address), dir, pid: process.pid };
  logger.info({ ...event, ...facts }, "listening");
  const served = node;
  return { node, address, stop: () => stopInOrder(http, served, server, logger) };
}

/**
 * Logs leader changes, role changes and recovery from unavailability. The node itself logs why it
 * was unavailable.
 */
function logChanges(node: RunningNode, logger: Logger): void {
  let leadership: string | null = null;
  let wasServing = true;
  node.watch((status: LocalStatus) => {
    const now = `${status.role} ${status.term} ${status.leader}`;
    if (now !== leadership) {
      leadership = now;
      const event: NodeEvent = { event: "leader", leader: status.leader, term: status.term };
      logger.info({ ...event, role: status.role }, "leadership");
    }
    const isServing = status.unavailableReason === undefined;
    if (isServing && !wasServing) logger.info({}, "serving again");
    wasServing = isServing;
  });
}

/**
 * Stops the node before the server, because the node still needs the server to answer pending
 * requests. So do the transactions of libSQL clients, which can finish through another node.
 */
async function stopInOrder(
  libsql: LibsqlThreads,
  node: RunningNode,
  server: RunningServer,
  logger: Logger,
): Promise<boolean> {
  let timer: NodeJS.Timeout | undefined;
  const overdue = new Promise<"overdue">((resolve) => {
    timer = setTimeout(() => resolve("overdue"), STOP_MS_MAX);
  });
  const stopped = node.stop(libsql.drain()).then(() => server.stop());
  const inTime = (await Promise.race([stopped, overdue])) !== "overdue";
  clearTimeout(timer);
  if (inTime) logger.info({}, "stopped");
  else logger.warn({ afterMs: STOP_MS_MAX }, "some connections or processes did not stop in time");
  return inTime;
}
