import { beforeEach, describe, expect, it } from "vitest";
import { Failover } from "../../src/node/consensus/failover.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { votersOnly } from "../../src/raft/entry.ts";
import { Clock } from "./fakes.ts";

describe("failover after the leader dies", () => {
  let clock: Clock;
  let status: RaftStatus;
  let campaigns: number[];
  let failover: Failover;
  let mayLead: boolean;

  beforeEach(() => {
    clock = new Clock();
    campaigns = [];
    mayLead = true;
    status = {
      id: 2,
      role: "follower",
      currentTerm: 4,
      votedFor: 1,
      leader: 1,
      commitIndex: 5,
      lastIndex: 5,
      lastTerm: 4,
      isStalled: false,
      configuration: votersOnly([1, 2, 3]),
    };
    failover = watch(2);
  });

  function watch(id: number): Failover {
    return new Failover({
      id,
      environment: clock.environment,
      raft: {
        status: () => status,
        step: ({ kind }) => {
          if (kind === "forgetLeader") status = { ...status, leader: 0 };
          if (kind === "campaign") campaigns.push(clock.scheduler.nowMs);
        },
      },
      mayLead: () => mayLead,
    });
  }

  it("a follower that loses its connection to the leader campaigns well before the election timeout", () => {
    failover.disconnected(1);
    expect(status.leader).toBe(0);
    clock.advance(100);
    expect(campaigns).toHaveLength(1);
    expect(campaigns[0]).toBeLessThan(50);
  });

  it("two followers do not campaign at the same moment", () => {
    const other = watch(3);
    failover.disconnected(1);
    status = { ...status, leader: 1 };
    other.disconnected(1);
    clock.advance(200);
    expect(campaigns).toHaveLength(2);
    expect((campaigns[1] ?? 0) - (campaigns[0] ?? 0)).toBeGreaterThanOrEqual(20);
  });

  it("a follower ignores the failure of another follower", () => {
    failover.disconnected(3);
    clock.advance(1_000);
    expect(status.leader).toBe(1);
    expect(campaigns).toEqual([]);
  });

  it("a follower cancels its campaign when it hears from a leader again", () => {
    failover.disconnected(1);
    status = { ...status, leader: 1 };
    failover.changed(status);
    clock.advance(1_000);
    expect(campaigns).toEqual([]);
  });

  it("a rejected pre-vote is retried as long as connections to the dead leader are being refused", () => {
    failover.disconnected(1);
    clock.advance(100);
    failover.refused(1);
    clock.advance(100);
    failover.refused(3);
    clock.advance(100);
    expect(campaigns).toHaveLength(2);
  });

  it("an unanswered pre-vote is retried as long as connections to the leader are being refused", () => {
    failover.disconnected(1);
    clock.advance(100);
    status = { ...status, role: "preCandidate" };
    failover.refused(1);
    clock.advance(100);
    expect(campaigns).toHaveLength(2);
    status = { ...status, role: "candidate" };
    failover.refused(1);
    clock.advance(100);
    expect(campaigns).toHaveLength(2);
  });

  it("a node that has voted for a new candidate does not campaign against it", () => {
    status = { ...status, votedFor: 3 };
    failover.disconnected(1);
    clock.advance(100);
    expect(campaigns).toHaveLength(1);
    status = { ...status, currentTerm: 5 };
    failover.refused(1);
    clock.advance(100);
    expect(campaigns).toHaveLength(1);
  });

  it("a node that is not eligible for leadership does not campaign", () => {
    mayLead = false;
    failover.disconnected(1);
    clock.advance(1_000);
    expect(campaigns).toEqual([]);
  });
});
