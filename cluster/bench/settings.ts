/** The command-line options of the benchmark. */

import { parseArgs } from "node:util";
import { SHAPES } from "../../test/support/histories/transaction-shapes.ts";
import { CONDITIONS, type Condition, WORKLOADS, type Workload } from "./service/comparisons.ts";

/** How a leader is lost: killed, suspended, stopped cleanly, or cut off from all others. */
const ENDS = ["SIGKILL", "SIGSTOP", "stop", "cable"] as const;
export type End = (typeof ENDS)[number];

export interface Settings {
  /** Names of metrics; empty: all. */
  readonly metrics: readonly string[];
  /** Seconds of load before the first window: the JIT needs it. */
  readonly warmup: number;
  /** Seconds of a window, and how many there are; the median one is the figure. */
  readonly window: number;
  readonly windows: number;
  readonly callers: readonly number[];
  /** Ways to lose a leader, and how often each. */
  readonly how: readonly End[];
  readonly trials: number;
  /**
   * Rows of the largest table of `growth` and `longWrites`, and entries that the follower of
   * `catchUp` misses.
   */
  readonly rows: number;
  readonly entries: number;
  /** The number of named databases of `databases`. */
  readonly databases: number;
  /** Size of the database of `restart`, `restore`, `copies` and `shards`. */
  readonly mib: number;
  /** Encrypt all connections. */
  readonly tls: boolean;
  /** Directory of run.py, which measures etcd and dqlite; empty: no comparison. */
  readonly peers: string;
  /** Directory of another built checkout to compare with; empty: none. */
  readonly against: string;
  /** Turns of each build in that comparison. */
  readonly pairs: number;
  readonly rounds: number;
  readonly service: ServiceSettings;
  readonly shapes: ShapesSettings;
}

/** The options of the `shapes` metric, which has its own defaults. */
interface ShapesSettings extends Pick<Settings, "callers" | "warmup" | "window" | "rounds"> {
  readonly names: readonly string[];
}

/** The options of the `service` metric, which has its own defaults. */
export interface ServiceSettings {
  readonly conditions: readonly Condition[];
  /** Null selects the default workloads of each condition. */
  readonly workloads: readonly Workload[] | null;
  readonly callers: readonly number[];
  readonly warmup: number;
  readonly window: number;
  readonly rounds: number;
  readonly clusters: number;
  readonly mib: number;
  readonly withPostgres: boolean;
  readonly against: string | null;
  readonly json: string | null;
  readonly record: boolean;
}

export const USAGE = `node --import tsx cluster/bench/main.ts [--metric NAME,NAME] [options]
  --warmup 15      seconds of load before the first window
  --window 10      seconds of a window
  --windows 3      windows of a figure; the median one is printed
  --callers LIST   default 1,16,64,256
  --how LIST       ways to lose the leader, default SIGKILL,SIGSTOP,stop,cable (failover)
  --trials 10      of each way to lose the leader (failover)
  --rows 10000000  rows of the largest table (growth, longWrites); the backlog, up to a million (jobs)
  --entries 100000 entries that the follower misses (catchUp); maximum jobs per turn (jobs)
  --mib 1024       size of the database (restart, restore, copies, shards)
  --databases 10000 named databases (databases; at most 2000 for tenants, 1000 for shards, and 40 for longWrites)
  --tls            encrypt all connections (not unaryWrite, overload)
  --peers DIR      directory of run.py: measures etcd and dqlite in the same hour (write, readLinearizable)
  --against DIR    another built checkout: compares reads, writes and transactions of both builds, instead of --metric
  --pairs 5        pairs of new clusters (--against); new clusters (statistics)
  --rounds 40      turns of each cluster (--against); rounds of four turns (statistics)

Options of --metric shapes:
  --shapes LIST      default all in test/support/histories/transaction-shapes.ts
  --callers LIST     default 16,64
  --warmup 5         seconds of load with each kind of locking at the start
  --window 1         seconds of a turn
  --rounds 3         turns of each kind of locking
  --against DIR      also measures another built checkout

Options of --metric service:
  --conditions LIST  default ${Object.keys(CONDITIONS)}
  --workloads LIST   ${WORKLOADS.slice(0, 7)},
                     ${WORKLOADS.slice(7)}
  --callers LIST     default 1,16,64
  --warmup 3         seconds of load before each workload, and twice as many at the start
  --window 1         seconds of a turn
  --rounds 3         turns of each cluster
  --clusters 3       new clusters of each system; the median of all their turns is printed
  --mib 5120         size of the large database
  --against DIR      also measures another built checkout
  --no-postgres      leaves out PostgreSQL; also for tenants and longWrites
  --json FILE        also writes the results to a file
  --record           updates docs/benchmark.json, the chart and the tables in the documentation; also for tenants`;

/** @throws RangeError or TypeError for invalid options. */
export function settingsOf(args: readonly string[]): Settings {
  const { values } = parseArgs({
    args: [...args],
    options: {
      metric: { type: "string", default: "" },
      warmup: { type: "string" },
      window: { type: "string" },
      windows: { type: "string", default: "3" },
      callers: { type: "string" },
      how: { type: "string", default: ENDS.join(",") },
      trials: { type: "string", default: "10" },
      rows: { type: "string", default: "10000000" },
      entries: { type: "string", default: "100000" },
      databases: { type: "string", default: "10000" },
      mib: { type: "string" },
      tls: { type: "boolean", default: false },
      peers: { type: "string", default: "" },
      against: { type: "string", default: "" },
      pairs: { type: "string", default: "5" },
      rounds: { type: "string" },
      conditions: { type: "string", default: Object.keys(CONDITIONS).join() },
      clusters: { type: "string", default: "3" },
      shapes: { type: "string", default: Object.keys(SHAPES).join() },
      workloads: { type: "string" },
      "no-postgres": { type: "boolean", default: false },
      json: { type: "string" },
      record: { type: "boolean", default: false },
    },
  });
  if (values.record && (values.workloads !== undefined || values["no-postgres"])) {
    throw new RangeError("--record needs a complete run; remove --workloads and --no-postgres");
  }
  return {
    metrics: values.metric.split(",").filter((name) => name !== ""),
    warmup: positive("warmup", values.warmup ?? "15"),
    window: positive("window", values.window ?? "10"),
    windows: positive("windows", values.windows),
    callers: (values.callers ?? "1,16,64,256").split(",").map((text) => positive("callers", text)),
    how: listOf("how", values.how, ENDS),
    trials: positive("trials", values.trials),
    rows: positive("rows", values.rows),
    entries: positive("entries", values.entries),
    mib: positive("mib", values.mib ?? "1024"),
    databases: positive("databases", values.databases),
    tls: values.tls,
    peers: values.peers,
    against: values.against,
    pairs: positive("pairs", values.pairs),
    rounds: positive("rounds", values.rounds ?? "40"),
    shapes: {
      names: listOf("shapes", values.shapes, Object.keys(SHAPES)),
      callers: (values.callers ?? "16,64").split(",").map((text) => positive("callers", text)),
      warmup: positive("warmup", values.warmup ?? "5"),
      window: positive("window", values.window ?? "1"),
      rounds: positive("rounds", values.rounds ?? "3"),
    },
    service: {
      conditions: listOf("conditions", values.conditions, Object.keys(CONDITIONS) as Condition[]),
      workloads:
        values.workloads === undefined ? null : listOf("workloads", values.workloads, WORKLOADS),
      callers: (values.callers ?? "1,16,64").split(",").map((text) => positive("callers", text)),
      warmup: positive("warmup", values.warmup ?? "3"),
      window: positive("window", values.window ?? "1"),
      rounds: positive("rounds", values.rounds ?? "3"),
      clusters: positive("clusters", values.clusters),
      mib: positive("mib", values.mib ?? "5120"),
      withPostgres: !values["no-postgres"],
      against: values.against || null,
      json: values.json ?? null,
      record: values.record,
    },
  };
}

function positive(name: string, text: string): number {
  const value = Number(text);
  if (!(value > 0)) throw new RangeError(`--${name} takes a positive number, not "${text}"`);
  return value;
}

function listOf<Name extends string>(option: string, text: string, names: readonly Name[]): Name[] {
  return text.split(",").map((given) => {
    const name = names.find((each) => each === given);
    if (name !== undefined) return name;
    throw new RangeError(`--${option} takes ${names.join(", ")}, not "${given}"`);
  });
}
