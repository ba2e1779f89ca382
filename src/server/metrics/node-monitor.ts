/** Collects the metrics of a running node when they are requested. */

import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { healthOf } from "../../client/admin/health.ts";
import type { Failure } from "../../model/errors.ts";
import { NODE_OVERLOAD_LIMITS } from "../../model/overload.ts";
import type { Monitor } from "../../ports/monitor.ts";
import { EventCounter } from "../../std/metrics.ts";
import type { SlowStatement } from "../../wire/generated/messages.ts";
import { lagOnWire } from "../../wire/sql-codec.ts";
import type { RunningNode } from "../open-node.ts";
import { METRICS, type MetricSources } from "./metric-list.ts";
import { ProcessUsageReader } from "./process-usage.ts";
import { SlowStatements } from "./slow-statements.ts";
import { formatMetric } from "./text-format.ts";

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
  #leaderChanges = 0;
  #leadership = "";

  constructor(parts: NodeMonitorParts) {
    this.#parts = parts;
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
    const sources = await this.#collect();
    return METRICS.map((metric) => formatMetric(metric, metric.read(sources))).join("");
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
    const [eventLoopLagMs, processes, wal, log, free] = await Promise.all([
      eventLoopLag(),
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
      eventLoopLagMs,
    };
  }
}

function eventLoopLag(): Promise<number> {
  const startedMs = performance.now();
  return new Promise((resolve) => setImmediate(() => resolve(performance.now() - startedMs)));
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
