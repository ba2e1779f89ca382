/** Tests the /metrics output, and the alerts and dashboard that depend on it. */

import { readFileSync } from "node:fs";
import { register } from "prom-client";
import { expect, test } from "vitest";
import { ALERTS } from "../../cluster/deploy/monitoring/alerts.ts";
import { PANELS } from "../../cluster/deploy/monitoring/dashboard.ts";
import { monitoringFiles } from "../../cluster/deploy/monitoring/generate.ts";
import { failure } from "../../src/model/errors.ts";
import { PROBLEMS, problem } from "../../src/model/problems.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import { renderMetrics } from "../../src/server/metrics/exposition.ts";
import { METRICS, type MetricSources } from "../../src/server/metrics/metric-list.ts";
import { ProcessUsageReader } from "../../src/server/metrics/process-usage.ts";
import { EventCounter, Histogram } from "../../src/std/metrics.ts";
import { Clock } from "../node/fakes.ts";
import { FakeNode } from "../rpc/fake-node.ts";
import { parseMetrics } from "../support/programs/prometheus-text.ts";

const clock = new Clock();

function makeSources(): MetricSources {
  const logSyncs = new Histogram();
  for (const durationMs of [0.1, 0.3, 3, 1e9]) logSyncs.observe(durationMs);
  const status = new FakeNode().status();
  const [member] = status.members;
  if (member === undefined) throw new Error("the fake has a member");
  return {
    status: { ...status, members: [member, { ...member, id: 2, matchIndex: 9 }] },
    problems: [],
    requests: new NodeMetrics(clock.environment),
    gauges: { pending: { writes: 1, reads: 2, bytes: 3 }, watches: 4, clockOffsetMs: -250 },
    leaderChanges: 4,
    readerRestarts: new EventCounter(["crash"]),
    overloads: new EventCounter(["pendingWrites"]),
    logSyncs,
    roundTrips: new Map([[2, new Histogram()]]),
    files: { wal: 5, log: 6, free: 7 },
    archive: { lagMs: 1_500, archivedIndex: 5, gaps: 1 },
    certificateExpiresMs: 2_000_000_000_000,
    processes: [
      { process: "node", cpuSeconds: 1.5, memoryBytes: 8, startedAt: 9, openFiles: null },
    ],
    eventLoopLagMs: 0.5,
  };
}

async function parsed(sources: MetricSources) {
  return parseMetrics(await renderMetrics(sources));
}

/** Returns a metric's values, keyed by their labels. */
async function valuesOf(sources: MetricSources, name: string): Promise<Record<string, number>> {
  const samples = (await parsed(sources)).get(name)?.samples ?? [];
  return Object.fromEntries(
    samples.map(({ name: series, labels, value }) => {
      const pairs = [...labels].map(([label, text]) => `${label}=${text}`);
      return [[series.slice(name.length), ...pairs].filter((part) => part !== "").join(" "), value];
    }),
  );
}

test("the metrics output is valid Prometheus text", async () => {
  const sources = makeSources();
  expect([...(await parsed(sources)).keys()].sort()).toEqual(
    METRICS.map(({ name }) => name)
      .filter((name) => name !== "process_open_fds")
      .sort(),
  );
  const buckets = await valuesOf(sources, "balsa_log_sync_seconds");
  expect(buckets).toMatchObject({
    "_bucket le=0.00025": 1,
    "_bucket le=0.0005": 2,
    "_bucket le=0.004": 3,
    "_bucket le=+Inf": 4,
    _count: 4,
  });
  expect(await valuesOf(sources, "balsa_clock_offset_seconds")).toEqual({ "": -0.25 });
  expect(await valuesOf(sources, "balsa_waiting_watches")).toEqual({ "": 4 });
  expect(await valuesOf(sources, "balsa_peer_match_index")).toEqual({ "peer=2": 9 });
});

test("requests are counted by kind and code, and timed by consistency level", async () => {
  const sources = makeSources();
  const { requests } = sources;
  const startedAtMs = requests.nowMs();
  clock.advance(3);
  requests.wrote(startedAtMs, null, "main");
  requests.read(startedAtMs, failure("OVERLOADED", "x"), {
    consistency: "stale",
  });
  expect(await valuesOf(sources, "balsa_requests_total")).toEqual({
    "kind=write code=OK": 1,
    "kind=read code=OK": 0,
    "kind=read code=OVERLOADED": 1,
    "kind=transaction code=OK": 0,
  });
  expect(await valuesOf(sources, "balsa_request_seconds")).toMatchObject({
    "_sum kind=write": 0.003,
    "_bucket kind=write le=0.002": 0,
    "_bucket kind=write le=0.004": 1,
    "_count kind=read consistency=stale": 1,
    "_count kind=read consistency=session": 0,
  });
});

test("nodes in one process share no metrics with each other or with the application", async () => {
  const scrapes = [1, 2].map((leaderChanges) =>
    valuesOf({ ...makeSources(), leaderChanges }, "balsa_leader_changes_total"),
  );
  expect(await Promise.all(scrapes)).toEqual([{ "": 1 }, { "": 2 }]);
  expect(register.getMetricsAsArray()).toEqual([]);
});

test.each([
  ["a sample without HELP and TYPE", "a 1\n"],
  ["buckets that are not cumulative", histogram([2, 1], 1)],
  ["a count that differs from the last bucket", histogram([1, 2], 3)],
  ["a counter without _total", "# HELP a A.\n# TYPE a counter\na 1\n"],
  ["a series that occurs twice", "# HELP a A.\n# TYPE a gauge\na 1\na 2\n"],
])("the test parser rejects %s", (_what, text) => {
  expect(() => parseMetrics(text)).toThrow();
});

function histogram([first, last]: [number, number], count: number): string {
  const buckets = `a_bucket{le="1"} ${first}\na_bucket{le="+Inf"} ${last}\n`;
  return `# HELP a A.\n# TYPE a histogram\n${buckets}a_sum 1\na_count ${count}\n`;
}

test("alerts.yml and dashboard.json are up to date", () => {
  for (const [name, text] of Object.entries(monitoringFiles())) {
    const path = new URL(`../../cluster/deploy/monitoring/${name}`, import.meta.url);
    expect(readFileSync(path, "utf8"), "run make monitoring").toBe(text);
  }
});

test("balsa_problem is 1 for the current problems, and 0 for all others", async () => {
  const sources = { ...makeSources(), problems: [problem("DISK_FULL", "", "")] };
  const values = Object.entries(await valuesOf(sources, "balsa_problem"));
  expect(values).toHaveLength(Object.keys(PROBLEMS).length);
  expect(values.filter(([, value]) => value !== 0)).toEqual([
    ["code=DISK_FULL severity=critical", 1],
  ]);
});

test("no two alerts have the same name", () => {
  expect(new Set(ALERTS.map(({ name }) => name)).size).toBe(ALERTS.length);
});

test("alerts and panels use only metrics that exist", () => {
  const queries = [
    ...ALERTS.map(({ expr }) => expr),
    ...PANELS.flatMap((panel) => Object.values(panel.queries)),
  ];
  const used = queries.flatMap((query) => query.match(/\b(balsa|process|nodejs)_[a-z_]+/g) ?? []);
  const known = METRICS.flatMap(({ name, type }) =>
    type === "histogram" ? `${name}_bucket` : name,
  );
  expect(used.filter((name) => !known.includes(name))).toEqual([]);
});

test("a reader keeps the same number for as long as it is running", {
  tags: ["linux"],
}, async () => {
  const usage = new ProcessUsageReader();
  const own = process.pid;
  const parent = process.ppid;
  const names = async (readers: number[]) =>
    (await usage.read({ writer: 0, readers })).map((one) => one.process);
  expect(await names([own, parent])).toEqual(["node", "reader-1", "reader-2"]);
  expect(await names([parent])).toEqual(["node", "reader-2"]);
  expect(await names([parent, own])).toEqual(["node", "reader-2", "reader-1"]);
  const [first, again] = await usage.read({ writer: own, readers: [] });
  expect(again?.process).toBe("writer");
  expect(again?.startedAt).toBeCloseTo(first?.startedAt ?? 0, 0);
  expect(again?.openFiles).toBeGreaterThan(0);
});
