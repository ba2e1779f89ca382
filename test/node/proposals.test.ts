import { beforeEach, describe, expect, it } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import { Proposals } from "../../src/node/write/proposals.ts";
import type { WriteRequest } from "../../src/node/writer-driver/write-request.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import type { EntryId } from "../../src/raft/entry.ts";
import { Clock, request } from "./fakes.ts";

const bytes = Uint8Array.of(7);

const unique = failure("INTERNAL", "stands for an SQL error");

/** The id that Raft assigns to the next proposal. */
let next: EntryId;
let proposals: Proposals;

beforeEach(() => {
  proposals = new Proposals({
    raft: {
      propose: () => ({ kind: "accepted", first: next, last: next }),
      status: () => ({ commitIndex: 0 }) as RaftStatus,
    },
    metrics: new NodeMetrics(new Clock().environment),
    notLeader: () => expect.fail("Raft accepts each proposal"),
    barrier: () => expect.fail("an entry is pending, so no round is needed"),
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

  it("an SQL error is returned only once all entries that the statement may have seen are committed", () => {
    const [write, error] = [request(), request()];
    propose({ index: 3, term: 1 }, write.request);
    fail({ index: 3, term: 1 }, error.request);
    expect(error.answer).toBeNull();
    proposals.committed(3, () => 1);
    expect(error.answer).toEqual(unique);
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
