/** Checks that the cluster can take an installation, and that it is no worse off afterwards. */

import { connect } from "node:net";
import { isDisabled } from "../../client/admin/health.ts";
import { ClusterAdmin, type ClusterStatus, type ConnectOptions } from "../../client/index.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { OperatorError } from "../../model/operator.ts";
import { nodeName } from "../../model/problems.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { sleep } from "../../std/timers.ts";
import type { OwnTlsOptions } from "../../tls/credentials.ts";
import { type Machine, type SavedCluster, savedExtensions, savedTls } from "./saved-cluster.ts";

const STATUS_MS = 10_000;
const ELECTION_MS_MAX = 15_000;
const RETRY_MS = 250;

/** The health of the cluster before an installation. */
export interface Baseline {
  readonly canLose: number;
  /** The codes of its problems. */
  readonly codes: readonly string[];
}

/** Asks the given nodes and their members, with the certificate of a folder or a machine. */
export function statusAs(saved: SavedCluster, endpoints: string[]): Promise<ClusterStatus> {
  return withAdminAs(saved, endpoints, (admin) => admin.patientStatus());
}

export function withAdminAs<T>(
  saved: SavedCluster,
  endpoints: string[],
  run: (admin: ClusterAdmin) => Promise<T>,
): Promise<T> {
  return withConnection(adminConnection(endpoints, savedTls(saved), STATUS_MS), run);
}

/** Has no token, which would take the place of the certificate. */
export function adminConnection(
  endpoints: readonly string[],
  tls: OwnTlsOptions,
  deadlineMs: number,
): ConnectOptions {
  return { endpoints, tls, deadlineMs, longRunning: true };
}

export async function withConnection<T>(
  options: ConnectOptions,
  run: (admin: ClusterAdmin) => Promise<T>,
): Promise<T> {
  const admin = new ClusterAdmin(options);
  try {
    return await run(admin);
  } finally {
    admin.close();
  }
}

export interface ClusterSurvey extends ClusterStatus {
  /** The addresses that accept connections, but have not returned a status. */
  readonly unknown: readonly string[];
}

/** Like `statusAs`, but waits for an election, which must not pass for an outage. */
export async function surveyAs(saved: SavedCluster, endpoints: string[]): Promise<ClusterSurvey> {
  const isElecting = ({ leader, nodes }: ClusterStatus) =>
    leader === null &&
    nodes.filter(({ status }) => status?.clusterId && !isDisabled(status)).length >
      nodes.length / 2;
  const endMs = performance.now() + ELECTION_MS_MAX;
  let cluster = await statusAs(saved, endpoints);
  while (isElecting(cluster) && performance.now() < endMs) {
    await sleep(RETRY_MS);
    cluster = await statusAs(saved, endpoints);
  }
  const failed = cluster.nodes.flatMap(({ endpoint, status }) => (status === null ? endpoint : []));
  const accepts = await Promise.all(failed.map(isListening));
  return { ...cluster, unknown: failed.filter((_, at) => accepts[at]) };
}

function isListening(address: string): Promise<boolean> {
  const socket = connect({ ...parseAddress(address), timeout: STATUS_MS });
  return new Promise<boolean>((resolve) => {
    socket.on("connect", () => resolve(true));
    for (const event of ["error", "timeout"]) socket.on(event, () => resolve(false));
  }).finally(() => socket.destroy());
}

export function statusOf({ nodes }: ClusterStatus, id: number | undefined) {
  return nodes.find(({ status }) => status?.id === id)?.status ?? null;
}

function peersIn({ nodes }: ClusterStatus, own: Machine | null) {
  return nodes.flatMap(({ status }) => (status !== null && status.id !== own?.id ? status : []));
}

/** Whether a node serves, and keeps up with the leader. */
export function isWorking(cluster: ClusterStatus, id: number): boolean {
  const member = statusOf(cluster, cluster.leader?.id)?.members.find((one) => one.id === id);
  const own = statusOf(cluster, id);
  return member?.connected === true && !member.stuck && own !== null && !isDisabled(own);
}

/**
 * Requires that the nodes which accept this machine's certificates also accept the new ones.
 *
 * @param own null if the check is for all machines
 * @param before the status with the installed certificates
 * @param after the status with the new ones
 */
export function requireTrust(
  own: Machine | null,
  before: ClusterStatus,
  after: ClusterStatus,
): void {
  const cut = peersIn(before, own).filter(({ id }) => statusOf(after, id) === null);
  if (cut.length === 0) return;
  const message =
    `nothing was changed: with this file's certificates, this node could not reach ${cut.map(nodeName).join(", ")}. ` +
    "Replace a CA with balsa rotate, and install each of its steps on all machines before the next";
  throw new OperatorError("REFUSED", message);
}

/**
 * Requires that no other node runs with other extensions.
 *
 * @param isChange whether the node has run with other files or declarations
 */
export function requireSameExtensions(
  staged: SavedCluster,
  own: Machine,
  cluster: ClusterSurvey,
  isChange: boolean,
): void {
  const files = readExtensions(savedExtensions(staged));
  const wanted = files.map(({ name, sha256 }) => `${name} ${sha256}`).join(", ");
  // A status does not show the declarations.
  const isRunningChange = isChange && statusOf(cluster, own.id) !== null;
  const others = [
    ...peersIn(cluster, own)
      .filter(({ extensions = "" }) => isRunningChange || extensions !== wanted)
      .map(nodeName),
    ...cluster.unknown.filter((address) => isChange && address !== own.address),
  ];
  if (others.length === 0) return;
  const message =
    "nothing was changed: this file changes the extensions, and nodes with different ones cannot work together. " +
    `Stop the apps and all nodes first; still running: ${others.join(", ")}. ` +
    "See docs/guides/change-cluster.md#extensions";
  throw new OperatorError("REFUSED", message);
}

/** Requires that a working cluster keeps its majority while this node restarts. */
export function requireSpareVoter(own: Machine, cluster: ClusterStatus): void {
  const members = statusOf(cluster, cluster.leader?.id)?.members ?? [];
  const voters = members.filter(({ role }) => role === "voter");
  const failed = voters.filter(({ id }) => id !== own.id && !isWorking(cluster, id));
  const isNeeded = voters.some(({ id }) => id === own.id) && isWorking(cluster, own.id);
  // In a cluster of one or two, waiting would not help.
  if (!isNeeded || failed.length === 0 || voters.length - failed.length - 1 > voters.length / 2)
    return;
  const message =
    `nothing was changed: a restart of this node would stop all writes, because ${failed.map(nodeName).join(" and ")} ` +
    "is not working. Install there first, or replace that machine. To accept the outage, stop this node, and repeat the command";
  throw new OperatorError("REFUSED", message);
}

export function baselineOf({ canLose, problems }: ClusterStatus): Baseline {
  return { canLose, codes: problems.map(({ code }) => code) };
}

/** Says how the cluster is worse off than before, or returns null if it is not. */
export function regression(before: Baseline, cluster: ClusterStatus): string | null {
  // A cluster that comes back or grows may have no spare voter yet, which `canLose` covers.
  const added = cluster.problems.find(
    ({ code, severity }) =>
      severity === "critical" && code !== "NO_SPARE_VOTER" && !before.codes.includes(code),
  );
  if (added !== undefined) return `it has the new problem ${added.code}`;
  return cluster.canLose < before.canLose ? "it can survive the loss of fewer nodes" : null;
}
