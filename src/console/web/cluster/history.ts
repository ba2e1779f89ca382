/**
 * Turns successive states of the cluster into points for the charts and events for the timeline. It
 * never judges health.
 */

import type { ConsoleCluster, ConsoleNode, NodeCounters, Playground } from "../../protocol.ts";
import { formatDuration, plural } from "../ui/format.ts";

export const HISTORY_MS = 300_000;
/**
 * States that are further apart than this have a gap between them, because the tab was hidden or
 * the server was down.
 */
const GAP_MS = 6_000;
const EVENTS_MAX = 100;

/**
 * Rates are per second, and the latencies of writes are in milliseconds. A value is null if it was
 * not measured.
 */
export type ChartPoint = { atMs: number } & Partial<
  Record<"writes" | "reads" | "median" | "p99", number | null>
>;

type Story = [tone: "good" | "warn" | "bad" | "leader" | "neutral", title: string, detail: string];

export class ClusterHistory {
  points: ChartPoint[] = [];
  elections: { atMs: number; leader: number }[] = [];
  /** Newest first. */
  events: { id: number; atMs: number; story: Story }[] = [];
  #previous: ConsoleCluster | null = null;
  #clusterId: string | null = null;
  #leader: ConsoleCluster["leader"] = null;
  /** The writes that the sample load had made at the latest election, until it has checked them. */
  #unchecked: number | null = null;

  add(now: ConsoleCluster): void {
    const before = this.#previous;
    if (now === before) return;
    this.#previous = now;
    const { atMs, clusterId } = now;
    // Terms start again if the cluster is replaced.
    if (clusterId !== null && clusterId !== this.#clusterId) this.#leader = null;
    this.#clusterId = clusterId ?? this.#clusterId;
    const stories: Story[] = [];
    if (before !== null) {
      const isGap = atMs - before.atMs > GAP_MS;
      if (isGap) stories.push(["neutral", "Updates resumed", "Events in between may be missing."]);
      this.points = this.points.filter((old) => old.atMs > atMs - HISTORY_MS && old.atMs < atMs);
      this.points.push(isGap ? { atMs } : measure(before, now));
      stories.push(...faults(before.playground, now.playground));
      stories.push(...now.nodes.flatMap((node) => nodeChanges(before, now, node)));
    }
    stories.push(...this.#loadCheck(now), ...this.#leadership(before, now));
    for (const story of stories) {
      const event = { id: (this.events[0]?.id ?? 0) + 1, atMs, story };
      this.events = [event, ...this.events].slice(0, EVENTS_MAX);
    }
  }

  #leadership(
    before: ConsoleCluster | null,
    { leader, atMs, playground }: ConsoleCluster,
  ): Story[] {
    if (leader === null) {
      const detail = "Writes wait until a majority of the nodes has elected one.";
      return before?.leader === null ? [] : [["bad", "The cluster has no leader", detail]];
    }
    const old = this.#leader;
    if (old !== null && leader.term <= old.term && before?.leader) return [];
    if (old === null || leader.term <= old.term) {
      this.#leader ??= leader;
      const detail = "It orders all writes, and confirms each one when a majority has stored it.";
      return [["leader", `Node ${leader.id} is the leader`, detail]];
    }
    this.#leader = leader;
    this.elections = [...this.elections, { atMs, leader: leader.id }].slice(-EVENTS_MAX);
    this.#unchecked = playground?.load.running ? playground.load.acknowledged : null;
    const how = old.id === leader.id ? "again" : `to replace node ${old.id}`;
    const detail = `A majority voted for it ${how}, in term ${leader.term}. Clients switch to it automatically.`;
    return [["leader", `Node ${leader.id} was elected leader`, detail]];
  }

  #loadCheck({ playground }: ConsoleCluster): Story[] {
    const load = playground?.load;
    if (!load?.running) this.#unchecked = null;
    if (!load || this.#unchecked === null || load.checked <= this.#unchecked) return [];
    this.#unchecked = null;
    const pause = `The longest pause in the last 30 s was ${formatDuration(load.longestPauseMs)}.`;
    const check = `Reading back ${plural(load.checked, "confirmed write")} found ${load.lost || "none"} missing.`;
    const detail = `${pause} ${check}`;
    return [
      load.lost === 0 ? ["good", "Writes continued", detail] : ["bad", "Writes were lost", detail],
    ];
  }
}

function faults(before: Playground | null, now: Playground | null): Story[] {
  if (before === null || now === null) return [];
  const stories: Story[] = [];
  if (now.load.running !== before.load.running) {
    const detail = "A client inserts rows, and checks that every confirmed one stays.";
    if (now.load.running) stories.push(["neutral", "The sample load started", detail]);
    else stories.push(["neutral", "The sample load stopped", ""]);
  }
  for (const { id, process, isolated } of now.nodes) {
    const old = before.nodes.find((node) => node.id === id);
    const add = (...[tone, what, detail]: Story) =>
      stories.push([tone, `Node ${id} ${what}`, detail]);
    if (process !== old?.process) {
      if (process === "stopped")
        add("bad", "went down", "Its process is gone, but its data is still on disk.");
      else if (process === "paused")
        add("warn", "was paused", "It is frozen, like a machine that hangs.");
      else add("neutral", old?.process === "paused" ? "was resumed" : "was started", "");
    }
    if (isolated === old?.isolated) continue;
    if (isolated)
      add("warn", "was isolated", "Clients can still reach it, but the other nodes cannot.");
    else add("good", "was reconnected", "It can reach the other nodes again.");
  }
  return stories;
}

function nodeChanges(before: ConsoleCluster, now: ConsoleCluster, node: ConsoleNode): Story[] {
  const old = before.nodes.find(({ address }) => address === node.address);
  const name = nodeName(node);
  if (old === undefined) return [["neutral", `${name} joined`, node.address]];
  if (
    node.state !== null &&
    (old.state === null || node.state.counters?.pid !== old.state.counters?.pid)
  ) {
    return [["good", `${name} is back`, "The leader sends it any writes that it has missed."]];
  }
  const isExplained = now.playground?.nodes.some(
    (each) => each.id === node.id && each.process !== "running",
  );
  if (node.state !== null || old.state === null || isExplained) return [];
  return [["bad", `${name} stopped responding`, node.error ?? ""]];
}

export function nodeName({ id }: ConsoleNode): string {
  return id === null ? "Unknown node" : `Node ${id}`;
}

function measure(before: ConsoleCluster, now: ConsoleCluster): ChartPoint {
  const pairs = now.nodes.flatMap(({ address, state }): [NodeCounters, NodeCounters][] => {
    const from = before.nodes.find((node) => node.address === address)?.state?.counters;
    const to = state?.counters;
    return from && to && from.pid === to.pid && to.uptimeMs > from.uptimeMs ? [[from, to]] : [];
  });
  if (pairs.length === 0) return { atMs: now.atMs };
  const sum = (value: (from: NodeCounters, to: NodeCounters) => number) =>
    pairs.reduce((total, pair) => total + value(...pair), 0);
  const rate = (kind: "writes" | "reads") =>
    sum(
      (from, to) =>
        (1_000 * (to[kind].succeeded - from[kind].succeeded)) / (to.uptimeMs - from.uptimeMs),
    );
  const buckets = Array.from({ length: 17 }, (_, at) =>
    sum((from, to) => (to.writes.buckets[at] ?? 0) - (from.writes.buckets[at] ?? 0)),
  );
  const [median, p99] = [quantile(buckets, 0.5), quantile(buckets, 0.99)];
  return { atMs: now.atMs, writes: rate("writes"), reads: rate("reads"), median, p99 };
}

/** Interpolates within a bucket, as Prometheus does. */
function quantile(buckets: number[], share: number): number | null {
  let rank = share * buckets.reduce((total, count) => total + count, 0);
  for (const [at, count] of buckets.entries()) {
    const end = 0.25 * 2 ** at;
    const start = at === 0 ? 0 : end / 2;
    if (count > 0 && rank <= count) return start + ((end - start) * rank) / count;
    rank -= count;
  }
  return null;
}
