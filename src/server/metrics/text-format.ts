/** Writes metrics in the text format of Prometheus, version 0.0.4. */

import { BUCKET_BOUNDS_MS, type Histogram } from "../../std/metrics.ts";

export interface Sample {
  readonly labels?: { readonly [name: string]: string | number };
  readonly value: number | Histogram;
}

export interface MetricFamily {
  readonly name: string;
  readonly type: "counter" | "gauge" | "histogram";
  readonly help: string;
}

/** A metric without samples is left out. */
export function formatMetric(
  { name, type, help }: MetricFamily,
  samples: readonly Sample[],
): string {
  if (samples.length === 0) return "";
  const lines = samples.flatMap(({ labels = {}, value }) => {
    if (typeof value === "number") return [line(name, labels, value)];
    return histogramLines(name, labels, value);
  });
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${lines.join("")}`;
}

type Labels = NonNullable<Sample["labels"]>;

function histogramLines(name: string, labels: Labels, { counts, sumMs }: Histogram): string[] {
  let total = 0;
  const buckets = Array.from(counts, (count, at) => {
    total += count;
    const bound = BUCKET_BOUNDS_MS[at];
    const le = bound === undefined ? "+Inf" : bound / 1_000;
    return line(`${name}_bucket`, { ...labels, le }, total);
  });
  return [
    ...buckets,
    line(`${name}_sum`, labels, sumMs / 1_000),
    line(`${name}_count`, labels, total),
  ];
}

function line(name: string, labels: Labels, value: number): string {
  const pairs = Object.entries(labels).map(([label, text]) => `${label}="${escapeLabel(text)}"`);
  const all = pairs.length === 0 ? "" : `{${pairs.join(",")}}`;
  return `${name}${all} ${formatValue(value)}\n`;
}

function escapeLabel(value: string | number): string {
  return String(value).replace(/[\\"\n]/g, (found) => (found === "\n" ? "\\n" : `\\${found}`));
}

function formatValue(value: number): string {
  if (Number.isFinite(value)) return String(value);
  return Number.isNaN(value) ? "NaN" : value > 0 ? "+Inf" : "-Inf";
}
