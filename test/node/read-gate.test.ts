import { beforeEach, describe, expect, it, vi } from "vitest";
import type { Failure } from "../../src/model/errors.ts";
import { failure } from "../../src/model/errors.ts";
import type { Consistency } from "../../src/model/statement.ts";
import { ReadGate, type Waiter } from "../../src/node/read/read-gate.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import type { QueryRequest } from "../../src/wire/generated/messages.ts";
import type { SimEnvironment } from "../sim/environment.ts";
import { Clock } from "./fakes.ts";

interface TestWaiter extends Waiter {
  lagMs: number | null;
  failure: Failure | null;
}

function waiter(deadlineAtMs = 1_000_000): TestWaiter {
  const waiting: TestWaiter = {
    deadlineAtMs,
    cancelled: false,
    lagMs: null,
    failure: null,
    admit: (lagMs) => {
      waiting.lagMs = lagMs;
    },
    refuse: (failure) => {
      waiting.failure = failure;
    },
  };
  return waiting;
}

function read(consistency: Consistency, more: Partial<QueryRequest> = {}): QueryRequest {
  return {
    statement: new Uint8Array(0),
    consistency,
    atLeast: 0,
    maxStalenessMs: 0,
    timeoutMs: 0,
    window: 0,
    ...more,
  };
}

describe("the read gate", () => {
  let clock: Clock;
  let gate: ReadGate;
  let contexts: number[];
  let leader: boolean;
  let applied: number;
  let demanded: number[];
  let overdue: number;
  let taken: number;
  let complete: number;

  beforeEach(() => {
    clock = new Clock();
    contexts = [];
    leader = true;
    applied = 5;
    demanded = [];
    taken = 0;
    complete = Infinity;
    overdue = 0;
    gate = new ReadGate({
      environment: clock.environment,
      config: { electionMs: 1_000, readLease: true },
      clusterId: () => "ours",
      raft: {
        status: () => ({ role: "follower" }) as RaftStatus,
        readIndex: (context) => {
          if (!leader) return "refused";
          contexts.push(context);
          return "accepted";
        },
      },
      driver: {
        get readable() {
          return applied;
        },
        revealed: 0,
        isApplyingLongWrite: false,
        completeThrough: (database) => (database === "lent" ? complete : Infinity),
        demand: (index) => demanded.push(index),
        demandCommitted: () => {},
        recordRead: (isStale) => {
          if (isStale) taken += 1;
          return overdue;
        },
      },
    });
  });

  it("a linearizable read waits until its read index is confirmed and applied", () => {
    const waiting = waiter();
    gate.admit(read("linearizable"), waiting);
    clock.advance(1);
    expect(waiting.lagMs).toBeNull();
    gate.readStates([{ context: contexts[0] ?? 0, index: 7 }]);
    expect(waiting.lagMs).toBeNull();
    expect(demanded).toEqual([7]);
    applied = 7;
    gate.applied(7);
    expect(waiting.lagMs).not.toBeNull();
  });

  it("a read of a lent database waits for its side writer, and other reads do not", () => {
    const lent = Object.assign(waiter(), { database: "lent" });
    const other = Object.assign(waiter(), { database: "other" });
    complete = 3;
    for (const each of [lent, other]) gate.admit(read("session", { atLeast: 5 }), each);
    expect(lent.lagMs).toBeNull();
    expect(other.lagMs).not.toBeNull();
    complete = Infinity;
    gate.applied(5);
    expect(lent.lagMs).not.toBeNull();
  });

  it("a stale read waits for overdue entries, but only until the next sweep", () => {
    const [first, second] = [waiter(), waiter()];
    overdue = 6;
    gate.admit(read("stale"), first);
    expect(first.lagMs).toBeNull();
    applied = 6;
    gate.applied(6);
    expect(first.lagMs).not.toBeNull();
    overdue = 7;
    gate.admit(read("stale"), second);
    clock.advance(50);
    expect(second.lagMs).not.toBeNull();
  });

  it("reads from the same event loop turn share a confirmation round, but a later read gets its own (B3)", () => {
    const [first, second, third] = [waiter(), waiter(), waiter()];
    gate.admit(read("linearizable"), first);
    gate.admit(read("linearizable"), second);
    clock.advance(1);
    gate.admit(read("linearizable"), third);
    clock.advance(1);
    expect(contexts).toHaveLength(2);
    gate.readStates([{ context: contexts[0] ?? 0, index: 5 }]);
    expect(first.lagMs).not.toBeNull();
    expect(second.lagMs).not.toBeNull();
    expect(third.lagMs).toBeNull();
  });

  it("a round whose messages are lost is retried with a new context (B2)", () => {
    const waiting = waiter();
    gate.admit(read("linearizable"), waiting);
    clock.advance(500);
    expect(contexts.length).toBeGreaterThan(1);
    expect(new Set(contexts).size).toBe(contexts.length);
    gate.readStates([{ context: contexts[0] ?? 0, index: 5 }]);
    expect(waiting.lagMs).toBeNull();
    gate.readStates([{ context: contexts[contexts.length - 1] ?? 0, index: 5 }]);
    expect(waiting.lagMs).not.toBeNull();
  });

  it("dropped reads are retried in a new round once a leader is elected", () => {
    const waiting = waiter();
    gate.admit(read("linearizable"), waiting);
    clock.advance(1);
    leader = false;
    gate.readsDropped(contexts);
    clock.advance(200);
    leader = true;
    clock.advance(200);
    expect(contexts.length).toBeGreaterThan(1);
    gate.readStates([{ context: contexts[contexts.length - 1] ?? 0, index: 5 }]);
    expect(waiting.lagMs).not.toBeNull();
  });

  it("reads are rejected after a period without a leader, so that the caller can try another node", () => {
    leader = false;
    const waiting = waiter();
    gate.admit(read("linearizable"), waiting);
    clock.advance(2_000);
    expect(waiting.failure?.code).toBe("NO_LEADER");
  });

  it("a read is rejected once its deadline has passed", () => {
    const waiting = waiter(200);
    gate.admit(read("linearizable"), waiting);
    clock.advance(400);
    expect(waiting.failure?.code).toBe("DEADLINE_EXCEEDED");
  });

  it("while log application is paused, reads that need unapplied entries are rejected and other reads are served", () => {
    const [early, late, now] = [waiter(), waiter(), waiter()];
    gate.admit(read("session", { atLeast: 6 }), early);
    gate.applyPaused(failure("NO_SPACE", "the disk is full"));
    expect(early.failure).toMatchObject({ code: "NOT_SERVING" });
    gate.admit(read("session", { atLeast: 6 }), late);
    expect(late.failure).toBeNull();
    clock.advance(0);
    expect(late.failure?.message).toMatch(
      /log entry 6 cannot be applied on this node now: the disk is full/,
    );
    gate.admit(read("session", { atLeast: 5 }), now);
    expect(now.lagMs).not.toBeNull();
    gate.applyPaused(null);
    const again = waiter();
    gate.admit(read("session", { atLeast: 6 }), again);
    clock.advance(0);
    expect(again.failure).toBeNull();
    applied = 6;
    gate.applied(6);
    expect(again.lagMs).not.toBeNull();
  });

  it("a read is served once its index is readable, even if the index has not been applied", () => {
    const waiting = waiter();
    gate.admit(read("session", { atLeast: 6 }), waiting);
    applied = 6;
    clock.advance(100);
    expect(waiting.lagMs).not.toBeNull();
  });

  it("a session read waits only for its own index", () => {
    const [behind, ready] = [waiter(), waiter()];
    gate.admit(read("session", { atLeast: 5 }), ready);
    gate.admit(read("session", { atLeast: 6 }), behind);
    expect(ready.lagMs).not.toBeNull();
    expect(behind.lagMs).toBeNull();
    gate.applied(6);
    expect(behind.lagMs).not.toBeNull();
    expect(contexts).toEqual([]);
  });

  it("an unbounded stale read is admitted immediately", () => {
    const waiting = waiter();
    gate.admit(read("stale"), waiting);
    expect(waiting.lagMs).toBe(-1);
    expect(taken).toBe(1);
  });

  it("a bounded stale read is admitted if the last confirmation is recent enough, and otherwise triggers a new one", () => {
    const first = waiter();
    gate.admit(read("stale", { maxStalenessMs: 500 }), first);
    clock.advance(1);
    expect(contexts).toHaveLength(1);
    gate.readStates([{ context: contexts[0] ?? 0, index: 5 }]);
    expect(first.lagMs).not.toBeNull();
    clock.advance(400);
    const second = waiter();
    gate.admit(read("stale", { maxStalenessMs: 500 }), second);
    expect(second.lagMs).toBeGreaterThanOrEqual(400);
    clock.advance(200);
    const third = waiter();
    gate.admit(read("stale", { maxStalenessMs: 500 }), third);
    expect(third.lagMs).toBeNull();
  });

  it.each([
    ["the monotonic clock stops", (clocks: SimEnvironment) => clocks.freeze()],
    [
      "the wall clock is set back",
      (clocks: SimEnvironment) => Object.assign(clocks, { wallOffsetMs: -60_000 }),
    ],
  ])("a staleness bound holds if %s", (_, disturb) => {
    gate.confirm();
    gate.readStates([{ context: contexts[0] ?? 0, index: 5 }]);
    clock.advance(100);
    disturb(clock.environment as SimEnvironment);
    clock.advance(6_000);
    const [tight, loose] = [waiter(), waiter()];
    gate.admit(read("stale", { maxStalenessMs: 2_000 }), tight);
    gate.admit(read("stale", { maxStalenessMs: 7_000 }), loose);
    expect(tight.lagMs).toBeNull();
    expect(loose.lagMs).toBeGreaterThan(6_000);
  });

  it("a node can serve bounded stale reads after losing its leader, even if it has never served a read", () => {
    gate.confirm();
    gate.readStates([{ context: contexts[0] ?? 0, index: 5 }]);
    leader = false;
    clock.advance(1_000);
    gate.confirm();
    const [fresh, old] = [waiter(), waiter()];
    gate.admit(read("stale", { maxStalenessMs: 60_000 }), fresh);
    expect(fresh.lagMs).toBeGreaterThanOrEqual(1_000);
    gate.admit(read("stale", { maxStalenessMs: 500 }), old);
    expect(old.lagMs).toBeNull();
  });

  it("reads are served on a link where every round takes longer than the first timeout", () => {
    const slow = waiter();
    gate.admit(read("linearizable"), slow);
    clock.advance(400);
    expect(contexts).toHaveLength(2);
    clock.advance(450);
    gate.readStates([{ context: contexts[1] ?? 0, index: 5 }]);
    expect(slow.lagMs).not.toBeNull();
  });

  it("a round may take up to two election timeouts", () => {
    const far = { ...waiter(), deadlineAtMs: Number.POSITIVE_INFINITY, admit: vi.fn() };
    gate.admit(read("linearizable"), far);
    for (let ms = 0; contexts.length < 4 && ms < 5_000; ms += 10) clock.advance(10);
    clock.advance(1_900);
    gate.readStates([{ context: contexts[3] ?? 0, index: 5 }]);
    expect(far.admit).toHaveBeenCalled();
  });

  it("a confirmation's age is measured from the start of its round, however late the response arrives (P7)", () => {
    const first = waiter();
    gate.admit(read("linearizable"), first);
    clock.advance(200);
    gate.readStates([{ context: contexts[0] ?? 0, index: 5 }]);
    expect(first.lagMs).toBeGreaterThanOrEqual(199);
    const second = waiter();
    gate.admit(read("stale", { maxStalenessMs: 150 }), second);
    expect(second.lagMs).toBeNull();
  });

  it("a session read does not count as a confirmation that the node is up to date", () => {
    gate.admit(read("session", { atLeast: 6 }), waiter());
    gate.applied(6);
    const stale = waiter();
    gate.admit(read("stale"), stale);
    expect(stale.lagMs).toBe(-1);
  });
});
