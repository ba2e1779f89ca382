/** All metrics of a node: name, type, meaning and value. The dashboard and the alerts are checked against this list. */

import type { ArchiveState } from "../../archive/archiver/archiver.ts";
import { PROBLEMS, type Problem } from "../../model/problems.ts";
import { CONSISTENCIES } from "../../model/statement.ts";
import type { NodeGauges, NodeMetrics, RequestKind } from "../../node/node-metrics.ts";
import type { LocalStatus } from "../../ports/node-service.ts";
import type { NodeId } from "../../raft/entry.ts";
import type { EventCounter, Histogram } from "../../std/metrics.ts";
import type { ProcessUsage } from "./process-usage.ts";

/** Everything from which the metrics are read. */
export interface MetricSources {
  readonly status: LocalStatus;
  /** Those of the node, and those of the cluster that it can see. */
  readonly problems: readonly Problem[];
  readonly requests: NodeMetrics;
  readonly gauges: NodeGauges;
  readonly leaderChanges: number;
  readonly readerRestarts: EventCounter;
  /** By limit. */
  readonly overloads: EventCounter;
  readonly logSyncs: Histogram;
  readonly roundTrips: ReadonlyMap<NodeId, Histogram>;
  /** Bytes; null: unknown. */
  readonly files: {
    readonly wal: number | null;
    readonly log: number | null;
    readonly free: number | null;
  };
  /** Null without an archive. */
  readonly archive: ArchiveState | null;
  /** Null without TLS. */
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
    ...family("gauge", "balsa_problem", "1 while the node sees this problem; see balsa status."),
    read: ({ problems }) =>
      Object.entries(PROBLEMS).map(([code, { severity }]) => ({
        labels: { code, severity },
        value: Number(problems.some((problem) => problem.code === code)),
      })),
  },
  gauge("balsa_has_leader", "1 if the node knows a leader, else 0.", ({ status }) =>
    Number(status.leader !== 0),
  ),
  gauge("balsa_is_leader", "1 if the node is the leader, else 0.", ({ status }) =>
    Number(status.role === "leader"),
  ),
  gauge("balsa_is_serving", "1 if the node can serve requests, else 0.", ({ status }) =>
    Number(status.unavailableReason === ""),
  ),
  gauge("balsa_raft_term", "Current term of Raft.", ({ status }) => status.term),
  {
    ...counter("balsa_leader_changes_total", "New leaders that the node has seen."),
    read: ({ leaderChanges: value }) => [{ value }],
  },
  gauge("balsa_log_last_index", "Last entry in the log.", ({ status }) => status.lastIndex),
  gauge(
    "balsa_commit_index",
    "Last entry that a majority is known to have stored.",
    ({ status }) => status.commitIndex,
  ),
  gauge(
    "balsa_applied_index",
    "Last entry that the database contains.",
    ({ status }) => status.appliedIndex,
  ),
  gauge(
    "balsa_staleness_seconds",
    "Age of the node's data; infinite if it has not caught up since its start.",
    ({ status: { lagMs } }) => (lagMs < 0 ? Number.POSITIVE_INFINITY : lagMs / 1_000),
  ),
  {
    ...family("gauge", "balsa_peer_connected", "1 if the node is connected to this peer, else 0."),
    read: ({ status }) =>
      peersOf(status).map(({ id, connected }) => ({
        labels: { peer: id },
        value: Number(connected),
      })),
  },
  {
    ...family("gauge", "balsa_peer_match_index", "Last entry stored by the peer, on the leader."),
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
    ...family("histogram", "balsa_request_seconds", "Time from a request to its whole answer."),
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
    ...counter("balsa_requests_total", "Requests by kind and error code; OK: no error."),
    read: ({ requests: { succeeded, failed } }) =>
      REQUEST_KINDS.flatMap((kind) => [
        { labels: { kind, code: "OK" }, value: succeeded[kind] },
        ...[...failed[kind].entries()].map(([code, value]) => ({ labels: { kind, code }, value })),
      ]),
  },
  {
    ...counter("balsa_overloaded_total", "OVERLOADED errors that the node has sent, by limit."),
    read: ({ overloads }) =>
      [...overloads.entries()].map(([limit, value]) => ({ labels: { limit }, value })),
  },
  {
    ...family("gauge", "balsa_pending_requests", "Requests without an answer."),
    read: ({ gauges: { pending } }) => [
      { labels: { kind: "write" }, value: pending.writes },
      { labels: { kind: "read" }, value: pending.reads },
    ],
  },
  gauge("balsa_pending_bytes", "Size of these requests.", ({ gauges }) => gauges.pending.bytes),
  {
    ...counter("balsa_writer_restarts_total", "Replaced writer processes, by reason."),
    read: ({ requests }) => byReason(requests.writerRestarts),
  },
  {
    ...counter("balsa_reader_restarts_total", "Replaced reader processes, by reason."),
    read: ({ readerRestarts }) => byReason(readerRestarts),
  },
  gauge(
    "balsa_database_bytes",
    "Size of the database, including its write-ahead log.",
    ({ status }) => status.databaseBytes,
  ),
  gauge("balsa_wal_bytes", "Size of the database's write-ahead log.", ({ files }) => files.wal),
  gauge("balsa_log_bytes", "Size of the Raft log.", ({ files }) => files.log),
  gauge("balsa_disk_free_bytes", "Free space on the disk of the node.", ({ files }) => files.free),
  {
    ...counter(
      "balsa_digest_mismatches_total",
      "Times that the node's data differed from the others'.",
    ),
    read: ({ requests }) => [{ value: requests.digestMismatches }],
  },
  gauge(
    "balsa_clock_offset_seconds",
    "The node's clock minus its leader's; on the leader, minus a majority's.",
    ({ gauges: { clockOffsetMs } }) =>
      Number.isFinite(clockOffsetMs) ? clockOffsetMs / 1_000 : null,
  ),
  gauge(
    "balsa_archive_lag_seconds",
    "Age of the oldest write that is not in the continuous backup; 0: all are.",
    ({ archive }) => (archive === null ? null : archive.lagMs / 1_000),
  ),
  gauge(
    "balsa_archive_gaps",
    "Gaps in the continuous backup: those that its copies declare, and a hole in the log after the newest copy.",
    ({ archive }) => archive?.gaps ?? null,
  ),
  gauge(
    "balsa_certificate_expires_timestamp_seconds",
    "When the TLS certificate of the node or its CA expires, in seconds since 1970.",
    ({ certificateExpiresMs }) =>
      certificateExpiresMs === null ? null : certificateExpiresMs / 1_000,
  ),
  {
    ...counter("process_cpu_seconds_total", "Processor time of the process."),
    read: perProcess(({ cpuSeconds }) => cpuSeconds),
  },
  {
    ...family("gauge", "process_resident_memory_bytes", "Memory of the process."),
    read: perProcess(({ memoryBytes }) => memoryBytes),
  },
  {
    ...family("gauge", "process_open_fds", "Open files of the process."),
    read: perProcess(({ openFiles }) => openFiles),
  },
  {
    ...family(
      "gauge",
      "process_start_time_seconds",
      "Start of the process, in seconds since 1970.",
    ),
    read: perProcess(({ startedAt }) => startedAt),
  },
  gauge(
    "nodejs_eventloop_lag_seconds",
    "Longest event loop delay since the previous scrape.",
    ({ eventLoopLagMs }) => eventLoopLagMs / 1_000,
  ),
];

function family(type: MetricFamily["type"], name: string, help: string): MetricFamily {
  return { name, type, help };
}

function counter(name: string, help: string): MetricFamily {
  return family("counter", name, help);
}

/** `value` null: unknown, so the metric is left out. */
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
