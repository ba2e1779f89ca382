import { beforeEach, describe, expect, it } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import type { Waiter } from "../../src/node/read/read-gate.ts";
import { Proposals } from "../../src/node/write/proposals.ts";
import type { WriteRequest } from "../../src/node/writer-driver/write-request.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import type { EntryId } from "../../src/raft/entry.ts";
import { Clock, request } from "./fakes.ts";

const bytes = Uint8Array.of(7);

const unique = failure("INTERNAL", "stands for an SQL error");

/** The id that Raft assigns to the next proposal. */
let next: EntryId = { index: 0, term: 0 };
let proposals: Proposals;
let leadership: Pick<RaftStatus, "role" | "currentTerm">;
/** The requests that are waiting for a majority to confirm the leadership. */
let confirming: Waiter[];

beforeEach(() => {
  confirming = [];
  leadership = { role: "leader", currentTerm: 1 };
  proposals = new Proposals({
    raft: {
      propose: () => ({ kind: "accepted", first: next, last: next }),
      status: () => ({ ...leadership, commitIndex: 0, lastIndex: next.index }) as RaftStatus,
    },
    metrics: new NodeMetrics(new Clock().environment),
    notLeader: () => expect.fail("Raft accepts each proposal"),
    barrier: (waiter) => confirming.push(waiter),
  });
});

function propose(at: EntryId, asked: WriteRequest): void {
  next = at;
  proposals.propose(asked, bytes, bytes);
}

function fail(seen: EntryId, asked: WriteRequest): void {
  proposals.respond(asked, { kind: "failure", failure: unique }, seen);
}

describe("responses that wait for Raft", () => {
  it("a write is acknowledged only once its entry is committed", () => {
    const waiting = request();
    propose({ index: 3, term: 1 }, waiting.request);
    proposals.committed(2, () => 1);
    expect(waiting.answer).toBeNull();
    proposals.committed(3, () => 1);
    expect(waiting.answer).toEqual({ result: bytes, index: 3 });
  });

  it("a step of an open transaction reports no index, because the entries that it has seen may be lost", () => {
    const step = request();
    Object.defineProperty(step.request, "isProvisional", { value: true });
    proposals.respond(
      step.request,
      { kind: "answer", result: bytes, index: 0 },
      { index: 3, term: 1 },
    );
    expect(step.answer).toEqual({ result: bytes, index: 0 });
  });

  it("an SQL error is returned only once all entries that the statement may have seen are committed", () => {
    const [write, error] = [request(), request()];
    propose({ index: 3, term: 1 }, write.request);
    fail({ index: 3, term: 1 }, error.request);
    proposals.committed(2, () => 1);
    expect(error.answer).toBeNull();
    propose({ index: 4, term: 1 }, request().request);
    proposals.committed(4, () => 1);
    expect([error.answer, confirming]).toEqual([unique, []]);
  });

  it("an unlogged response needs confirmed leadership if only entries from before its request are committed", () => {
    const error = request();
    propose({ index: 3, term: 1 }, request().request);
    fail({ index: 3, term: 1 }, error.request);
    // The acknowledgements may have been delayed until after a new leader committed other writes.
    proposals.committed(3, () => 1);
    expect([error.answer, confirming.length]).toEqual([null, 1]);
  });

  it.each([
    ["leader", 1, { code: unique.code }],
    ["follower", 1, { code: "LEADERSHIP_LOST", outcome: "not-applied" }],
    ["follower", 2, { code: "LEADERSHIP_LOST", outcome: "not-applied" }],
    ["leader", 3, { code: "LEADERSHIP_LOST", outcome: "not-applied" }],
  ] as const)(
    "an unlogged response from term 1 needs the same leadership after the barrier: %s in term %i",
    (role, currentTerm, expected) => {
      const [atOnce, afterCommit] = [request(), request()];
      fail({ index: 0, term: 1 }, atOnce.request);
      propose({ index: 3, term: 1 }, request().request);
      fail({ index: 3, term: 1 }, afterCommit.request);
      proposals.committed(3, () => 1);
      leadership = { role, currentTerm };
      for (const waiter of confirming) waiter.admit(0);
      expect([atOnce.answer, afterCommit.answer]).toMatchObject([expected, expected]);
    },
  );

  it("a refusal waits for Raft, because uncommitted rows or tables may have caused it", () => {
    const waiting = request();
    propose({ index: 3, term: 1 }, request().request);
    const refusal = { kind: "failure", failure: failure("REFUSED", "") } as const;
    proposals.respond(waiting.request, refusal, { index: 3, term: 1 });
    expect(waiting.answer).toBeNull();
    proposals.leadershipLost();
    expect(waiting.answer).toMatchObject({ code: "LEADERSHIP_LOST", outcome: "not-applied" });
  });

  it("an invalid argument waits for Raft if it comes from a procedure, which may have read uncommitted data", () => {
    const batch = request();
    const call = request(1_000, { kind: "batch", batch: bytes, isCall: true });
    const invalid = { kind: "failure", failure: failure("INVALID_ARGUMENT", "") } as const;
    for (const each of [batch, call])
      proposals.respond(each.request, invalid, { index: 3, term: 1 });
    expect([batch.answer, call.answer]).toEqual([invalid.failure, null]);
  });

  it("D6: a deposed leader's write is applied if the entry committed at its index has the same term", () => {
    const waiting = request();
    propose({ index: 3, term: 1 }, waiting.request);
    proposals.leadershipLost();
    expect(waiting.answer).toBeNull();
    proposals.committed(5, () => 1);
    expect(waiting.answer).toEqual({ result: bytes, index: 3 });
  });

  it("D6: a deposed leader's write is not applied if an entry from another term is committed at its index", () => {
    const waiting = request();
    propose({ index: 3, term: 1 }, waiting.request);
    proposals.leadershipLost();
    proposals.committed(2, () => 1);
    expect(waiting.answer).toBeNull();
    proposals.committed(3, () => 2);
    expect(waiting.answer).toMatchObject({ code: "LEADERSHIP_LOST", outcome: "not-applied" });
  });

  it("a deposed leader discards responses that were based on its uncommitted transaction", () => {
    const waiting = request();
    fail({ index: 3, term: 1 }, waiting.request);
    proposals.leadershipLost();
    expect(waiting.answer).toMatchObject({ code: "LEADERSHIP_LOST", outcome: "not-applied" });
  });

  it("writes from an earlier term do not delay responses in a new term", () => {
    const [old, fresh] = [request(), request()];
    propose({ index: 9, term: 1 }, old.request);
    proposals.leadershipLost();
    propose({ index: 5, term: 3 }, fresh.request);
    proposals.committed(5, () => 3);
    expect(fresh.answer).toEqual({ result: bytes, index: 5 });
    expect(old.answer).toBeNull();
  });

  it("a deposed leader that receives no further updates reports an unknown outcome, so the client asks the next leader", () => {
    const waiting = request();
    propose({ index: 3, term: 1 }, waiting.request);
    proposals.leadershipLost();
    proposals.expire(499);
    expect(waiting.answer).toBeNull();
    proposals.expire(500);
    expect(waiting.answer).toMatchObject({ code: "LEADERSHIP_LOST", outcome: "unknown" });
    expect(proposals.requests().length).toBe(0);
  });

  it("at the deadline, a proposed write fails with an unknown outcome and an unlogged request fails as not applied", () => {
    const [write, error, orphan] = [request(100), request(100), request(100)];
    propose({ index: 2, term: 1 }, orphan.request);
    proposals.leadershipLost();
    propose({ index: 3, term: 2 }, write.request);
    fail({ index: 3, term: 2 }, error.request);
    proposals.expire(99);
    expect(write.answer).toBeNull();
    proposals.expire(100);
    expect(write.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "unknown" });
    expect(orphan.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "unknown" });
    expect(error.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
    expect(proposals.requests().length).toBe(0);
  });
});
