/**
 * Metrics of reads by primary key: each consistency against the leader, one follower and all nodes.
 */

import type { Database } from "../../src/client/index.ts";
import { type Bed, SELECT } from "./bed.ts";
import { type CallOf, closedLoop, rounded, windows } from "./measure.ts";
import { cpuUs, processesOf } from "./processes.ts";

const ROWS = 10_000;
type Consistency = "linearizable" | "session" | "stale";

export const readLinearizable = (bed: Bed) => reads(bed, "readLinearizable", "linearizable");
export const readSession = (bed: Bed) => reads(bed, "readSession", "session");
export const readStale = (bed: Bed) => reads(bed, "readStale", "stale");

async function reads(bed: Bed, metric: string, consistency: Consistency): Promise<void> {
  const { cluster, settings } = bed;
  await bed.fill(ROWS);
  await cluster.caughtUp();
  const leader = await cluster.leader();
  const follower = cluster.nodes.find(({ id }) => id !== leader.id) ?? leader;
  // Reads from all nodes: by one client, and by one client for each node.
  const routes: [from: string, clients: Database[]][] = [
    ["leader", [cluster.connectTo(leader.id)]],
    ["follower", [cluster.connectTo(follower.id)]],
    ["all", cluster.nodes.map(({ id }) => cluster.connectTo(id))],
  ];
  for (const [from, clients] of routes) {
    const statements = clients.map((client) => client.with({ consistency }).prepare(SELECT));
    const call = async (caller: number, turn: number) => {
      const key = ((caller * 7919 + turn) % ROWS) + 1;
      await statements[caller % statements.length]?.get(key);
    };
    await closedLoop(64, settings.warmup, call);
    const meter = await bed.meter();
    for (const callers of settings.callers) {
      bed.print({
        metric,
        from,
        clients: callers,
        ...(await windows(settings, callers, call, meter)),
      });
    }
  }
}

/** Share of the processor time of each reader, for stale reads from one node with two readers. */
export async function readers(bed: Bed): Promise<void> {
  const { cluster, settings } = bed;
  await bed.fill(ROWS);
  await cluster.caughtUp();
  const leader = await cluster.leader();
  const get = cluster.connectTo(leader.id).with({ consistency: "stale" }).prepare(SELECT);
  const call = (caller: number, turn: number) => get.get(((caller * 7919 + turn) % ROWS) + 1);
  await closedLoop(64, settings.warmup, call);
  const pids = processesOf(leader.pid ?? 0).flatMap(({ pid, kind }) =>
    kind === "reader" ? [pid] : [],
  );
  for (const callers of settings.callers) {
    const before = pids.map(cpuUs);
    const { perSecond } = await closedLoop(callers, settings.window, call);
    const used = pids.map((pid, at) => cpuUs(pid) - (before[at] ?? 0));
    const all = used.reduce((sum, us) => sum + us, 0);
    const parts = used.map((us) => rounded(us / all)).sort((a, b) => b - a);
    bed.print({ metric: "readers", clients: callers, perSecond, parts });
  }
}

const COUNT =
  "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < ?) SELECT count(*) FROM c";

/**
 * Linearizable reads from nodes with one reader each, by clients of the leader alone and by clients
 * of all nodes.
 */
export async function readSpread(bed: Bed): Promise<void> {
  const { cluster, settings } = bed;
  await bed.fill(ROWS);
  const { id } = await cluster.leader();
  const routes = { leader: () => cluster.connectTo(id), all: () => cluster.connect() };
  const print = async (load: string, from: string, callers: number, call: CallOf) => {
    await closedLoop(callers, settings.warmup, call);
    bed.print({ metric: "readSpread", load, from, ...(await windows(settings, callers, call)) });
  };
  for (const [from, connect] of Object.entries(routes)) {
    const one = connect().prepare(COUNT);
    await print("16 callers in one client count to 20,000", from, 16, () => one.get(20_000));
    const many = Array.from({ length: 8 }, () => connect().prepare(COUNT));
    await print("8 clients count to 500,000", from, 8, async (at) => many[at]?.get(500_000));
    const report = routes.leader().prepare(COUNT);
    const seconds = settings.warmup + settings.windows * settings.window;
    const reports = closedLoop(1, seconds, () => report.get(3_000_000));
    const get = connect().prepare(SELECT);
    await print("16 callers read by key during long reads", from, 16, (at) => get.get(at + 1));
    await reports;
  }
}
