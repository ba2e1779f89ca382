/** Alert rules for Prometheus, written into alerts.yml by generate.ts. */

export interface Alert {
  readonly name: string;
  readonly expr: string;
  /** How long it must be true. */
  readonly for: string;
  readonly severity: "critical" | "warning";
  readonly summary: string;
  readonly description: string;
}

const MIB = 1024 * 1024;
const DAY_S = 86_400;
const p99 = (metric: string) =>
  `histogram_quantile(0.99, sum by (job, instance, le) (rate(${metric}_bucket[5m])))`;

export const ALERTS: readonly Alert[] = [
  {
    name: "BalsaNodeDown",
    expr: 'up{job="balsa"} == 0',
    for: "1m",
    severity: "critical",
    summary: "Node {{ $labels.instance }} does not answer",
    description: "Restart it. The cluster serves while a majority of the nodes runs.",
  },
  {
    name: "BalsaNoLeader",
    expr: "balsa_has_leader == 0",
    for: "1m",
    severity: "critical",
    summary: "Node {{ $labels.instance }} knows no leader",
    description:
      "Without a leader there are no writes. Check which nodes run, and the network between them.",
  },
  {
    name: "BalsaNotServing",
    expr: "balsa_is_serving == 0",
    for: "5m",
    severity: "critical",
    summary: "Node {{ $labels.instance }} serves no requests",
    description: "`balsa status` shows the reason.",
  },
  {
    name: "BalsaDiskFull",
    expr: `balsa_disk_free_bytes < ${128 * MIB}`,
    for: "1m",
    severity: "critical",
    summary: "The disk of {{ $labels.instance }} is nearly full",
    description:
      "With less than 64 MiB (--min-free-bytes) the node takes no writes. Free some space.",
  },
  {
    name: "BalsaDiskNearlyFull",
    expr: `balsa_disk_free_bytes < balsa_database_bytes + ${256 * MIB}`,
    for: "10m",
    severity: "warning",
    summary: "The disk of {{ $labels.instance }} has no space for a second copy of the database",
    description:
      "Nodes need a second copy while they send or receive the database, and for backups.",
  },
  {
    name: "BalsaNodeBehind",
    expr: "balsa_staleness_seconds > 30",
    for: "2m",
    severity: "warning",
    summary: "Node {{ $labels.instance }} is far behind its leader",
    description:
      "Reads there are old or wait. The node may be overloaded, or receive a copy of the database.",
  },
  {
    name: "BalsaArchiveBehind",
    expr: "balsa_archive_lag_seconds > 300",
    for: "1m",
    severity: "critical",
    summary: "Writes of the last {{ $value | humanizeDuration }} are not in the continuous backup",
    description:
      "The log of {{ $labels.instance }} names the reason. The cluster keeps the log for some time (--archive-hold-bytes).",
  },
  {
    name: "BalsaArchiveGap",
    expr: "delta(balsa_archive_gaps[1h]) > 0",
    for: "0m",
    severity: "critical",
    summary: "Some moments of the last hours cannot be restored from the continuous backup",
    description: "`balsa archive status` shows which. The backup has continued with a new copy.",
  },
  {
    name: "BalsaCertificateExpires",
    expr: `balsa_certificate_expires_timestamp_seconds - time() < ${14 * DAY_S}`,
    for: "1h",
    severity: "warning",
    summary: "A TLS certificate of {{ $labels.instance }} expires within 14 days",
    description: "Renew it with `balsa cert` and copy the files to the node. It needs no restart.",
  },
  {
    name: "BalsaWriterRestarts",
    expr: 'sum by (job, instance) (increase(balsa_writer_restarts_total{reason!~"leadership|long_write"}[10m])) > 3',
    for: "0m",
    severity: "warning",
    summary: "The writer process of {{ $labels.instance }} restarts repeatedly",
    description:
      "Writes wait meanwhile. The log of the node names the cause, such as a write past its deadline.",
  },
  {
    name: "BalsaCommitSlow",
    expr: `${p99("balsa_commit_seconds")} > 0.25`,
    for: "10m",
    severity: "warning",
    summary: "Writes take {{ $value | humanizeDuration }} to reach a majority",
    description:
      "Compare balsa_log_sync_seconds (disks) with balsa_peer_round_trip_seconds (network).",
  },
  {
    name: "BalsaLogSyncSlow",
    expr: `${p99("balsa_log_sync_seconds")} > 0.5`,
    for: "10m",
    severity: "warning",
    summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a write",
    description: "A slow disk delays commits, and can cost a node its leadership.",
  },
  {
    name: "BalsaLeaderChanges",
    expr: "increase(balsa_leader_changes_total[1h]) > 5",
    for: "0m",
    severity: "warning",
    summary: "Node {{ $labels.instance }} saw more than five new leaders within an hour",
    description:
      "Look for slow disks, an overloaded machine or a bad network. Raising --election-ms can help.",
  },
  {
    name: "BalsaClockOffset",
    expr: "abs(balsa_clock_offset_seconds) > 0.5",
    for: "5m",
    severity: "warning",
    summary: "The clock of {{ $labels.instance }} differs by {{ $value | humanizeDuration }}",
    description: "Run NTP on all machines.",
  },
  {
    name: "BalsaDigestMismatch",
    expr: "increase(balsa_digest_mismatches_total[1h]) > 0",
    for: "0m",
    severity: "critical",
    summary: "The data of {{ $labels.instance }} differed from the other nodes'",
    description: "The node repairs itself. If this happens again, check its disk and memory.",
  },
];
