/** Tests a node whose process is suspended for a while. */

import { expect, test } from "vitest";
import type { NodeParts } from "../../src/node/config.ts";
import { checkOptions } from "../../src/node/config.ts";
import { Node } from "../../src/node/node.ts";
import type { Environment } from "../../src/ports/environment.ts";
import type { TransportEvents } from "../../src/ports/transport.ts";
import { heartbeat } from "../raft/raft-harness.ts";
import { writeSeed } from "../support/runner/random.ts";
import { FakeEngine, FakeLog, silent } from "./fakes.ts";

const MEMBERS = new Map([1, 2, 3].map((id) => [id, `127.0.0.1:${4000 + id}`]));

class FormedLog extends FakeLog {
  override readonly identity = {
    nodeId: 1,
    incarnation: "1".repeat(32),
    clusterId: "c".repeat(32),
    phase: "formed",
    members: [1, 2, 3],
  } as unknown as FakeLog["identity"];
  override readonly hardState = { currentTerm: 5, votedFor: 2, commitIndex: 0 };
}

/** A clock whose time and timers the test advances separately. */
class HandClock {
  nowMs = 1_000;
  readonly #timers = new Set<{ dueMs: number; run: () => void }>();
  readonly environment: Environment = {
    monotonicMs: () => this.nowMs,
    wallMs: () => this.nowMs,
    random: () => 0.5,
    seed: () => writeSeed(1),
    after: (delayMs, run) => {
      const timer = { dueMs: this.nowMs + delayMs, run };
      this.#timers.add(timer);
      return { cancel: () => void this.#timers.delete(timer) };
    },
    defer: (run) => this.#deferred.push(run),
  };
  readonly #deferred: (() => void)[] = [];

  /** Fires each due timer once, like one turn of the event loop. */
  turn(): void {
    for (const timer of [...this.#timers]) {
      if (timer.dueMs > this.nowMs || !this.#timers.delete(timer)) continue;
      timer.run();
    }
    for (let run = this.#deferred.shift(); run !== undefined; run = this.#deferred.shift()) run();
  }

  advance(ms: number): void {
    for (let passed = 0; passed < ms; passed += 10) {
      this.nowMs += 10;
      this.turn();
    }
  }
}

function aNode() {
  const clock = new HandClock();
  const engine = new FakeEngine();
  let events: TransportEvents | null = null;
  const transport = {
    start: (given: TransportEvents) => {
      events = given;
    },
    setPeers: () => {},
    revoke: () => {},
    send: () => {},
    sendForm: () => {},
    sendFormResult: () => {},
    stop: (done: () => void) => done(),
  };
  const config = checkOptions(
    { id: 1, dir: "-", peers: MEMBERS, advertise: "127.0.0.1:4001" },
    "test",
  );
  const parts = {
    log: new FormedLog(),
    engine,
    transport,
    founding: { remove() {} },
    fetcher: { fetch: () => ({ cancel() {} }) },
  };
  const { environment } = clock;
  const node = new Node(config, { ...parts, environment, logger: silent } as unknown as NodeParts);
  node.start();
  engine.writer.ready(0);
  clock.turn();
  const receive = (): void => {
    events?.messages(2, [heartbeat({ term: 5 })], {
      clockMs: clock.nowMs,
      lowSpace: false,
      incarnation: "",
    });
    clock.turn();
  };
  return { clock, node, receive };
}

test("F7: a node that resumes after being suspended receives its leader's messages before its election timeout expires", () => {
  const { clock, node, receive } = aNode();
  receive();
  clock.advance(300);
  expect(node.status()).toMatchObject({ role: "follower", leader: 2 });
  // Nothing runs for a minute, as if the machine were suspended or the process stopped.
  clock.nowMs += 60_000;
  clock.turn();
  expect(node.status()).toMatchObject({ role: "follower", leader: 2 });
  receive();
  clock.advance(400);
  expect(node.status()).toMatchObject({ role: "follower", leader: 2 });
  // Without messages from the leader, the node campaigns once it has been running for an election
  // timeout.
  clock.advance(2_000);
  expect(node.status().role).not.toBe("follower");
});
