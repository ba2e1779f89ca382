/** Defines the Grafana dashboard, which generate.ts writes to dashboard.json. */

import { METRICS } from "../../../src/server/metrics/metric-list.ts";

interface Panel {
  readonly title: string;
  /** Grafana's name for the unit. */
  readonly unit: string;
  /** The queries, keyed by legend. */
  readonly queries: { readonly [legend: string]: string };
}

const rate = (metric: string) => `rate(${metric}{job="$job"}[$__rate_interval])`;
const quantile = (metric: string, by: string, labels = "") =>
  `histogram_quantile(0.99, sum by (${by}, le) (rate(${metric}_bucket{job="$job"${labels}}[$__rate_interval])))`;
const value = (metric: string) => `${metric}{job="$job"}`;

export const PANELS: readonly Panel[] = [
  {
    title: "Nodes that lead",
    unit: "none",
    queries: { "{{instance}}": value("balsa_is_leader") },
  },
  {
    title: "Requests per second",
    unit: "reqps",
    queries: { "{{kind}}": `sum by (kind) (${rate("balsa_requests_total")})` },
  },
  {
    title: "Errors per second",
    unit: "reqps",
    queries: {
      "{{kind}} {{code}}":
        'sum by (kind, code) (rate(balsa_requests_total{job="$job", code!="OK"}[$__rate_interval]))',
    },
  },
  {
    title: "Duration of requests, 99 %",
    unit: "s",
    queries: { "{{kind}} {{consistency}}": quantile("balsa_request_seconds", "kind, consistency") },
  },
  {
    title: "Time to a majority, 99 %",
    unit: "s",
    queries: { "{{instance}}": quantile("balsa_commit_seconds", "instance") },
  },
  {
    title: "Writing the log, 99 %",
    unit: "s",
    queries: { "{{instance}}": quantile("balsa_log_sync_seconds", "instance") },
  },
  {
    title: "Round trip between nodes, 99 %",
    unit: "s",
    queries: {
      "{{instance}} to {{peer}}": quantile("balsa_peer_round_trip_seconds", "instance, peer"),
    },
  },
  {
    title: "Age of the data",
    unit: "s",
    queries: { "{{instance}}": value("balsa_staleness_seconds") },
  },
  {
    title: "Entries not applied yet",
    unit: "none",
    queries: { "{{instance}}": `${value("balsa_commit_index")} - ${value("balsa_applied_index")}` },
  },
  {
    title: "New leaders within an hour",
    unit: "none",
    queries: { "{{instance}}": 'increase(balsa_leader_changes_total{job="$job"}[1h])' },
  },
  {
    title: "Age of writes that are not archived",
    unit: "s",
    queries: { "{{instance}}": value("balsa_archive_lag_seconds") },
  },
  {
    title: "Waiting requests",
    unit: "none",
    queries: { "{{instance}} {{kind}}": value("balsa_pending_requests") },
  },
  {
    title: "Processor time",
    unit: "percentunit",
    queries: { "{{instance}} {{process}}": rate("process_cpu_seconds_total") },
  },
  {
    title: "Memory",
    unit: "bytes",
    queries: { "{{instance}} {{process}}": value("process_resident_memory_bytes") },
  },
  {
    title: "Disk",
    unit: "bytes",
    queries: {
      "{{instance}} free": value("balsa_disk_free_bytes"),
      "{{instance}} database": value("balsa_database_bytes"),
      "{{instance}} log": value("balsa_log_bytes"),
    },
  },
  {
    title: "Replaced processes",
    unit: "none",
    queries: {
      "{{instance}} writer {{reason}}": 'increase(balsa_writer_restarts_total{job="$job"}[1h])',
      "{{instance}} reader {{reason}}": 'increase(balsa_reader_restarts_total{job="$job"}[1h])',
    },
  },
];

const DATASOURCE = { type: "prometheus", uid: "$datasource" };
const [WIDTH, HEIGHT, COLUMNS] = [8, 8, 3];

export function dashboard(): object {
  return {
    uid: "balsa",
    title: "Balsa",
    tags: ["balsa"],
    schemaVersion: 39,
    refresh: "30s",
    time: { from: "now-3h", to: "now" },
    templating: {
      list: [
        { name: "datasource", label: "Data source", type: "datasource", query: "prometheus" },
        {
          name: "job",
          label: "Cluster",
          type: "query",
          datasource: DATASOURCE,
          query: "label_values(balsa_has_leader, job)",
          refresh: 2,
        },
      ],
    },
    panels: PANELS.map(panelOf),
  };
}

function panelOf({ title, unit, queries }: Panel, at: number): object {
  const exprs = Object.values(queries);
  return {
    id: at + 1,
    title,
    type: "timeseries",
    description: METRICS.filter(({ name }) => exprs.some((expr) => expr.includes(name)))
      .map(({ name, help }) => `${name}: ${help}`)
      .join("\n"),
    datasource: DATASOURCE,
    gridPos: {
      x: (at % COLUMNS) * WIDTH,
      y: Math.floor(at / COLUMNS) * HEIGHT,
      w: WIDTH,
      h: HEIGHT,
    },
    fieldConfig: { defaults: { unit, min: 0 }, overrides: [] },
    targets: Object.entries(queries).map(([legendFormat, expr], query) => ({
      refId: String.fromCharCode(65 + query),
      expr,
      legendFormat,
    })),
  };
}
