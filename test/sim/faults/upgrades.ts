/** Rolling upgrades and downgrades of nodes, with changes of the cluster's engine version. */

import { isBalsaCode } from "../../../src/model/errors.ts";
import { FIRST_ENGINE } from "../world.ts";
import { anyHost, type Strike } from "./strike.ts";

const OTHER_ENGINE = "engine 2";
const TIMEOUT_MS = 1_500;

/** Restarts one or all nodes with a different version, and often requests a cluster upgrade. */
export function upgrade(strike: Strike): void {
  const { world, random } = strike;
  const first = anyHost(strike);
  const to = first.engineVersion === FIRST_ENGINE ? OTHER_ENGINE : FIRST_ENGINE;
  const all = random.chance(0.4) ? world.hosts : [first];
  for (const [at, host] of all.entries()) {
    strike.later(at * (100 + random.next() * 900), () => {
      if (host.engineVersion === to) return;
      world.coverage.add("programs replaced");
      host.engineVersion = to;
      world.note(host, `is to run ${to}`);
      if (host.life === null) return;
      world.end(host, random.chance(0.8) ? "killed" : "power cut");
      strike.mend(20 + random.next() * 600, () => world.start(host));
    });
  }
  if (random.chance(0.6)) strike.later(random.next() * 3_000, () => ask(strike, to));
}

function ask({ world, random }: Strike, version: string): void {
  const leader = world.running.find(({ view }) => view.raft?.status().role === "leader");
  if (leader === undefined) return;
  const call = {
    version: random.chance(0.5) ? version : undefined,
    majority: random.chance(0.7),
    timeoutMs: TIMEOUT_MS,
    user: "",
  };
  world.guard(() => {
    leader.node.upgrade(call, {
      done: () => world.coverage.add("upgrades requested"),
      failed: ({ code, message }) => {
        if (!isBalsaCode(code)) throw new Error(`an operator received ${code}: ${message}`);
      },
    });
  });
}
