/** Collects the metrics of a running node at scrape time. */

import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { monitorEventLoopDelay } from "node:perf_hooks";
import { healthOf } from "../../client/admin/health.ts";
import type { Failure } from "../../model/errors.ts";
import { NODE_OVERLOAD_LIMITS } from "../../model/overload.ts";
import type { Monitor } from "../../ports/monitor.ts";
import { EventCounter } from "../../std/metrics.ts";
import type { SlowStatement } from "../../wire/generated/messages.ts";
import { lagOnWire } from "../../wire/sql-codec.ts";
import type { RunningNode } from "../open-node.ts";
import { renderMetrics } from "./exposition.ts";
import type { MetricSources } from "./metric-list.ts";
import { ProcessUsageReader } from "./process-usage.ts";
import { SlowStatements } from "./slow-statements.ts";

const EVENT_LOOP_SAMPLE_MS = 20;
const EVENT_LOOP_WINDOW_MS = 60_000;

export interface NodeMonitorParts {
  readonly dir: string;
  readonly node: RunningNode;
  roundTrips(): MetricSources["roundTrips"];
  freeBytes(): Promise<number | null>;
  certificateExpiresMs(): number | null;
}

export class NodeMonitor implements Monitor {
  readonly #parts: NodeMonitorParts;
  readonly #processes = new ProcessUsageReader();
  readonly #slow = new SlowStatements();
  readonly #overloads = new EventCounter(NODE_OVERLOAD_LIMITS);
  readonly #eventLoop = monitorEventLoopDelay({ resolution: EVENT_LOOP_SAMPLE_MS });
  #previousWindow = { endMs: Number.NEGATIVE_INFINITY, delayNs: 0 };
  #leaderChanges = 0;
  #leadership: string | null = null;

  constructor(parts: NodeMonitorParts) {
    this.#parts = parts;
    this.#eventLoop.enable();
    const { metrics } = parts.node;
    metrics.onSlow = (request) => this.#slow.add(request, metrics.nowMs());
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

  slowStatements(): readonly SlowStatement[] {
    return this.#slow.list();
  }

  sent({ code, facts }: Failure): void {
    if (code === "OVERLOADED") this.#overloads.add(facts["limit"] ?? "unknown");
  }

  async #collect(): Promise<MetricSources> {
    const { dir, node, roundTrips, freeBytes } = this.#parts;
    const { engine, logSyncs } = node;
    const { pids, restarts: readerRestarts } = engine.readers;
    const [processes, wal, log, free] = await Promise.all([
      this.#processes.read({ writer: engine.writerPid, readers: pids }),
      sizeOf(join(dir, "main.db-wal")),
      sizeOfFolder(join(dir, "log")),
      freeBytes(),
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
      files: { wal, log, free },
      archive: node.archiver?.state ?? null,
      certificateExpiresMs: this.#parts.certificateExpiresMs(),
      processes,
      eventLoopLagMs: this.#eventLoopLagMs(),
    };
  }

  /**
   * Returns the longest delay in the current and the previous window, so that one scraper cannot hide a delay from another.
   * The samples include the sampling interval itself.
   */
  #eventLoopLagMs(): number {
    const nowMs = this.#parts.node.metrics.nowMs();
    if (nowMs - this.#previousWindow.endMs >= EVENT_LOOP_WINDOW_MS) {
      this.#previousWindow = { endMs: nowMs, delayNs: this.#eventLoop.max };
      this.#eventLoop.reset();
    }
    const delayNs = Math.max(this.#previousWindow.delayNs, this.#eventLoop.max);
    return Math.max(0, delayNs / 1e6 - EVENT_LOOP_SAMPLE_MS);
  }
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
