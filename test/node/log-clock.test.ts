/** Log time is the leader's clock, bounded by the clocks of a majority. */

import { describe, expect, test } from "vitest";
import { CLOCK_TOLERANCE_MS, LogClock } from "../../src/node/time/log-clock.ts";
import type { Environment, Logger } from "../../src/ports/environment.ts";
import { type Configuration, votersOnly } from "../../src/raft/entry.ts";
import { FakeRaft, silent } from "./fakes.ts";

const HOUR_MS = 3_600_000;
const START_MS = Date.UTC(2026, 0, 1);

/**
 * Node 1 is the leader. `ownOffMs` is its clock offset, `peers` reports the other clocks, and
 * `pass` advances true time.
 */
class Bench {
  nowMs = 5_000;
  ownOffMs = 0;
  readonly warnings: unknown[] = [];
  readonly clock: LogClock;
  configuration: Configuration;

  constructor(configuration: Configuration) {
    this.configuration = configuration;
    const logger: Logger = { ...silent, warn: (facts) => this.warnings.push(facts) };
    const environment = { wallMs: () => this.trueMs + this.ownOffMs } as Environment;
    const raft = new FakeRaft(() => ({ role: "leader", configuration: this.configuration }));
    this.clock = new LogClock({ id: 1, environment, logger, raft });
  }

  get trueMs(): number {
    return START_MS + this.nowMs;
  }

  /** Reports the clocks of nodes 2, 3 and so on, given their offsets from true time. */
  peers(...offMs: readonly number[]): this {
    for (const [at, off] of offMs.entries()) {
      this.clock.peerReported(at + 2, this.trueMs + off, this.nowMs);
    }
    return this;
  }

  pass(ms: number): this {
    this.nowMs += ms;
    return this;
  }

  /** Lets the node compare the clocks, then returns log time minus true time. */
  off(): number {
    this.pass(100);
    return this.clock.timeMs(this.nowMs) - this.trueMs;
  }
}

const three = () => new Bench(votersOnly([1, 2, 3]));

describe("log time", () => {
  test("log time equals the leader's clock while that clock is close to those of the majority", () => {
    const bench = three().peers(-40, 15);
    for (const ownOffMs of [0, 300, -300, CLOCK_TOLERANCE_MS - 50]) {
      bench.ownOffMs = ownOffMs;
      expect(bench.off()).toBe(ownOffMs);
    }
    expect(bench.warnings).toEqual([]);
  });

  test("log time stays close to the majority's clocks when the leader's clock jumps forward or backward", () => {
    const bench = three().peers(-40, 15);
    expect(bench.off()).toBe(0);
    bench.ownOffMs = HOUR_MS;
    expect(bench.off()).toBe(15 + CLOCK_TOLERANCE_MS);
    bench.ownOffMs = -HOUR_MS;
    expect(bench.off()).toBe(-40 - CLOCK_TOLERANCE_MS);
    expect(bench.warnings).toEqual([{ offMs: HOUR_MS - 15 }]);
    bench.ownOffMs = 0;
    expect(bench.off()).toBe(0);
  });

  test("log time does not jump between consecutive clock comparisons", () => {
    const bench = three().peers(0, 0);
    expect(bench.off()).toBe(0);
    bench.ownOffMs = HOUR_MS;
    bench.pass(1);
    expect(bench.clock.timeMs(bench.nowMs) - bench.trueMs).toBe(CLOCK_TOLERANCE_MS);
  });

  test("an incorrect clock on a single peer does not affect log time", () => {
    for (const wrong of [HOUR_MS, -HOUR_MS]) expect(three().peers(wrong, 0).off()).toBe(0);
  });

  test("a disconnected peer's last reported time is still taken into account", () => {
    const bench = three()
      .peers(0, 0)
      .pass(2 * HOUR_MS);
    bench.peers(-HOUR_MS);
    bench.ownOffMs = HOUR_MS;
    expect(bench.off()).toBe(CLOCK_TOLERANCE_MS);
  });

  test("log time adjusts when the clocks of a majority of nodes are corrected", () => {
    const bench = three().peers(-HOUR_MS, -HOUR_MS);
    expect(bench.off()).toBe(-HOUR_MS + CLOCK_TOLERANCE_MS);
    expect(bench.peers(0, 0).off()).toBe(0);
  });

  test("log time follows the slower clock with two voters, and the node's own clock with one voter", () => {
    const two = new Bench(votersOnly([1, 2])).peers(0);
    two.ownOffMs = HOUR_MS;
    expect(two.off()).toBe(CLOCK_TOLERANCE_MS);
    const one = new Bench(votersOnly([1]));
    one.ownOffMs = HOUR_MS;
    expect(one.off()).toBe(HOUR_MS);
  });

  test("log time depends only on the voters' clocks, including both halves of a joint configuration", () => {
    const learners = new Bench({ ...votersOnly([1, 2, 3]), learners: [4, 5] });
    expect(learners.peers(0, 0, HOUR_MS, HOUR_MS).off()).toBe(0);
    const joint = new Bench({ ...votersOnly([1, 4, 5]), outgoing: [1, 2, 3] });
    joint.ownOffMs = HOUR_MS;
    expect(joint.peers(0, 0, HOUR_MS, HOUR_MS).off()).toBe(CLOCK_TOLERANCE_MS);
    // A leader that is no longer a voter depends on the voters' clocks.
    const gone = new Bench(votersOnly([2, 3, 4])).peers(0, 0, HOUR_MS);
    gone.ownOffMs = HOUR_MS;
    expect(gone.off()).toBe(CLOCK_TOLERANCE_MS);
  });

  test("log time equals the leader's clock until a majority of the voters have reported their clocks", () => {
    const bench = new Bench(votersOnly([1, 2, 3, 4, 5])).peers(0);
    bench.ownOffMs = HOUR_MS;
    expect(bench.off()).toBe(HOUR_MS);
    bench.clock.peerReported(3, 0, bench.nowMs);
    expect(bench.off()).toBe(HOUR_MS);
    expect(bench.peers(0, 0).off()).toBe(CLOCK_TOLERANCE_MS);
  });

  test("log time is always an integer", () => {
    const bench = three().peers(0.4, 0.4);
    bench.ownOffMs = HOUR_MS;
    bench.pass(0.3);
    expect(Number.isInteger(bench.clock.timeMs(bench.nowMs))).toBe(true);
  });
});

describe("clock skew", () => {
  const messages = ({ clock, nowMs }: Bench) => clock.problems(nowMs).map(({ message }) => message);

  test("the leader reports the node whose clock is skewed, even if that node is the leader itself", () => {
    const bench = new Bench(votersOnly([1, 2, 3])).peers(0, -5_000);
    expect(messages(bench)).toEqual([
      "the clock of node 3 is 5.0 s behind the other nodes' clocks",
    ]);
    bench.ownOffMs = 9_000;
    expect(messages(bench.peers(0, 0))).toEqual([expect.stringMatching(/node 1 is 9.0 s ahead/)]);
  });

  test("one delayed message is not reported as clock skew, but four seconds of delayed messages are", () => {
    const bench = new Bench(votersOnly([1, 2, 3])).peers(0, 0);
    expect(messages(bench.pass(3_000).peers(0, -3_000))).toEqual([]);
    expect(messages(bench.pass(2_000).peers(0, -3_000))).toHaveLength(1);
  });
});
