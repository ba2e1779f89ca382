/** What an open console costs the writes. */

import { setTimeout as pause } from "node:timers/promises";
import { ConsoleClient } from "../../test/console/console-client.ts";
import { type Bed, INSERT, TEXT } from "./bed.ts";
import { closedLoop, median, rounded } from "./measure.ts";

const CALLERS = 64;
const POLL_MS = 1_000;
/**
 * The cost is smaller than the drift between long windows, so short windows with and without the
 * console alternate.
 */
const WINDOW_S = 1;

/** Inserts with and without a page that polls the leader's console for the cluster's state. */
export async function openConsole(bed: Bed): Promise<void> {
  const { warmup, window, windows, tls } = bed.settings;
  const access = tls
    ? { token: await bed.cluster.admin.addToken("admin"), dir: bed.cluster.dir }
    : undefined;
  const page = ConsoleClient.of((await bed.cluster.leader()).endpoint, access);
  const insert = bed.db.prepare(INSERT);
  const call = () => insert.run(bed.key(), TEXT);
  const poll = async (seconds: number) => {
    for (let done = 0; done < seconds; done += 1)
      await Promise.all([page.call("cluster", {}), pause(POLL_MS)]);
  };
  await Promise.all([closedLoop(CALLERS, warmup, call), poll(warmup)]);
  const rates = { open: [] as number[], closed: [] as number[] };
  for (let pair = 0; pair < (window * windows) / WINDOW_S; pair += 1) {
    for (const state of pair % 2 === 0
      ? (["open", "closed"] as const)
      : (["closed", "open"] as const)) {
      const [figure] = await Promise.all([
        closedLoop(CALLERS, WINDOW_S, call),
        poll(state === "open" ? WINDOW_S : 0),
      ]);
      rates[state].push(figure.perSecond);
    }
  }
  const costs = rates.open.map((rate, at) => 100 * (1 - rate / (rates.closed[at] ?? rate)));
  const mean = costs.reduce((sum, cost) => sum + cost, 0) / costs.length;
  const variance =
    costs.reduce((sum, cost) => sum + (cost - mean) ** 2, 0) / Math.max(1, costs.length - 1);
  bed.print({
    metric: "console",
    closedPerSecond: median(rates.closed),
    openPerSecond: median(rates.open),
    costPercent: rounded(mean),
    standardErrorPercent: rounded(Math.sqrt(variance / costs.length)),
  });
}
