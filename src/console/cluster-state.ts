/** The console's endpoints that describe the cluster: its nodes, their activity and the backups. */

import type { ClusterAdmin } from "../client/admin/cluster-admin.ts";
import type { StatementsOptions } from "../client/admin/statement-statistics.ts";
import { type ClusterStatus, type NodeStatus, summarize } from "../client/admin/status.ts";
import { MAIN } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { mainBlocker } from "../model/statement-columns.ts";
import { shellCommand } from "../std/shell-command.ts";
import type { RequestTotals } from "../wire/generated/messages.ts";
import { LAG_NEVER } from "../wire/sql-codec.ts";
import type {
  ConsoleActivity,
  ConsoleBackups,
  ConsoleCluster,
  ConsoleNode,
  ConsoleNodeState,
  ConsoleStatements,
} from "./protocol.ts";

/**
 * @param endpoints the addresses that the console was given
 * @param isNumbered whether they belong to nodes 1, 2 and so on
 */
export function describeCluster(
  found: ClusterStatus,
  endpoints: readonly string[],
  isNumbered: boolean,
): Omit<ConsoleCluster, "playground"> {
  const cluster = withoutFormerMembers(found, endpoints);
  const statuses = cluster.nodes.flatMap(({ status }) => status ?? []);
  const leader = statuses.find(({ id, role }) => id === cluster.leader?.id && role === "leader");
  const [newest] = statuses.toSorted(
    (one, other) => other.configurationIndex - one.configurationIndex,
  );
  const members = statuses.flatMap(({ members }) => members);
  const nodes = cluster.nodes.map(({ endpoint, status, error }): ConsoleNode => {
    const named = members.find(({ address }) => address === endpoint);
    const id = status?.id ?? named?.id ?? ((isNumbered && endpoints.indexOf(endpoint) + 1) || null);
    return {
      id,
      address: status?.address || endpoint,
      membership: newest?.members.find((member) => member.id === id)?.role ?? null,
      state: status === null ? null : stateOf(status),
      error: error?.message ?? null,
    };
  });
  return {
    atMs: Date.now(),
    clusterId: (leader ?? newest)?.clusterId ?? null,
    leader: leader === undefined ? null : { id: leader.id, term: leader.term },
    canLose: cluster.canLose,
    problems: [...cluster.problems],
    nodes: nodes.sort(
      (one, other) => (one.id ?? Number.MAX_VALUE) - (other.id ?? Number.MAX_VALUE),
    ),
  };
}

/**
 * A client remembers every node that it has seen, but a new `balsa status` would not ask a node
 * that has been removed.
 */
function withoutFormerMembers(cluster: ClusterStatus, endpoints: readonly string[]): ClusterStatus {
  const leader = cluster.nodes.find(
    ({ status }) => status?.role === "leader" && status.id === cluster.leader?.id,
  );
  const members = leader?.status?.members;
  if (members === undefined) return cluster;
  const used = cluster.nodes.filter(({ endpoint, status }) => {
    return (
      endpoints.includes(endpoint) ||
      members.some(({ id, address }) => address === endpoint || id === status?.id)
    );
  });
  return used.length === cluster.nodes.length ? cluster : summarize(used, endpoints);
}

function stateOf(status: NodeStatus): ConsoleNodeState {
  const { id, role, term, lastIndex, commitIndex, appliedIndex, databaseBytes, version, pid } =
    status;
  const { uptimeMs = 0, writes, reads, disk = null } = status.usage ?? {};
  const copy = (totals: RequestTotals) => ({ ...totals, buckets: [...totals.buckets] });
  return {
    ...{ role, term, lastIndex, commitIndex, appliedIndex, databaseBytes, version, disk },
    leader: status.leader || null,
    connected: status.members
      .filter((member) => member.connected && member.id !== id)
      .map((member) => member.id),
    lagMs: status.lagMs === LAG_NEVER ? null : status.lagMs,
    unavailableReason: status.unavailableReason ?? null,
    counters: writes && reads ? { pid, uptimeMs, writes: copy(writes), reads: copy(reads) } : null,
  };
}

export async function activityOf(admin: ClusterAdmin): Promise<ConsoleActivity> {
  const { requests, omitted, missing } = await admin.activity();
  return {
    requests: requests.map(
      ({ kind, user = null, client = null, sql = null, blockedBy = null, ...others }) => {
        return {
          ...others,
          kind: kind === "readTransaction" ? "read-transaction" : kind,
          user,
          client,
          sql,
          blockedBy,
        };
      },
    ),
    omitted,
    missing: missing.map(({ node, error }) => ({ node, message: error.message })),
  };
}

const STATEMENTS_SHOWN = 50;

export async function statementsOf(
  admin: ClusterAdmin,
  options: StatementsOptions,
): Promise<ConsoleStatements> {
  const { statements: all, periodMs, isIncomplete, missing } = await admin.statements(options);
  const blocker = mainBlocker(all, periodMs);
  const statements = all.filter((row, at) => at < STATEMENTS_SHOWN || row === blocker);
  return {
    statements,
    omitted: all.length - statements.length,
    blocker: blocker?.id ?? null,
    periodMs,
    isIncomplete,
    missing: missing.map(({ node, error }) => ({ node, message: error.message })),
  };
}

/** How many days the Backups page checks. An earlier moment is checked when it is chosen. */
const BACKUP_DAYS = 7;
const DAY_MS = 86_400_000;

/**
 * Makes a node list the archive, because only the nodes have its location and credentials. Null if
 * there is no archive.
 */
async function listArchive(admin: ClusterAdmin, days: number) {
  const { nodes } = await admin.status();
  const statuses = nodes.flatMap(({ status }) => status ?? []);
  if (statuses.length === 0) throw nodes[0]?.error;
  const archiving = statuses.filter(({ archive }) => archive !== undefined);
  if (archiving.length === 0) return null;
  const [furthest] = archiving
    .flatMap(({ archive }) => archive ?? [])
    .sort((one, other) => other.archivedIndex - one.archivedIndex || other.lagMs - one.lagMs);
  // Listing a large archive takes time that the leader needs for writes.
  const isLeader = ({ role }: (typeof archiving)[0]) => Number(role === "leader");
  let lastError: unknown;
  for (const { id } of archiving.sort((one, other) => isLeader(one) - isLeader(other))) {
    try {
      return { ...(await admin.archiveRanges(id, days)), lagMs: furthest?.lagMs ?? 0 };
    } catch (error) {
      // This node may be unable to reach the archive.
      lastError = error;
    }
  }
  throw lastError;
}

export async function backupsOf(admin: ClusterAdmin): Promise<ConsoleBackups> {
  const found = await listArchive(admin, BACKUP_DAYS);
  if (found === null) return { kind: "none" };
  const { url, ranges, lagMs, problems, uncheckedFromMs = null } = found;
  return {
    kind: "archive",
    url,
    ranges: [...ranges],
    uncheckedFromMs,
    lagMs,
    problems: [...problems],
  };
}

/**
 * Returns the command with a node's own extensions, never those that the archive names, and the
 * command for the folder of `balsa init`, which has copies of them.
 *
 * @throws BalsaError REFUSED if the moment cannot be restored
 */
export async function restoreCommand(
  admin: ClusterAdmin,
  database: string,
  atMs: number,
): Promise<{ command: string; inFolder: string }> {
  const days = Math.max(1, Math.ceil((Date.now() - atMs) / DAY_MS));
  const found = await listArchive(admin, days);
  const time = new Date(atMs).toISOString();
  if (found?.ranges.some(({ fromMs, toMs }) => fromMs <= atMs && atMs <= toMs) !== true) {
    throw new BalsaError(
      "REFUSED",
      `the archive does not cover ${time}: choose a time in a restorable period`,
    );
  }
  const words = [
    "balsa",
    "restore",
    found.url,
    "restored.db",
    ...(database === MAIN ? [] : ["--database", database]),
    "--cluster",
    found.clusterId,
    "--at",
    time,
  ];
  const extensions = found.extensions.flatMap((one) => ["--extension", one]);
  return { command: shellCommand([...words, ...extensions]), inFolder: shellCommand(words) };
}
