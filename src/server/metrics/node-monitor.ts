/** Collects the metrics of a running node at scrape time. */

import { readdir, realpath, stat } from "node:fs/promises";
import { join } from "node:path";
import { healthOf } from "../../client/admin/health.ts";
import type { Failure } from "../../model/errors.ts";
import { NODE_OVERLOAD_LIMITS } from "../../model/overload.ts";
import type { Monitor } from "../../ports/monitor.ts";
import { EventCounter, type Histogram } from "../../std/metrics.ts";
import type { DiskSize, NodeUsage, RequestTotals } from "../../wire/generated/messages.ts";
import { lagOnWire } from "../../wire/sql-codec.ts";
import type { RunningNode } from "../open-node.ts";
import { renderMetrics } from "./exposition.ts";
import type { MetricSources } from "./metric-list.ts";
import { ProcessUsageReader } from "./process-usage.ts";
import { StatementStatistics } from "./statement-statistics.ts";

const EVENT_LOOP_WINDOW_MS = 60_000;
/** An older measurement of the disk is not reported. */
const DISK_AGE_MS_MAX = 10_000;

export interface NodeMonitorParts {
  readonly dir: string;
  readonly node: RunningNode;
  readonly hasStatementStatistics: boolean;
  roundTrips(): MetricSources["roundTrips"];
  measureDisk(): Promise<DiskSize | null>;
  certificateExpiresMs(): number | null;
}

export class NodeMonitor implements Monitor {
  readonly statements: StatementStatistics | null;
  readonly #parts: NodeMonitorParts;
  readonly #processes = new ProcessUsageReader();
  readonly #overloads = new EventCounter(NODE_OVERLOAD_LIMITS);
  #previousWindow = { endMs: Number.NEGATIVE_INFINITY, delayMs: 0 };
  #leaderChanges = 0;
  #leadership: string | null = null;
  #disk = { atMs: Number.NEGATIVE_INFINITY, size: null as DiskSize | null };
  #isMeasuring = false;

  constructor(parts: NodeMonitorParts) {
    this.#parts = parts;
    const { metrics } = parts.node;
    const nowMs = () => metrics.nowMs();
    this.statements = parts.hasStatementStatistics ? new StatementStatistics(nowMs) : null;
    metrics.statements = this.statements;
    parts.node.watch(({ leader, term }) => {
      const leadership = `${leader}/${term}`;
      if (leader === 0 || leadership === this.#leadership) return;
      this.#leadership = leadership;
      this.#leaderChanges += 1;
    });
  }

  async metrics(): Promise<string> {
    return renderMetrics(await this.#collect());
  }

  usage(withDatabases = false): NodeUsage {
    const { metrics } = this.#parts.node;
    const { succeeded, failed, durations } = metrics;
    const { write, transaction, ...reads } = durations;
    const nowMs = metrics.nowMs();
    void this.#measureDisk(nowMs);
    return {
      uptimeMs: Math.round(process.uptime() * 1_000),
      writes: totalsOf(
        succeeded.write + succeeded.transaction,
        [failed.write, failed.transaction],
        [write, transaction],
      ),
      reads: totalsOf(succeeded.read, [failed.read], Object.values(reads)),
      databases: withDatabases ? metrics.loads.list(nowMs) : [],
      disk: (nowMs - this.#disk.atMs < DISK_AGE_MS_MAX && this.#disk.size) || undefined,
    };
  }

  /**
   * Measures for the next call of `usage`, so that a stalled disk cannot delay the node's status.
   */
  async #measureDisk(atMs: number): Promise<void> {
    if (this.#isMeasuring) return;
    this.#isMeasuring = true;
    this.#disk = { atMs, size: await this.#parts.measureDisk() };
    this.#isMeasuring = false;
  }

  sent({ code, facts }: Failure): void {
    if (code === "OVERLOADED") this.#overloads.add(facts["limit"] ?? "unknown");
  }

  async #collect(): Promise<MetricSources> {
    const { dir, node, roundTrips, measureDisk } = this.#parts;
    const { engine, logSyncs } = node;
    const { pids, restarts: readerRestarts } = engine.readers;
    const [processes, wal, log, disk] = await Promise.all([
      this.#processes.read({ writer: engine.writerPid, readers: pids }),
      realpath(join(dir, "main.db")).then(
        (path) => sizeOf(`${path}-wal`),
        () => 0,
      ),
      sizeOfFolder(join(dir, "log")),
      measureDisk(),
    ]);
    const status = node.status();
    const own = { ...status, lagMs: lagOnWire(status.lagMs), problems: node.problems() };
    return {
      status,
      problems: healthOf([own], []).problems,
      requests: node.metrics,
      gauges: node.gauges(),
      leaderChanges: this.#leaderChanges,
      readerRestarts,
      overloads: this.#overloads,
      logSyncs,
      roundTrips: roundTrips(),
      files: { wal, log, free: disk?.freeBytes ?? null },
      archive: node.archiver?.state ?? null,
      certificateExpiresMs: this.#parts.certificateExpiresMs(),
      processes,
      eventLoopLagMs: this.#eventLoopLagMs(),
    };
  }

  /**
   * Returns the longest delay in the current and the previous window, so that one scraper cannot
   * hide a delay from another.
   */
  #eventLoopLagMs(): number {
    const { metrics } = this.#parts.node;
    const nowMs = metrics.nowMs();
    if (nowMs - this.#previousWindow.endMs >= EVENT_LOOP_WINDOW_MS) {
      this.#previousWindow = { endMs: nowMs, delayMs: metrics.eventLoopDelayMs };
      metrics.eventLoopDelayMs = 0;
    }
    return Math.max(this.#previousWindow.delayMs, metrics.eventLoopDelayMs);
  }
}

function totalsOf(
  succeeded: number,
  failures: readonly EventCounter[],
  durations: readonly Histogram[],
): RequestTotals {
  let failed = 0;
  for (const counter of failures) for (const [, count] of counter.entries()) failed += count;
  const buckets: number[] = [];
  for (const { counts } of durations) {
    for (const [at, count] of counts.entries()) buckets[at] = (buckets[at] ?? 0) + count;
  }
  return { succeeded, failed, buckets };
}

async function sizeOf(path: string): Promise<number | null> {
  try {
    return (await stat(path)).size;
  } catch {
    return null;
  }
}

async function sizeOfFolder(path: string): Promise<number | null> {
  try {
    const sizes = (await readdir(path)).map((name) => sizeOf(join(path, name)));
    return (await Promise.all(sizes)).reduce<number>((sum, size) => sum + (size ?? 0), 0);
  } catch {
    return null;
  }
}
