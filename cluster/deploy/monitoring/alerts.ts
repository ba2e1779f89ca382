/**
 * Defines the Prometheus alert rules: one for each problem in the catalogue, and a few for trends.
 * generate.ts writes them to alerts.yml.
 */

import { PROBLEMS, type ProblemCode, runbookOf } from "../../../src/model/problems.ts";

export interface Alert {
  readonly name: string;
  readonly expr: string;
  /** How long the condition must hold before the alert fires. */
  readonly for: string;
  readonly severity: "critical" | "warning";
  readonly summary: string;
  readonly description: string;
  /** The runbook's path, which is the same in the repository and in the npm package. */
  readonly runbook: string;
}

const MIB = 1024 * 1024;
const p99 = (metric: string) =>
  `histogram_quantile(0.99, sum by (job, instance, le) (rate(${metric}_bucket[5m])))`;

/** Problems that can only be detected from outside a node. */
const SEEN_FROM_OUTSIDE: { readonly [code in ProblemCode]?: string | null } = {
  // A scrape fails just as a client would, so BalsaNodeDown fires.
  CLIENTS_REFUSED: null,
  ARCHIVE_NOT_ON_ALL_NODES:
    "(balsa_raft_term unless balsa_archive_lag_seconds) and on (job) balsa_archive_lag_seconds",
  PROCEDURES_DIFFER:
    "balsa_procedures_version != on (job) group_left max by (job) (balsa_procedures_version)",
};

/** Problems that a node reports only after five seconds. */
const DELAYED: readonly ProblemCode[] = ["NODE_BEHIND", "WRITER_BLOCKED"];

function alertOf(code: ProblemCode): Alert[] {
  const expr = SEEN_FROM_OUTSIDE[code];
  if (expr === null) return [];
  const words = code.split("_").map((word) => word.charAt(0) + word.slice(1).toLowerCase());
  const alert = {
    name: `Balsa${words.join("")}`,
    expr: expr ?? `balsa_problem{code="${code}"} > 0`,
    // Wait for longer than an election takes.
    for: DELAYED.includes(code) ? "2s" : "5s",
    severity: PROBLEMS[code].severity,
    summary: `${PROBLEMS[code].title} (reported by {{ $labels.instance }})`,
    description: "`balsa status` shows the details and how to fix the problem.",
    runbook: runbookOf(code),
  };
  return [alert];
}

export const ALERTS: readonly Alert[] = [
  ...(Object.keys(PROBLEMS) as ProblemCode[]).flatMap(alertOf),
  {
    name: "BalsaNodeDown",
    expr: 'up{job="balsa"} == 0',
    for: "5s",
    severity: "critical",
    summary: "Node {{ $labels.instance }} is not responding",
    description:
      "Restart the node. The cluster remains available as long as a majority of its nodes are running.",
    runbook: "docs/operating/runbooks.md#a-node-is-not-responding",
  },
  {
    name: "BalsaDiskNearlyFull",
    expr: `balsa_disk_free_bytes < balsa_database_bytes + ${256 * MIB}`,
    for: "10m",
    severity: "warning",
    summary:
      "{{ $labels.instance }} does not have enough disk space for a second copy of the database",
    description: "A node needs space for a second copy to send, receive or back up the database.",
    runbook: "docs/operating/runbooks.md#a-disk-is-full",
  },
  {
    name: "BalsaArchiveMomentsLost",
    expr: "delta(balsa_archive_gaps[1h]) > 0",
    for: "0m",
    severity: "critical",
    summary: "Some recent points in time cannot be restored from the continuous backup",
    description:
      "`balsa archive status` shows the gaps. The backup has resumed from a new base copy.",
    runbook: "docs/operating/runbooks.md#the-archive-has-lost-objects",
  },
  {
    name: "BalsaWriterRestarts",
    expr: 'sum by (job, instance) (increase(balsa_writer_restarts_total{reason!~"leadership|long_write"}[10m])) > 3',
    for: "0m",
    severity: "warning",
    summary: "The writer process on {{ $labels.instance }} keeps restarting",
    description:
      "Each restart delays writes. The node's log shows the cause, such as a write that exceeded its deadline.",
    runbook: "docs/operating/runbooks.md#memory-is-running-low",
  },
  {
    name: "BalsaCommitSlow",
    expr: `${p99("balsa_commit_seconds")} > 0.25`,
    for: "10m",
    severity: "warning",
    summary: "Writes are taking {{ $value | humanizeDuration }} to reach a majority",
    description:
      "Compare balsa_log_sync_seconds (disks) with balsa_peer_round_trip_seconds (network).",
    runbook: "docs/operating/runbooks.md#writes-are-slow",
  },
  {
    name: "BalsaOverloaded",
    expr: "rate(balsa_overloaded_total[1m]) > 0",
    for: "2m",
    severity: "warning",
    summary:
      "Node {{ $labels.instance }} is rejecting requests because it has reached its {{ $labels.limit }} limit",
    description: "`balsa activity` shows whether one request is blocking the others.",
    runbook: "docs/operating/runbooks.md#requests-fail-with-overloaded",
  },
  {
    name: "BalsaLogSyncSlow",
    expr: `${p99("balsa_log_sync_seconds")} > 0.5`,
    for: "10m",
    severity: "warning",
    summary: "Disk writes on {{ $labels.instance }} are taking {{ $value | humanizeDuration }}",
    description: "A slow disk delays commits, and can cost a node its leadership.",
    runbook: "docs/operating/runbooks.md#writes-are-slow",
  },
  {
    name: "BalsaLeaderChanges",
    expr: "increase(balsa_leader_changes_total[1h]) > 5",
    for: "0m",
    severity: "warning",
    summary: "Node {{ $labels.instance }} has seen more than five leader changes in the last hour",
    description:
      "Look for slow disks, an overloaded machine or an unreliable network. Raising --election-ms can help.",
    runbook: "docs/operating/runbooks.md#writes-are-slow",
  },
  {
    name: "BalsaDigestMismatch",
    expr: "increase(balsa_digest_mismatches_total[1h]) > 0",
    for: "0m",
    severity: "critical",
    summary: "The data on {{ $labels.instance }} diverged from the other nodes",
    description:
      "The node repairs itself, or halts if no majority confirms the catalog. Check its disk and memory.",
    runbook: "docs/operating/runbooks.md#a-nodes-data-differs",
  },
];
