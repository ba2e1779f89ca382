/**
 * Defines every metric that a node exports. Tests check the dashboard and the alerts against this
 * list.
 */

import type { ArchiveState } from "../../archive/archiver/archiver.ts";
import { PROBLEMS, type Problem } from "../../model/problems.ts";
import { CONSISTENCIES } from "../../model/statement.ts";
import type { NodeGauges, NodeMetrics, RequestKind } from "../../node/node-metrics.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { NodeId } from "../../raft/entry.ts";
import type { EventCounter, Histogram } from "../../std/metrics.ts";
import type { ProcessUsage } from "./process-usage.ts";

/** The data from which the metrics are computed. */
export interface MetricSources {
  readonly status: LocalStatus;
  /** The node's own problems, plus the cluster-wide problems that it can detect. */
  readonly problems: readonly Problem[];
  readonly requests: NodeMetrics;
  readonly gauges: NodeGauges;
  readonly leaderChanges: number;
  readonly readerRestarts: EventCounter;
  /** OVERLOADED errors, by the limit that was exceeded. */
  readonly overloads: EventCounter;
  readonly logSyncs: Histogram;
  readonly roundTrips: ReadonlyMap<NodeId, Histogram>;
  /** Sizes in bytes, or null if unknown. */
  readonly files: {
    readonly wal: number | null;
    readonly log: number | null;
    readonly free: number | null;
  };
  /** Null if no archive is configured. */
  readonly archive: ArchiveState | null;
  /** Null if TLS is disabled. */
  readonly certificateExpiresMs: number | null;
  readonly processes: readonly ProcessUsage[];
  readonly eventLoopLagMs: number;
}

export interface Sample {
  readonly labels?: { readonly [name: string]: string | number };
  readonly value: number | Histogram;
}

interface MetricFamily {
  readonly name: string;
  readonly type: "counter" | "gauge" | "histogram";
  readonly help: string;
}

export interface Metric extends MetricFamily {
  read(sources: MetricSources): Sample[];
}

const REQUEST_KINDS: readonly RequestKind[] = ["write", "read", "transaction"];

export const METRICS: readonly Metric[] = [
  {
    ...family("gauge", "balsa_problem", "Whether the node reports this problem; see balsa status."),
    read: ({ problems }) =>
      Object.entries(PROBLEMS).map(([code, { severity }]) => ({
        labels: { code, severity },
        value: Number(problems.some((problem) => problem.code === code)),
      })),
  },
  gauge("balsa_has_leader", "Whether the node has a known leader.", ({ status }) =>
    Number(status.leader !== 0),
  ),
  gauge("balsa_is_leader", "Whether the node is the leader.", ({ status }) =>
    Number(status.role === "leader"),
  ),
  gauge("balsa_is_serving", "Whether the node can serve requests.", ({ status }) =>
    Number(status.unavailableReason === undefined),
  ),
  gauge(
    "balsa_procedures_version",
    "Hash of the node's procedures as a number, or 0 if it has none.",
    ({ status }) => Number.parseInt(status.proceduresVersion ?? "0", 16),
  ),
  gauge("balsa_raft_term", "Current Raft term.", ({ status }) => status.term),
  {
    ...counter("balsa_leader_changes_total", "Number of leader changes seen by the node."),
    read: ({ leaderChanges: value }) => [{ value }],
  },
  gauge("balsa_log_last_index", "Index of the last log entry.", ({ status }) => status.lastIndex),
  gauge(
    "balsa_commit_index",
    "Index of the last entry known to be committed.",
    ({ status }) => status.commitIndex,
  ),
  gauge(
    "balsa_applied_index",
    "Index of the last entry applied to the database.",
    ({ status }) => status.appliedIndex,
  ),
  gauge(
    "balsa_staleness_seconds",
    "Age of the node's data; infinite until the node first catches up.",
    ({ status: { lagMs } }) => (lagMs < 0 ? Number.POSITIVE_INFINITY : lagMs / 1_000),
  ),
  {
    ...family("gauge", "balsa_peer_connected", "Whether the node is connected to this peer."),
    read: ({ status }) =>
      peersOf(status).map(({ id, connected }) => ({
        labels: { peer: id },
        value: Number(connected),
      })),
  },
  {
    ...family(
      "gauge",
      "balsa_peer_match_index",
      "Index of the last entry replicated to the peer (leader only).",
    ),
    read: ({ status }) =>
      status.role !== "leader"
        ? []
        : peersOf(status).map(({ id, matchIndex }) => ({
            labels: { peer: id },
            value: matchIndex,
          })),
  },
  {
    ...family(
      "histogram",
      "balsa_peer_round_trip_seconds",
      "Round-trip time of pings to the peer.",
    ),
    read: ({ roundTrips }) => [...roundTrips].map(([peer, value]) => ({ labels: { peer }, value })),
  },
  {
    ...family("histogram", "balsa_log_sync_seconds", "Time to write log entries durably."),
    read: ({ logSyncs: value }) => [{ value }],
  },
  {
    ...family("histogram", "balsa_commit_seconds", "Time until a majority has stored a write."),
    read: ({ requests }) => [{ value: requests.commits }],
  },
  {
    ...family(
      "histogram",
      "balsa_request_seconds",
      "Time from receiving a request to completing its response.",
    ),
    read: ({ requests: { durations } }) => [
      { labels: { kind: "write" }, value: durations.write },
      { labels: { kind: "transaction" }, value: durations.transaction },
      ...CONSISTENCIES.map((consistency) => ({
        labels: { kind: "read", consistency },
        value: durations[consistency],
      })),
    ],
  },
  {
    ...counter("balsa_requests_total", "Requests by kind and result code (OK on success)."),
    read: ({ requests: { succeeded, failed } }) =>
      REQUEST_KINDS.flatMap((kind) => [
        { labels: { kind, code: "OK" }, value: succeeded[kind] },
        ...[...failed[kind].entries()].map(([code, value]) => ({ labels: { kind, code }, value })),
      ]),
  },
  {
    ...counter("balsa_overloaded_total", "OVERLOADED errors returned by the node, by limit."),
    read: ({ overloads }) =>
      [...overloads.entries()].map(([limit, value]) => ({ labels: { limit }, value })),
  },
  {
    ...counter(
      "balsa_reads_returned_total",
      "Waiting reads returned so that another node is tried.",
    ),
    read: ({ requests }) => [{ value: requests.readsReturned }],
  },
  {
    ...counter(
      "balsa_reads_probed_total",
      "Linearizable reads whose clients asked a majority themselves.",
    ),
    read: ({ requests }) => [{ value: requests.readsProbed }],
  },
  {
    ...counter("balsa_reads_leased_total", "Linearizable reads served under the leader's lease."),
    read: ({ requests }) => [{ value: requests.readsLeased }],
  },
  {
    ...family("gauge", "balsa_pending_requests", "Number of requests in progress."),
    read: ({ gauges: { pending } }) => [
      { labels: { kind: "write" }, value: pending.writes },
      { labels: { kind: "read" }, value: pending.reads },
    ],
  },
  gauge(
    "balsa_pending_bytes",
    "Total size of the requests in progress.",
    ({ gauges }) => gauges.pending.bytes,
  ),
  gauge(
    "balsa_waiting_watches",
    "Number of live queries that are waiting for a change.",
    ({ gauges }) => gauges.watches,
  ),
  {
    ...counter("balsa_writer_restarts_total", "Writer process restarts, by reason."),
    read: ({ requests }) => byReason(requests.writerRestarts),
  },
  {
    ...counter("balsa_reader_restarts_total", "Reader process restarts, by reason."),
    read: ({ readerRestarts }) => byReason(readerRestarts),
  },
  gauge(
    "balsa_database_bytes",
    "Size of all databases, including their write-ahead logs.",
    ({ status }) => status.databaseBytes,
  ),
  gauge(
    "balsa_change_feed_bytes",
    "Size of the change feeds of all databases.",
    ({ status }) => status.feedBytes ?? 0,
  ),
  gauge(
    "balsa_change_feed_oldest_timestamp_seconds",
    "Time of the oldest change in any feed, or 0 if there is none.",
    ({ status }) => (status.feedOldestMs ?? 0) / 1000,
  ),
  gauge("balsa_wal_bytes", "Size of the database's write-ahead log.", ({ files }) => files.wal),
  gauge("balsa_log_bytes", "Size of the Raft log.", ({ files }) => files.log),
  gauge("balsa_disk_free_bytes", "Free space on the node's data disk.", ({ files }) => files.free),
  {
    ...counter(
      "balsa_digest_mismatches_total",
      "Number of times the node's data diverged from other nodes.",
    ),
    read: ({ requests }) => [{ value: requests.digestMismatches }],
  },
  gauge(
    "balsa_clock_offset_seconds",
    "Clock offset from the leader, or on the leader, from the majority.",
    ({ gauges: { clockOffsetMs } }) =>
      Number.isFinite(clockOffsetMs) ? clockOffsetMs / 1_000 : null,
  ),
  gauge(
    "balsa_archive_lag_seconds",
    "Age of the oldest write not yet in the continuous backup, or 0 if there is none.",
    ({ archive }) => (archive === null ? null : archive.lagMs / 1_000),
  ),
  gauge(
    "balsa_archive_gaps",
    "Number of gaps in the continuous backup, either recorded by its database copies or in the log after the newest copy.",
    ({ archive }) => archive?.gaps ?? null,
  ),
  gauge(
    "balsa_certificate_expires_timestamp_seconds",
    "Unix time at which the node's TLS certificate or its CA expires.",
    ({ certificateExpiresMs }) =>
      certificateExpiresMs === null ? null : certificateExpiresMs / 1_000,
  ),
  {
    ...counter("process_cpu_seconds_total", "Total user and system CPU time in seconds."),
    read: perProcess(({ cpuSeconds }) => cpuSeconds),
  },
  {
    ...family("gauge", "process_resident_memory_bytes", "Resident memory size in bytes."),
    read: perProcess(({ memoryBytes }) => memoryBytes),
  },
  {
    ...family("gauge", "process_open_fds", "Number of open file descriptors."),
    read: perProcess(({ openFiles }) => openFiles),
  },
  {
    ...family("gauge", "process_start_time_seconds", "Unix time at which the process started."),
    read: perProcess(({ startedAt }) => startedAt),
  },
  gauge(
    "nodejs_eventloop_lag_seconds",
    "Longest recent event loop delay, sampled five times a second. Each is reported for at least a minute.",
    ({ eventLoopLagMs }) => eventLoopLagMs / 1_000,
  ),
];

function family(type: MetricFamily["type"], name: string, help: string): MetricFamily {
  return { name, type, help };
}

function counter(name: string, help: string): MetricFamily {
  return family("counter", name, help);
}

/** Defines a gauge without labels. The gauge is omitted when `value` returns null. */
function gauge(
  name: string,
  help: string,
  value: (sources: MetricSources) => number | null,
): Metric {
  const read = (sources: MetricSources) => {
    const found = value(sources);
    return found === null ? [] : [{ value: found }];
  };
  return { ...family("gauge", name, help), read };
}

function peersOf({ id, members }: LocalStatus): LocalStatus["members"] {
  return members.filter((member) => member.id !== id);
}

function byReason(counts: EventCounter): Sample[] {
  return [...counts.entries()].map(([reason, value]) => ({ labels: { reason }, value }));
}

function perProcess(select: (usage: ProcessUsage) => number | null): Metric["read"] {
  return ({ processes }) =>
    processes.flatMap((usage) => {
      const value = select(usage);
      return value === null ? [] : [{ labels: { process: usage.process }, value }];
    });
}
