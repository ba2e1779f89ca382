/** A strict parser for version 0.0.4 of the Prometheus text format. */

export interface ParsedSample {
  /** The name includes the suffix of a histogram series. */
  readonly name: string;
  readonly labels: ReadonlyMap<string, string>;
  readonly value: number;
}

export interface ParsedMetric {
  readonly type: string;
  readonly samples: ParsedSample[];
}

const SAMPLE = /^([a-zA-Z_][a-zA-Z0-9_]*)(?:\{(.*)\})? (\S+)$/;
const LABEL = /([a-zA-Z_][a-zA-Z0-9_]*)="((?:[^"\\\n]|\\[\\"n])*)"(?:,|$)/y;

/** @throws Error naming the line that breaks a rule */
export function parseMetrics(text: string): Map<string, ParsedMetric> {
  if (!text.endsWith("\n")) throw new Error("the last line has no line feed");
  const metrics = new Map<string, ParsedMetric>();
  const lines = text.slice(0, -1).split("\n");
  let name = "";
  for (let at = 0; at < lines.length; at += 1) {
    const line = lines[at] ?? "";
    if (line === "") continue;
    const help = /^# HELP (\S+) \S.*$/.exec(line);
    if (help !== null) {
      name = help[1] ?? "";
      at += 1;
      const type = /^# TYPE (\S+) (counter|gauge|histogram)$/.exec(lines[at] ?? "");
      if (type?.[1] !== name) throw new Error(`HELP without TYPE: ${line}`);
      if (metrics.has(name)) throw new Error(`a second group of ${name}`);
      metrics.set(name, { type: type[2] ?? "", samples: [] });
      continue;
    }
    const sample = parseSample(line);
    const metric = metrics.get(name);
    const suffix = sample.name.startsWith(name) ? sample.name.slice(name.length) : null;
    const allowed = metric?.type === "histogram" ? ["_bucket", "_sum", "_count"] : [""];
    if (metric === undefined || suffix === null || !allowed.includes(suffix)) {
      throw new Error(`a sample outside its group: ${line}`);
    }
    metric.samples.push(sample);
  }
  for (const [each, metric] of metrics) checkMetric(each, metric);
  return metrics;
}

function parseSample(line: string): ParsedSample {
  const found = SAMPLE.exec(line);
  if (found === null) throw new Error(`not a sample: ${line}`);
  const [, name = "", pairs = "", text = ""] = found;
  const labels = new Map<string, string>();
  for (let at = 0; at < pairs.length; at = LABEL.lastIndex) {
    LABEL.lastIndex = at;
    const [, label, value] = LABEL.exec(pairs) ?? [];
    if (label === undefined || value === undefined) throw new Error(`bad labels: ${line}`);
    if (labels.has(label)) throw new Error(`${label} twice: ${line}`);
    labels.set(label, value);
  }
  return { name, labels, value: parseValue(text, line) };
}

function parseValue(text: string, line: string): number {
  if (text === "+Inf") return Number.POSITIVE_INFINITY;
  if (text === "-Inf") return Number.NEGATIVE_INFINITY;
  if (text === "NaN") return Number.NaN;
  const value = Number(text);
  if (!Number.isFinite(value)) throw new Error(`not a number: ${line}`);
  return value;
}

function checkMetric(name: string, { type, samples }: ParsedMetric): void {
  if (samples.length === 0) throw new Error(`${name} has no samples`);
  const series = samples.map((sample) => `${sample.name} ${keyOf(sample, [])}`);
  if (new Set(series).size < series.length) throw new Error(`${name} has a series twice`);
  if (type === "counter" && !name.endsWith("_total")) throw new Error(`${name}: no _total`);
  if (type !== "counter" && name.endsWith("_total")) throw new Error(`${name} is no counter`);
  if (type === "gauge") return;
  if (samples.some(({ value }) => !(value >= 0))) throw new Error(`${name} is negative`);
  if (type === "histogram") checkHistogram(name, samples);
}

function checkHistogram(name: string, samples: readonly ParsedSample[]): void {
  const keys = new Set(samples.map((sample) => keyOf(sample, ["le"])));
  for (const labels of keys) {
    const group = samples.filter((sample) => keyOf(sample, ["le"]) === labels);
    const buckets = group.filter((sample) => sample.name === `${name}_bucket`);
    const bounds = buckets.map((bucket) => parseValue(bucket.labels.get("le") ?? "", name));
    const counts = buckets.map(({ value }) => value);
    const total = group.filter((sample) => sample.name === `${name}_count`);
    const sums = group.filter((sample) => sample.name === `${name}_sum`);
    const isSorted = (values: number[]) =>
      values.every((value, at) => !(value < (values[at - 1] ?? 0)));
    const isComplete =
      bounds.at(-1) === Number.POSITIVE_INFINITY &&
      new Set(bounds).size === bounds.length &&
      sums.length === 1 &&
      total.length === 1 &&
      total[0]?.value === counts.at(-1);
    if (!isComplete || !isSorted(bounds) || !isSorted(counts)) {
      throw new Error(`${name} ${labels} is no histogram`);
    }
  }
}

function keyOf({ labels }: ParsedSample, without: readonly string[]): string {
  const pairs = [...labels].filter(([label]) => !without.includes(label));
  return JSON.stringify(pairs.sort());
}

/** Returns how many reads the node at this HOST:PORT has served without a round, in this way. */
export async function readsServed(how: "leased" | "probed", endpoint: string): Promise<number> {
  const text = await (await fetch(`http://${endpoint}/metrics`)).text();
  return parseMetrics(text).get(`balsa_reads_${how}_total`)?.samples[0]?.value ?? Number.NaN;
}
