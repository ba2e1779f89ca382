/**
 * The cost and speed of the change feed, beside PostgreSQL's logical replication. The systems and
 * their modes take turns, and each figure is the median of the rounds.
 */

import { withResolvers } from "../../src/std/with-resolvers.ts";
import { balsa, type FeedSystem, postgres } from "./changes-systems.ts";
import { closedLoop, median, rounded } from "./measure.ts";
import { findPostgres } from "./service/postgres.ts";
import type { Settings } from "./settings.ts";

const ROUNDS = 5;
const CALLERS = 64;
const SECONDS = 2;
const LATENCY_WRITES = 50;

type Figures = { [name: string]: number };

export async function changes(settings: Settings, print: (figure: object) => void): Promise<void> {
  const stops: (() => Promise<unknown>)[] = [];
  const defer = (stop: () => Promise<unknown>) => void stops.unshift(stop);
  try {
    const systems = new Map([["balsa", await balsa(defer)]]);
    const bin = settings.service.withPostgres ? findPostgres() : null;
    if (bin !== null) systems.set("postgres", await postgres(bin, defer));
    const rounds = new Map([...systems.keys()].map((name) => [name, [] as Figures[]]));
    for (let round = 0; round < ROUNDS; round += 1)
      for (const [name, system] of systems) rounds.get(name)?.push(await measure(system));
    for (const [system, all] of rounds)
      for (const name of Object.keys(all[0] ?? {})) {
        const values = all.map((figures) => rounded(figures[name] ?? 0));
        print({ metric: `changes ${name}`, system, median: median(values), rounds: values });
      }
  } finally {
    for (const stop of stops) await stop();
  }
}

async function measure(system: FeedSystem): Promise<Figures> {
  let [written, received] = [0, 0];
  let caughtUp = (): void => {};
  const insert = () => system.insert().then(() => (written += 1));
  const rate = async () => (await closedLoop(CALLERS, SECONDS, insert)).perSecond;
  const count = (more: number) => {
    received += more;
    if (received >= written) caughtUp();
  };
  const untilCaughtUp = () =>
    received >= written ? undefined : new Promise<void>((resolve) => (caughtUp = resolve));

  await system.follow(null);
  const noFeedPerSecond = await rate();
  await system.follow("event");
  const unfollowedPerSecond = await rate();
  await system.follow("comment");
  written = 0;
  const followedPerSecond = await rate();
  // A longer backlog keeps the consumer's start from dominating the figure.
  await closedLoop(CALLERS, 2 * SECONDS, insert);
  const startMs = performance.now();
  const stop = await system.consume(count);
  await untilCaughtUp();
  const catchUpPerSecond = (1000 * written) / (performance.now() - startMs);
  const consumedPerSecond = await rate();
  await untilCaughtUp();
  const waitMs = await latency(system, (seen) => (caughtUp = seen));
  await stop();
  const figures = { noFeedPerSecond, unfollowedPerSecond, followedPerSecond, consumedPerSecond };
  if (system.watch === undefined) return { ...figures, catchUpPerSecond, waitMs };

  const first = withResolvers<void>();
  let changed = first.resolve;
  const stopWatch = system.watch(() => changed());
  await first.promise;
  const liveQueryMs = await latency(system, (seen) => (changed = seen));
  await stopWatch();
  return { ...figures, catchUpPerSecond, waitMs, liveQueryMs };
}

/** Returns the median time from the start of a write until it has been seen. */
async function latency(system: FeedSystem, expect: (seen: () => void) => void): Promise<number> {
  const times: number[] = [];
  for (let turn = 0; turn < LATENCY_WRITES; turn += 1) {
    const { promise, resolve } = withResolvers<number>();
    expect(() => resolve(performance.now()));
    const startMs = performance.now();
    await system.insert();
    times.push((await promise) - startMs);
    // A live query pauses after each result.
    await new Promise((done) => setTimeout(done, 15));
  }
  return median(times);
}
