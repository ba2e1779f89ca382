/**
 * Runs a node with its port, transport and RPC server, and starts and stops them in order.
 * `balsa serve` runs it on the main thread, an embedded node on a thread of its own.
 */

import { LibsqlThreads } from "../libsql/thread-client.ts";
import { BalsaError } from "../model/errors.ts";
import type { Logger } from "../ports/environment.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import { type Address, checkExposure, formatAddress, parseAddress } from "../rpc/addresses.ts";
import { Listener } from "../rpc/listener.ts";
import { NodeTls } from "../rpc/node-tls.ts";
import { describeExtensions } from "../rpc/peer/extension-sets.ts";
import { PeerTransport } from "../rpc/peer/peer-transport.ts";
import { ownPlatform } from "../rpc/peer/platform.ts";
import { type RunningServer, startServer } from "../rpc/server.ts";
import { SnapshotTransfer } from "../rpc/snapshot/snapshot-transfer.ts";
import type { TlsOptions } from "../tls/credentials.ts";
import type { NodeEvent } from "./logging/log-line.ts";
import { NodeMonitor } from "./metrics/node-monitor.ts";
import { type ArchivingNodeOptions, openNode, type RunningNode, space } from "./open-node.ts";

/** How other processes reach a node. */
export interface NetworkConfig {
  readonly listen: Address;
  readonly advertise: Address;
  /** Absent: connections are not encrypted. */
  readonly tls?: TlsOptions;
  /** Connections without TLS are accepted, also from other machines. */
  readonly insecure: boolean;
  /** Names by which HTTP clients without TLS may address it. */
  readonly allowedHosts: readonly string[];
}

export interface NetworkOptions {
  /** HOST:PORT. */
  readonly listen: string;
  /** Default: as `listen`, or `listed` if that is a wildcard such as 0.0.0.0. */
  readonly advertise?: string | undefined;
  /** HOST:PORT of this node in its list of peers. */
  readonly listed?: string | undefined;
  readonly tls?: TlsOptions | undefined;
  /** Besides the names in the three addresses above. */
  readonly allowedHosts?: readonly string[] | undefined;
  readonly insecure: boolean;
}

export interface ServedNode {
  readonly node: RunningNode;
  /** Where it listens; the port is the real one. */
  readonly address: Address;
  /** Stops in order. @returns false if something was still open after eight seconds */
  stop(): Promise<boolean>;
}

/** Most time for a stop. */
const STOP_MS_MAX = 8_000;

/** @throws BalsaError INVALID_ARGUMENT or REFUSED */
export function checkNetwork(options: NetworkOptions): NetworkConfig {
  const { tls, insecure } = options;
  const listen = parseAddress(options.listen);
  const reachable = isWildcard(listen) ? options.listed : undefined;
  const advertise = parseAddress(options.advertise ?? reachable ?? options.listen);
  if (tls === undefined) checkExposure({ listen, advertise, insecure });
  if (isWildcard(advertise)) {
    const text = formatAddress(advertise);
    const message = `no other node can connect to ${text}: set --advertise to the address at which others reach this node`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  const listed = options.listed === undefined ? [] : [parseAddress(options.listed).host];
  const allowedHosts = [listen.host, advertise.host, ...listed, ...(options.allowedHosts ?? [])];
  return { listen, advertise, insecure, allowedHosts, ...(tls === undefined ? {} : { tls }) };
}

/** An address to listen on, but not to connect to. */
function isWildcard({ host }: Address): boolean {
  return /^(0\.0\.0\.0|[:0]*)$/.test(host);
}

/** @throws BalsaError if the port cannot be had, an option is bad, or the directory cannot be used. */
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
  // The port first: a second process must not touch the files.
  const listener = await Listener.bind({ listen, logger, tls });
  const platform = ownPlatform(describeExtensions(extensions));
  const transport = new PeerTransport({ id, peers, logger, platform, tls });
  const addressOf = (peer: number) => node?.routeTo(peer) ?? "";
  const snapshots = new SnapshotTransfer({ id, addressOf, logger, tls });
  let node: RunningNode | null = null;
  try {
    const given = { ...options, advertise: formatAddress(advertise) };
    node = await openNode(given, {
      transport,
      snapshots,
      logger,
      problems: () => tls?.problems() ?? [],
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
    roundTrips: () => transport.roundTrips(),
    freeBytes: () => new Promise((resolve) => space.freeBytes(dir, resolve)),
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
    allowedHosts,
    archiver: node.archiver,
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
  return { node, address, stop: () => stopInOrder(served, server, logger) };
}

/** Logs each change of the leader and of the role, and the end of a time without service. The node logs why that began. */
function logChanges(node: RunningNode, logger: Logger): void {
  let leadership = "";
  let wasServing = true;
  node.watch((status: LocalStatus) => {
    const now = `${status.role} ${status.term} ${status.leader}`;
    if (now !== leadership) {
      leadership = now;
      const event: NodeEvent = { event: "leader", leader: status.leader, term: status.term };
      logger.info({ ...event, role: status.role }, "leadership");
    }
    const isServing = status.unavailableReason === "";
    if (isServing && !wasServing) logger.info({}, "serving again");
    wasServing = isServing;
  });
}

/** The node first: it answers pending requests through the server. */
async function stopInOrder(
  node: RunningNode,
  server: RunningServer,
  logger: Logger,
): Promise<boolean> {
  let timer: NodeJS.Timeout | undefined;
  const overdue = new Promise<"overdue">((resolve) => {
    timer = setTimeout(() => resolve("overdue"), STOP_MS_MAX);
  });
  const stopped = node.stop().then(() => server.stop());
  const inTime = (await Promise.race([stopped, overdue])) !== "overdue";
  clearTimeout(timer);
  if (inTime) logger.info({}, "stopped");
  else logger.warn({ afterMs: STOP_MS_MAX }, "some connections or processes did not stop in time");
  return inTime;
}
