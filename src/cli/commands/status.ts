/** `balsa status`: shows a cluster's nodes and problems, as a table or JSON. */

import type { Command } from "commander";
import { healthText } from "../../client/admin/health-text.ts";
import { summarize } from "../../client/admin/status.ts";
import type { ClusterStatus, EndpointStatus, NodeStatus } from "../../client/index.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import { LAG_NEVER } from "../../wire/sql-codec.ts";
import { type ConnectionOptions, connectionOptions, withDatabase } from "../connection-options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, type Finish, healthExitCode, type Output, startHint } from "../result.ts";
import { formatTable, right } from "../table.ts";

interface StatusOptions extends ConnectionOptions {
  readonly json?: boolean;
}

const HELP_END = `
Exit status: 0 healthy, 4 only warnings, 1 a critical problem, 3 no leader or no answer.`;

export function define(command: Command, output: Output, finish: Finish): void {
  connectionOptions(command, "for DNS and the nodes, each of which has at most 2 s", 10_000);
  command
    .option("--json", "print the problems and nodes as JSON")
    .addHelpText("after", HELP_END)
    .action(async (options: StatusOptions) => {
      finish(await showStatus(options, output, command));
    });
}

async function showStatus(options: StatusOptions, output: Output, command: Command) {
  const found = await withDatabase(options, (db) => db.status());
  const isGuess = /^(default|config)$/.test(`${command.getOptionValueSource("endpoints")}`);
  const status = isGuess ? withoutUnusedPorts(found) : found;
  const isAnswered = status.nodes.some((node) => node.status !== null);
  output.out(options.json === true ? formatJson(status) : formatNodes(status.nodes));
  if (isAnswered && options.json !== true) {
    const parts = [
      engineText,
      proceduresText,
      settingsText,
      backupText,
      feedsText,
      longWritesText,
      copyingText,
      healthText,
    ];
    output.out(parts.map((part) => part(status)));
  }
  if (!isAnswered) reportNoAnswer(status, options, output, command);
  return healthExitCode(status);
}

/**
 * Drops unreachable endpoints that do not belong to a member, since the defaults are only a guess,
 * and a saved cluster may have changed.
 */
function withoutUnusedPorts(cluster: ClusterStatus): ClusterStatus {
  const members = cluster.nodes.flatMap(({ status }) => status?.members ?? []);
  if (members.length === 0) return cluster;
  const used = cluster.nodes.filter(({ endpoint, error }) => {
    const isSilent = error?.code === "UNAVAILABLE" && !("oldNode" in error.facts);
    return !isSilent || members.some(({ address }) => address === endpoint);
  });
  return summarize(
    used,
    used.map(({ endpoint }) => endpoint),
  );
}

function reportNoAnswer(
  { problems }: ClusterStatus,
  options: StatusOptions,
  output: Output,
  command: Command,
): void {
  const refusals = problems.filter(({ code }) => code === "CLIENTS_REFUSED");
  for (const { message } of refusals) output.error(message);
  const tlsHint =
    options.tlsCa === undefined
      ? "\nOn a machine from balsa install, use sudo and add --context /etc/balsa"
      : undefined;
  const hint = refusals.length > 0 ? tlsHint : startHint(command);
  output.error(
    new CliError(EXIT.noCluster, `no node is responding at ${options.endpoints.join(", ")}`),
    hint,
  );
}

/**
 * Describes how current the continuous backup is, according to the node with the highest archived
 * index.
 */
export function backupText({ nodes }: ClusterStatus): string {
  const found = nodes.flatMap(({ status }) => status?.archive ?? []);
  const [best] = found.sort((a, b) => b.archivedIndex - a.archivedIndex || b.lagMs - a.lagMs);
  if (best === undefined) return "no continuous backup\n";
  if (nodes.some(({ status }) => status?.archiveProblem)) return "continuous backup: see below\n";
  if (best.archivedIndex === 0) return "continuous backup: nothing is archived yet\n";
  const age = best.lagMs === 0 ? "" : `, ${Math.ceil(best.lagMs / 1_000)} s behind`;
  return `continuous backup: up to log entry ${best.archivedIndex}${age}\n`;
}

/**
 * Describes the cluster's engine version, and lists any nodes that are running a different version.
 */
export function engineText(cluster: ClusterStatus): string[] {
  const engineVersion = newestOf(cluster)?.engineVersion;
  if (engineVersion === undefined) return [];
  const lines = cluster.nodes.map(({ status }) => {
    if (status === null || status.ownEngineVersion === engineVersion) return "";
    const { id, ownEngineVersion: own } = status;
    // During an upgrade, the old leader remains leader until another node takes over.
    return `node ${id} runs ${own}${id === cluster.leader?.id ? "" : ", and cannot become leader"}\n`;
  });
  return [`engine version ${engineVersion}\n`, ...lines];
}

function copyingText({ nodes }: ClusterStatus): string[] {
  return nodes.map(({ status }) =>
    status?.copying === undefined ? "" : `node ${status.id} is ${status.copying}\n`,
  );
}

/**
 * Lists the versions of the nodes' procedures. If there are several, a problem says which node has
 * which.
 */
function proceduresText({ nodes }: ClusterStatus): string {
  const versions = new Set(nodes.flatMap(({ status }) => status?.proceduresVersion ?? []));
  return versions.size === 0 ? "" : `procedures version ${[...versions].join(", ")}\n`;
}

/** Explains the lag of the followers that are applying a long write, such as a migration. */
function longWritesText({ nodes }: ClusterStatus): string[] {
  const seconds = (ms: number) => `${Math.ceil(ms / 1_000)} s`;
  return nodes.map(({ status }) => {
    if (status?.longWrite === undefined) return "";
    const { index, leaderMs, elapsedMs } = status.longWrite;
    const what =
      index > status.appliedIndex
        ? `has been applying a long write for ${seconds(elapsedMs)}`
        : "is catching up after a long write";
    return `node ${status.id} ${what} (log entry ${index}, ${seconds(leaderMs)} on the leader)\n`;
  });
}

function feedsText(cluster: ClusterStatus): string[] {
  const { feedBytes, feedOldestMs } = newestOf(cluster) ?? {};
  if (feedBytes === undefined) return [];
  const oldest = feedOldestMs ? `, oldest change at ${new Date(feedOldestMs).toISOString()}` : "";
  return [`change feeds: ${formatBytes(feedBytes)}${oldest}\n`];
}

/** Lists the settings that differ from their defaults. */
function settingsText(cluster: ClusterStatus): string[] {
  return (newestOf(cluster)?.settings ?? []).map((setting) => `setting ${setting}\n`);
}

/**
 * Returns the node with the highest applied index, which has the latest settings. A new leader may
 * not have applied them yet.
 */
function newestOf({ nodes }: ClusterStatus): NodeStatus | undefined {
  const found = nodes.flatMap(({ status }) => status ?? []);
  return found.sort((one, other) => other.appliedIndex - one.appliedIndex)[0];
}

const COLUMNS = [
  right("ID"),
  "ADDRESS",
  "ROLE",
  right("TERM"),
  right("LAST"),
  right("COMMIT"),
  right("APPLIED"),
  right("LAG"),
  right("DATABASE"),
  right("LEADER"),
];

export function formatNodes(nodes: readonly EndpointStatus[]): string[] {
  return formatTable(COLUMNS, nodes.map(rowOf));
}

function rowOf({ endpoint, status, error }: EndpointStatus): string[] {
  if (status === null) return ["-", endpoint, `no answer: ${error.code}`];
  return [
    `${status.id}`,
    status.address || endpoint,
    status.unavailableReason === undefined ? status.role : `${status.role} (not serving)`,
    `${status.term}`,
    `${status.lastIndex}`,
    `${status.commitIndex}`,
    `${status.appliedIndex}`,
    status.lagMs === LAG_NEVER ? "never" : `${status.lagMs} ms`,
    formatBytes(status.databaseBytes),
    status.leader === 0 ? "none" : `${status.leader}`,
  ];
}

/**
 * Hides the fields that `balsa member list` shows. This works because JSON omits undefined
 * properties.
 */
const WITHOUT_MEMBERS = { members: undefined, configurationIndex: undefined };

/** Formats the status as JSON. Unreachable nodes have only `endpoint` and `error`. */
export function formatJson(cluster: ClusterStatus): string[] {
  const nodes = cluster.nodes.map(({ endpoint, status, error }) => {
    if (status !== null) {
      const lagMs = status.lagMs === LAG_NEVER ? null : status.lagMs;
      return { endpoint, ...status, lagMs, ...WITHOUT_MEMBERS };
    }
    return { endpoint, error: { code: error.code, message: error.message } };
  });
  const { problems, canLose, leader } = cluster;
  const healthy = problems.length === 0;
  return indentedJson({ healthy, problems, canLose, leader, nodes });
}
