/** Tests leadership and upgrades while nodes run different engine versions. */

import { beforeEach, describe, expect, it } from "vitest";
import { EngineVersions } from "../../src/node/membership/engine-versions.ts";
import { PeerDirectory } from "../../src/node/membership/peer-directory.ts";
import type { ExecuteSink } from "../../src/ports/node-service.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import { Clock, silent } from "./fakes.ts";

const ELECTION_MS = 500;
const MEMBERS = [1, 2, 3];

describe("a node's engine version", () => {
  let clock: Clock;
  let peers: PeerDirectory;
  let role: RaftStatus["role"];
  let leader: number;
  let progress: Partial<ProgressView>[];
  let eligible: boolean;
  let handed: number[];
  let raised: { version: string; sink: ExecuteSink }[];
  let versions: EngineVersions;

  function make(own: string): void {
    versions = new EngineVersions({
      id: 1,
      engineVersion: own,
      electionMs: ELECTION_MS,
      environment: clock.environment,
      logger: silent,
      peers,
      raft: {
        status: () => ({ id: 1, role, leader, configuration: votersOnly(MEMBERS) }) as RaftStatus,
        progress: () => progress as ProgressView[],
        step: (input) => {
          if (input.kind === "eligible") eligible = input.mayLead;
        },
      },
      handOver: (to) => handed.push(to),
      writes: { set: ({ value: version }, sink) => void raised.push({ version, sink }) },
    });
    versions.started();
  }

  beforeEach(() => {
    clock = new Clock();
    peers = new PeerDirectory({ id: 1, advertise: "n1:1", peers: new Map() }, () => {});
    role = "follower";
    leader = 2;
    progress = MEMBERS.map((id) => ({ id, isReachable: true, matchIndex: 5 }));
    eligible = true;
    handed = [];
    raised = [];
  });

  function hello(id: number, engineVersion: string): void {
    const who = { id, clusterId: "c", phase: "formed" as const, members: MEMBERS };
    const rest = { incarnation: `${id}`, seed: null, votesFrom: 0, address: `n${id}:1` };
    peers.hello({ ...who, ...rest, engineVersion });
  }

  function pass(electionTimeouts: number): void {
    for (let at = 0; at < electionTimeouts * 5; at += 1) {
      clock.advance(ELECTION_MS / 5);
      versions.sweep();
    }
  }

  it("a node can become leader if it runs the cluster's engine version or if no version has been set yet", () => {
    make("a");
    expect([versions.mayLead(), eligible, versions.refusal()]).toEqual([true, true, null]);
    versions.applied("a");
    expect([versions.mayLead(), eligible, versions.refusal()]).toEqual([true, true, null]);
  });

  it("a node with a different engine version does not campaign while the leader is running the cluster's version", () => {
    make("b");
    hello(2, "a");
    hello(3, "a");
    versions.applied("a");
    expect([versions.mayLead(), eligible]).toEqual([false, false]);
    expect(versions.refusal()).toMatchObject({ code: "NO_LEADER", outcome: "not-applied" });
    pass(50);
    expect(eligible).toBe(false);
    expect([versions.runsClusterVersion(1), versions.runsClusterVersion(2)]).toEqual([false, true]);
  });

  it("a node with a different engine version campaigns after a period without a leader", () => {
    make("b");
    hello(2, "a");
    hello(3, "a");
    versions.applied("a");
    leader = 0;
    pass(3.5);
    expect(eligible).toBe(false);
    pass(1);
    expect(eligible).toBe(true);
    leader = 2;
    pass(0.2);
    expect(eligible).toBe(false);
  });

  it("a node may campaign immediately if all voters, including disconnected ones, are running the same engine version", () => {
    make("b");
    hello(2, "b");
    hello(3, "b");
    versions.applied("a");
    peers.gone(3);
    expect([versions.mayLead(), eligible]).toEqual([true, true]);
  });

  it("a voter that reports no engine version does not count as running the same version", () => {
    make("b");
    hello(2, "b");
    hello(3, "");
    versions.applied("a");
    expect(versions.mayLead()).toBe(false);
  });

  describe("a leader's engine version", () => {
    beforeEach(() => {
      role = "leader";
      leader = 1;
    });

    it("a leader sets the initial engine version once all voters have reported their versions", () => {
      make("a");
      hello(2, "a");
      pass(1);
      expect(raised).toEqual([]);
      hello(3, "b");
      pass(1);
      // There is no second proposal while the first one is pending.
      expect(raised.map(({ version }) => version)).toEqual(["a"]);
      raised[0]?.sink.done(new Uint8Array(0), 1);
      versions.applied("a");
      pass(5);
      expect(raised).toHaveLength(1);
    });

    it("a leader with a different engine version tries to hand over to each node on the cluster's version in turn", () => {
      make("b");
      hello(2, "a");
      hello(3, "a");
      versions.applied("a");
      pass(5);
      expect(handed.slice(0, 3)).toEqual([2, 3, 2]);
      expect(raised).toEqual([]);
    });

    it("a new leader with a different engine version waits for its followers to respond before handing over", () => {
      make("b");
      hello(2, "a");
      hello(3, "a");
      versions.applied("a");
      versions.sweep();
      expect(handed).toEqual([]);
    });

    it("a leader upgrades the engine version immediately if all voters are running the leader's version", () => {
      make("b");
      hello(2, "b");
      hello(3, "b");
      versions.applied("a");
      expect(raised.map(({ version }) => version)).toEqual(["b"]);
    });

    it("a leader upgrades after a delay if a majority is running its version and no other node can become leader", () => {
      make("b");
      hello(2, "b");
      hello(3, "a");
      peers.gone(3);
      progress = [
        progress[0] ?? {},
        progress[1] ?? {},
        { id: 3, isReachable: false, matchIndex: 5 },
      ];
      versions.applied("a");
      pass(9);
      expect([raised.length, handed.length]).toEqual([0, 0]);
      pass(2);
      expect(raised.map(({ version }) => version)).toEqual(["b"]);
    });

    it("a leader eventually upgrades if a majority is running its version and handovers keep failing", () => {
      make("b");
      hello(2, "b");
      hello(3, "a");
      versions.applied("a");
      pass(20);
      expect([raised.length, handed.includes(3)]).toEqual([0, true]);
      pass(5);
      expect(raised).toHaveLength(1);
    });

    it("a leader never upgrades the engine version without a majority", () => {
      make("b");
      hello(2, "c");
      versions.applied("a");
      pass(100);
      expect(raised).toEqual([]);
    });

    it("a leader retries a failed upgrade of the engine version", () => {
      make("b");
      hello(2, "b");
      hello(3, "b");
      versions.applied("a");
      raised[0]?.sink.failed({} as never);
      pass(0.2);
      expect(raised).toHaveLength(2);
    });

    function upgrade(version: string | undefined, majority: boolean): string {
      let answer = "";
      const sink = {
        done: (now: string, before: string | undefined) => {
          answer = `${before} to ${now}`;
        },
        failed: ({ code, message }: { code: string; message: string }) => {
          answer = `${code} ${message}`;
        },
      };
      versions.upgrade({ version, majority, timeoutMs: 1_000, user: "" }, sink);
      raised.at(-1)?.sink.done(new Uint8Array(0), 1);
      clock.advance(0);
      return answer;
    }

    it("an operator can upgrade to an engine version once all voters are running it, or most of them with --majority", () => {
      make("a");
      versions.applied("a");
      hello(2, "b");
      hello(3, "b");
      expect(upgrade(undefined, false)).toMatch(
        /REFUSED not every voter is running b: node 1 runs a, node 2 runs b, node 3 runs b; .*--majority/,
      );
      expect(upgrade(undefined, true)).toBe("a to b");
      peers.gone(3);
      expect(upgrade("b", true)).toMatch(
        /REFUSED a majority of the voters must run.*node 3 is not connected/,
      );
      hello(3, "c");
      expect(upgrade(undefined, true)).toMatch(/REFUSED the voters are running different versions/);
    });

    it("an upgrade changes nothing if all voters are already running the cluster's engine version", () => {
      make("a");
      versions.applied("a");
      hello(2, "a");
      hello(3, "a");
      expect(upgrade(undefined, false)).toBe("a to a");
      expect(raised).toEqual([]);
    });
  });
});
