/**
 * Renders a node's metrics for Prometheus with prom-client.
 * Counters and histograms use our own implementation (std/metrics.ts), because updates on the hot
 * path must not allocate.
 */

import { BUCKET_BOUNDS_MS } from "../../std/metrics.ts";
import { METRICS, type MetricSources, type Sample } from "./metric-list.ts";

/**
 * Renders all metrics that have samples. Each call uses a new registry, so nothing is shared with
 * the application.
 */
export async function renderMetrics(sources: MetricSources): Promise<string> {
  const { AggregatorRegistry } = await import("prom-client");
  const families = METRICS.map(({ read, ...family }) => {
    const values = read(sources).flatMap((sample) => seriesOf(family.name, sample));
    return { ...family, values, aggregator: "first" };
  });
  // This is prom-client's only public way to load histograms whose buckets are already counted.
  const registry = AggregatorRegistry.aggregate([
    families.filter(({ values }) => values.length > 0),
  ]);
  return registry.metrics();
}

function seriesOf(name: string, { labels = {}, value }: Sample): object[] {
  if (typeof value === "number") return [{ labels, value }];
  let total = 0;
  const buckets = Array.from(value.counts, (count, at) => {
    total += count;
    const boundMs = BUCKET_BOUNDS_MS[at];
    const le = boundMs === undefined ? "+Inf" : boundMs / 1_000;
    return { metricName: `${name}_bucket`, labels: { ...labels, le }, value: total };
  });
  return [
    ...buckets,
    { metricName: `${name}_sum`, labels, value: value.sumMs / 1_000 },
    { metricName: `${name}_count`, labels, value: total },
  ];
}
