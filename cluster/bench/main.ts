/**
 * Measures a cluster of real processes with real disks: `make bench`, or `make bench METRIC=write`
 * for one metric.
 *
 * The client runs in this process, in a closed loop. Prints a line of JSON for each figure, then a
 * table.
 */

import { archive, restore } from "./archive-metrics.ts";
import { Bed } from "./bed.ts";
import { changes } from "./changes-metric.ts";
import { compareBuilds } from "./compare-builds.ts";
import { openConsole } from "./console-metric.ts";
import { copies } from "./copies-metric.ts";
import { databases } from "./databases-metric.ts";
import { catchUp, failover, restart } from "./fault-metrics.ts";
import { footprint } from "./footprint-metric.ts";
import { halfLoad } from "./half-load-metric.ts";
import { http } from "./http-metric.ts";
import { jobs } from "./jobs-metric.ts";
import { readLocal } from "./local-metric.ts";
import { longWrites } from "./long-writes-metric.ts";
import { overload } from "./overload-metric.ts";
import { printPeers } from "./peers.ts";
import { loadAverage } from "./processes.ts";
import { readers, readLinearizable, readSession, readSpread, readStale } from "./read-metrics.ts";
import { reset } from "./reset-metric.ts";
import { service } from "./service/service-metric.ts";
import { type Settings, settingsOf, USAGE } from "./settings.ts";
import { shapes } from "./shapes-metric.ts";
import { shards } from "./shards-metric.ts";
import { growthOfNodes, growthOfRows, load, memory } from "./size-metrics.ts";
import { statistics } from "./statistics-metric.ts";
import { tenants } from "./tenants-metric.ts";
import { watch, writeWatched } from "./watch-metrics.ts";
import { unaryWrite, write, writeBatch, writeInstances } from "./write-metrics.ts";

type Metric = (bed: Bed) => Promise<void>;
type Print = (figure: object) => void;

/** Each metric uses a separate cluster; "growth" uses several. */
const METRICS: { readonly [name: string]: (settings: Settings, print: Print) => Promise<void> } = {
  service: (settings) => service(settings.service),
  write: alone(write),
  writeInstances: alone(writeInstances),
  writeBatch: alone(writeBatch),
  unaryWrite: alone(unaryWrite),
  http: alone(http),
  readLinearizable: alone(readLinearizable),
  readSession: alone(readSession),
  readStale: alone(readStale),
  readSpread: alone(readSpread, ["--readers-max", "1"]),
  readLocal,
  watch: alone(watch),
  writeWatched: alone(writeWatched),
  console: alone(openConsole),
  readers: alone(readers, ["--readers-min", "2"]),
  halfLoad: alone(halfLoad),
  failover,
  catchUp: alone(catchUp),
  restart: alone(restart),
  load: alone(load),
  memory: alone(memory, ["--readers-min", "2"]),
  growth: async (settings, print) => {
    for (const nodes of [1, 3, 5, 7]) {
      const bed = await Bed.make(settings, print, nodes);
      await growthOfNodes(bed).finally(() => bed.cluster.stop());
    }
    await alone(growthOfRows)(settings, print);
  },
  overload: alone(overload),
  archive,
  statistics,
  restore,
  copies,
  reset,
  footprint,
  shapes,
  jobs,
  databases,
  tenants,
  longWrites,
  changes,
  shards,
};

function alone(metric: Metric, args: readonly string[] = []) {
  return async (settings: Settings, print: Print): Promise<void> => {
    const bed = await Bed.make(settings, print, 3, args);
    await metric(bed).finally(() => bed.cluster.stop());
  };
}

/** Prints the figures again as readable lines. */
function table(figures: readonly { readonly [name: string]: unknown }[]): string {
  const rows = figures.map((figure) => {
    const { metric, ...rest } = figure;
    const cells = Object.entries(rest).map(([name, value]) => `${name} ${cell(value)}`);
    return `${String(metric).padEnd(26)} ${cells.join("  ")}`;
  });
  return rows.join("\n");
}

function cell(value: unknown): string {
  if (typeof value === "number") return value.toLocaleString("en");
  return typeof value === "string" ? value : JSON.stringify(value);
}

async function main(): Promise<void> {
  let settings: Settings;
  try {
    settings = settingsOf(process.argv.slice(2));
  } catch (error) {
    console.error(`${error instanceof Error ? error.message : String(error)}\n\n${USAGE}`);
    process.exitCode = 2;
    return;
  }
  const names = settings.metrics.length === 0 ? Object.keys(METRICS) : settings.metrics;
  const unknown = names.find((name) => METRICS[name] === undefined);
  if (unknown !== undefined) {
    console.error(`no metric "${unknown}"; there are ${Object.keys(METRICS).join(", ")}`);
    process.exitCode = 2;
    return;
  }
  if (
    settings.against !== "" &&
    !settings.metrics.some((name) => /^(service|shapes|tenants)$/.test(name))
  ) {
    console.log(`\n${table(await compareBuilds(settings))}\nload average ${loadAverage()}`);
    return;
  }
  const figures: { readonly [name: string]: unknown }[] = [];
  for (const name of names) {
    const rates = new Map<number, number>();
    const print: Print = (figure) => {
      const facts = figure as { readonly [name: string]: unknown };
      figures.push(facts);
      const { metric, clients, perSecond } = facts;
      // For reads, the rate of all nodes counts (the last one), because the clients of etcd and
      // dqlite also use all nodes.
      if (metric === name && typeof clients === "number" && typeof perSecond === "number")
        rates.set(clients, perSecond);
      console.log(JSON.stringify(figure));
    };
    await METRICS[name]?.(settings, print);
    await printPeers(settings, name, rates, print);
  }
  if (figures.length > 0) console.log(`\n${table(figures)}\nload average ${loadAverage()}`);
}

await main();
