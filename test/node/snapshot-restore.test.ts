/**
 * Tests replacing a node's database with another node's snapshot, either to catch up or to repair
 * divergence.
 */

import { beforeEach, describe, expect, it } from "vitest";
import { SnapshotRestore } from "../../src/node/snapshot/snapshot-restore.ts";
import type { FetchEvents } from "../../src/ports/snapshot.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import { Clock, FakeEngine, FakeLog, FakeRaft, silent } from "./fakes.ts";

const MARK = { index: 70, term: 3 };
const CONFIGURATION = votersOnly([1, 2, 3, 4]);

let calls: string[];
let fetches: { from: number; atLeast: number; events: FetchEvents }[];
let applicable: number;
let clock: Clock;
let raft: FakeRaft;
let restore: SnapshotRestore;
/** These complete the pending log restart and the pending file replacement. */
let logRestarted: () => void;
let replaced: (error: Error | null) => void;

/** Like the real fetch, this class has a method that depends on `this`. */
class RunningFetch {
  readonly #calls: string[];

  constructor(calls: string[]) {
    this.#calls = calls;
  }

  cancel(): void {
    this.#calls.push("cancel");
  }
}

beforeEach(() => {
  [calls, fetches] = [[], []];
  applicable = 3;
  clock = new Clock();
  raft = new FakeRaft(() => ({ id: 1, leader: 3, configuration: CONFIGURATION }));
  const log = new FakeLog();
  log.terms.push(1, 1, 1, 1, 2);
  log.restart = (...[base, done]: [{ index: number }?, (() => void)?]) => {
    calls.push(`log ${base?.index}`);
    logRestarted = done ?? (() => {});
  };
  const engine = new FakeEngine();
  const step =
    (name: string): FakeEngine["install"] =>
    ({ index }, done) => {
      calls.push(`${name} ${index}`);
      replaced = done;
    };
  engine.install = step("install");
  engine.exchange = step("exchange");
  restore = new SnapshotRestore({
    environment: clock.environment,
    logger: silent,
    log,
    engine,
    fetcher: {
      fetch: (from, atLeast, events) => {
        fetches.push({ from, atLeast, events });
        return new RunningFetch(calls);
      },
    },
    raft,
    driver: {
      get applicableIndex() {
        return applicable;
      },
      suspend: () => calls.push("suspend"),
      resume: (stored) => calls.push(`resume ${stored}`),
    },
    replaced: ({ index }) => calls.push(`replaced ${index}`),
    broken: (error) => calls.push(error.message),
  });
});

describe("catching up", () => {
  const ask = () => restore.catchUp({ from: 3, index: 60, term: 2 });

  it("a node that is catching up requests a snapshot from one peer at a time, trying followers before the leader", () => {
    for (let attempt = 0; attempt < 4; attempt += 1) {
      ask();
      ask();
      fetches.at(-1)?.events.failed("no");
    }
    expect(fetches.map(({ from }) => from)).toEqual([2, 4, 3, 2]);
    expect(fetches.every(({ atLeast }) => atLeast === 60)).toBe(true);
  });

  it("a fetched snapshot is passed to Raft with its own configuration, or with the current one if it has none", () => {
    ask();
    fetches[0]?.events.ready(MARK, null);
    ask();
    fetches[1]?.events.ready(MARK, votersOnly([5]));
    expect(raft.steps).toEqual([
      { kind: "snapshotReady", snapshot: { ...MARK, configuration: CONFIGURATION } },
      { kind: "snapshotReady", snapshot: { ...MARK, configuration: votersOnly([5]) } },
    ]);
    expect(calls).toEqual([]);
  });

  it("for crash safety, installing a snapshot stops the writer, restarts the log, and only then replaces the file", () => {
    restore.install({ ...MARK, configuration: CONFIGURATION });
    expect(calls).toEqual(["suspend", "log 70"]);
    logRestarted();
    expect(calls).toEqual(["suspend", "log 70", "install 70"]);
    replaced(null);
    expect(calls).toEqual(["suspend", "log 70", "install 70", "resume 70", "replaced 70"]);
  });

  it("no snapshot is fetched while another is being installed, because it would overwrite the file", () => {
    restore.install({ ...MARK, configuration: CONFIGURATION });
    ask();
    logRestarted();
    ask();
    expect(fetches).toEqual([]);
    replaced(null);
    ask();
    expect(fetches.length).toBe(1);
  });

  it("the node halts when a snapshot cannot be installed", () => {
    restore.install({ ...MARK, configuration: CONFIGURATION });
    logRestarted();
    replaced(new Error("EIO"));
    expect(calls.at(-1)).toBe("the database cannot be replaced: EIO");
  });

  it("nothing is fetched or reported after the node has stopped", () => {
    ask();
    restore.stop();
    expect(calls).toEqual(["cancel"]);
    fetches[0]?.events.ready(MARK, null);
    ask();
    expect([raft.steps.length, fetches.length]).toEqual([0, 1]);
  });
});

describe("repairing a diverged database", () => {
  beforeEach(() => restore.repair([2, 3], 3));

  it("a diverged database is replaced once the snapshot's entry is committed and durable in the log", () => {
    fetches[0]?.events.ready({ index: 4, term: 1 }, null);
    restore.sweep();
    expect(calls).toEqual([]);
    applicable = 4;
    restore.sweep();
    expect(calls).toEqual(["suspend", "exchange 4"]);
    replaced(null);
    expect(calls).toEqual(["suspend", "exchange 4", "resume 4", "replaced 4"]);
    expect(restore.isRepairing).toBe(false);
  });

  it("another snapshot is fetched if the log does not contain the first snapshot's entry", () => {
    applicable = 5;
    fetches[0]?.events.ready({ index: 4, term: 9 }, null);
    expect(calls).toEqual([]);
    restore.sweep();
    expect(fetches).toHaveLength(2);
  });

  it("a failed repair is retried with the next source after a delay", () => {
    fetches[0]?.events.failed("no");
    restore.sweep();
    expect(fetches).toHaveLength(1);
    clock.advance(600);
    restore.sweep();
    expect(fetches.map(({ from, atLeast }) => [from, atLeast])).toEqual([
      [2, 3],
      [3, 3],
    ]);
  });

  it("catching up interrupts a repair, except while the files are being swapped", () => {
    restore.catchUp({ from: 3, index: 4, term: 1 });
    expect(calls).toEqual(["cancel"]);
    fetches[1]?.events.failed("no");
    clock.advance(600);
    restore.sweep();
    applicable = 4;
    fetches[2]?.events.ready({ index: 4, term: 1 }, null);
    expect(calls.at(-1)).toBe("exchange 4");
    restore.catchUp({ from: 3, index: 4, term: 1 });
    expect(fetches).toHaveLength(3);
  });

  it("the node halts if the files cannot be swapped", () => {
    applicable = 4;
    fetches[0]?.events.ready({ index: 4, term: 1 }, null);
    replaced(new Error("no space"));
    expect(calls.at(-1)).toContain("no space");
    expect(calls.join()).not.toContain("resume");
  });
});
