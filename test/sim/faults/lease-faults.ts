/**
 * Replaces a leader while a client reads under its lease. The lease lasts only milliseconds, so
 * independent faults would rarely fall within it.
 */

import { LeaseWitness } from "../../../src/client/call/lease-witness.ts";
import { LEASE_MS, VOTE_DELAY_MS } from "../../../src/model/read-lease.ts";
import { encodeStatement } from "../../../src/wire/statement-codec.ts";
import { demand } from "../checkers/violation.ts";
import type { Host, Life } from "../host.ts";
import type { World } from "../world.ts";
import type { Strike } from "./strike.ts";

export const READ = {
  statement: encodeStatement({ sql: "SELECT value FROM counter WHERE id = ?", args: [0] }),
  consistency: "linearizable",
  atLeast: 0,
  maxStalenessMs: 0,
  timeoutMs: 1_000,
  window: 0,
} as const;
const READS = 40;

/**
 * Cuts the leader off, and makes the others start an election at once. Either the leader's clock
 * may stop, or the client's.
 */
export function deposeLeased(strike: Strike): void {
  const { world, random } = strike;
  const leader = world.hosts.find(
    ({ life, paused }) => !paused && life?.view.raft?.status().role === "leader",
  );
  if (leader?.life == null || world.hosts.length < 2) return;
  const { life } = leader;
  const slowest = (Math.max(...world.hosts.map(rateOf)) * LEASE_MS) / VOTE_DELAY_MS;
  const stopsClient = random.chance(0.3) && rateOf(leader) >= slowest;
  read(strike, life, stopsClient ? 0 : slowest);
  const atMs = 5 + random.next() * 40;
  const others = world.hosts.filter((host) => host !== leader);
  // A node that is cut off early does not confirm the last round, so its votes are not delayed.
  const early = random.pick(others);
  if (random.chance(0.6)) world.network.cutBothWays(leader.id, early.id);
  const transfers = random.chance(0.3);
  if (transfers) {
    const call = { to: random.pick(others).id, timeoutMs: 500 };
    strike.later(atMs - 3, () => {
      if (leader.life === life && !leader.paused)
        life.node.transferLeadership(call, { done() {}, failed() {} });
    });
  }
  strike.later(atMs, () => {
    for (const host of others) {
      world.network.cutBothWays(leader.id, host.id);
      if (!transfers) world.network.reset(leader.id, host.id);
      if (host === early || host.life === null || !random.chance(0.3)) continue;
      world.end(host, "killed");
      world.start(host);
    }
    if (stopsClient || leader.paused || !random.chance(0.4)) return;
    world.pause(leader, "with its clock");
    strike.mend(40 + random.next() * 30, () => world.resume(leader));
  });
  strike.mend(atMs + 150 + random.next() * 300, () => world.network.heal());
}

function rateOf({ clockRate }: Host): number {
  return clockRate;
}

function clockFaults({ coverage }: World): number {
  return coverage.of("clock drifts") + coverage.of("clocks frozen");
}

/**
 * Reads from one node every few milliseconds, and checks that it uses its lease only if it was the
 * latest leader when the read was sent.
 *
 * @param rate the speed of the client's clock
 */
function read(strike: Strike, { node, environment }: Life, rate: number): void {
  const { world, random } = strike;
  const witness = new LeaseWitness();
  const [drifts, faults] = [world.coverage.of("clock drifts"), clockFaults(world)];
  // One of the two clocks must still be accurate enough.
  const isAssumed = () =>
    rate > 0 ? world.coverage.of("clock drifts") === drifts : clockFaults(world) === faults;
  const send = (): void => {
    const sentAtMs = world.scheduler.nowMs * rate;
    const lease = witness.idAt(sentAtMs);
    const { latestTerm } = world.referee.elections;
    const arrive = (): void => {
      if (!isAssumed()) return;
      const { readsLeased } = node.metrics;
      node.query(
        { ...READ, lease },
        {
          chunk: (_rows, _done, served) => {
            if (served.lease !== undefined) witness.granted(served.lease, sentAtMs);
          },
          failed() {},
        },
      );
      if (node.metrics.readsLeased === readsLeased) return;
      world.coverage.add("reads under a lease");
      const { id, term } = node.status();
      demand(term >= latestTerm, "a lease ends before the next election", () => {
        return `node ${id} used its lease of term ${term} after the election of term ${latestTerm}`;
      });
    };
    world.scheduler.after(random.next(), () => environment.run(() => world.guard(arrive)));
  };
  for (let at = 0; at < READS; at += 1) strike.later(3 * at, send);
}
