/**
 * Injects random faults into a cluster under load. A seed determines their order.
 *
 * Each fault lasts for a while. The next one starts after the cluster has recovered.
 */

import { setTimeout as pause } from "node:timers/promises";
import type { FaultCluster } from "../clusters/cluster.ts";
import { randomOf } from "../runner/random.ts";
import { starve } from "./starvation.ts";

/** Injects a fault, and returns a function that ends it. */
type Fault = (cluster: FaultCluster, random: () => number) => Promise<() => Promise<void> | void>;

const pick = <T>(from: readonly T[], random: () => number): T =>
  from[Math.floor(random() * from.length)] as T;

const heal = (cluster: FaultCluster) => () => cluster.network.heal();

type LinkFilter = Parameters<FaultCluster["network"]["links"]>[0];
const cut = ({ network }: FaultCluster, links: LinkFilter) =>
  network.change(network.links(links), { isCut: true });
const slow = ({ network }: FaultCluster, delayMs: number, links?: LinkFilter) =>
  network.change(network.links(links), { delayMs });

async function isolateLeader(cluster: FaultCluster): Promise<void> {
  const id = await cluster.leader();
  await cut(cluster, (from, to) => from === id || to === id);
}

export const FAULTS = {
  "kill the leader": async (cluster) => {
    const id = await cluster.leader();
    await cluster.kill(id);
    return () => cluster.restart(id);
  },
  "kill a follower": async (cluster, random) => {
    const id = pick(await cluster.followers(), random);
    await cluster.kill(id);
    return () => cluster.restart(id);
  },
  "kill the leader and a follower": async (cluster, random) => {
    const ids = [await cluster.leader(), pick(await cluster.followers(), random)];
    await cluster.kill(...ids);
    return () => cluster.restart(...ids);
  },
  "kill all": async (cluster) => {
    await cluster.kill(...cluster.ids);
    return () => cluster.restart(...cluster.ids);
  },
  "pause the leader": async (cluster) => {
    const id = await cluster.leader();
    cluster.pause(id);
    return () => cluster.resume(id);
  },
  "freeze the leader and its clock": async (cluster) => {
    const id = await cluster.leader();
    cluster.freeze(id);
    await cut(cluster, (from, to) => from === id || to === id);
    await cluster.leader();
    return async () => {
      // The node receives its clients' reads before any news of its successor.
      cluster.resume(id);
      await pause(100);
      await cluster.network.heal();
    };
  },
  "pause a follower": async (cluster, random) => {
    const id = pick(await cluster.followers(), random);
    cluster.pause(id);
    return () => cluster.resume(id);
  },
  "starve all processes of CPU time": async (cluster, random) => {
    const pids = cluster.ids.flatMap((id) => cluster.pidOf(id) ?? []);
    return starve(pids, randomOf(Math.floor(random() * 2 ** 31)));
  },
  "isolate the leader": async (cluster) => {
    await isolateLeader(cluster);
    return heal(cluster);
  },
  "isolate a follower": async (cluster, random) => {
    const id = pick(await cluster.followers(), random);
    await cut(cluster, (from, to) => from === id || to === id);
    return heal(cluster);
  },
  "isolate the leader, and reset its connections before healing": async (cluster) => {
    await isolateLeader(cluster);
    return async () => {
      await cluster.network.reset(cluster.network.links());
      await cluster.network.heal();
    };
  },
  "cut the links from the leader": async (cluster) => {
    const id = await cluster.leader();
    await cut(cluster, (from) => from === id);
    return heal(cluster);
  },
  "cut the links to the leader": async (cluster) => {
    const id = await cluster.leader();
    await cut(cluster, (_, to) => to === id);
    return heal(cluster);
  },
  "cut one link, both ways": async (cluster, random) => {
    const ends = [await cluster.leader(), pick(await cluster.followers(), random)];
    await cut(cluster, (from, to) => ends.includes(from) && ends.includes(to));
    return heal(cluster);
  },
  "a slow network": async (cluster, random) => {
    await slow(cluster, 10 + random() * 70);
    return heal(cluster);
  },
  "a slow leader": async (cluster, random) => {
    const id = await cluster.leader();
    await slow(cluster, 20 + random() * 150, (from) => from === id);
    return heal(cluster);
  },
  "reset all connections between nodes": async (cluster) => {
    await cluster.network.reset(cluster.network.links());
    return () => {};
  },
  "reset the clients' connections": async (cluster) => {
    for (const id of cluster.ids) cluster.clients.to(id).reset();
    return () => {};
  },
  "cut the clients off the leader": async (cluster) => {
    cluster.clients.to(await cluster.leader()).cut();
    return () => cluster.clients.heal();
  },
} satisfies { readonly [name: string]: Fault };

export type FaultName = keyof typeof FAULTS;
export const FAULT_NAMES = Object.keys(FAULTS) as FaultName[];

export interface NemesisOptions {
  readonly seed: number;
  /** How long a fault lasts, in milliseconds. The default is 300 to 1,500. */
  readonly durationMs?: readonly [min: number, max: number];
}

export class Nemesis {
  readonly #cluster: FaultCluster;
  readonly #random: () => number;
  readonly #durationMs: readonly [number, number];
  /** A log of the faults. */
  readonly done: string[] = [];

  constructor(cluster: FaultCluster, { seed, durationMs = [300, 1_500] }: NemesisOptions) {
    this.#cluster = cluster;
    this.#random = randomOf(seed);
    this.#durationMs = durationMs;
  }

  /** Draws `count` faults. Every kind occurs once before any is repeated. */
  draw(count: number): FaultName[] {
    const drawn: FaultName[] = [];
    while (drawn.length < count) drawn.push(...this.#shuffled());
    return drawn.slice(0, count);
  }

  /** Injects a fault for a while, then waits until the cluster has recovered. */
  async strike(name: FaultName): Promise<void> {
    const [min, max] = this.#durationMs;
    const durationMs = min + this.#random() * (max - min);
    const began = performance.now();
    const undo = await (FAULTS[name] as Fault)(this.#cluster, this.#random);
    await pause(durationMs);
    await undo();
    const undone = performance.now();
    await this.#cluster.recovered();
    const recoveredMs = performance.now() - undone;
    const times = `for ${(undone - began).toFixed(0)} ms, recovered ${recoveredMs.toFixed(0)} ms later`;
    this.done.push(`${name} ${times}`);
  }

  #shuffled(): FaultName[] {
    const names = [...FAULT_NAMES];
    for (let at = names.length - 1; at > 0; at -= 1) {
      const other = Math.floor(this.#random() * (at + 1));
      [names[at], names[other]] = [names[other] as FaultName, names[at] as FaultName];
    }
    return names;
  }
}
