import { beforeEach, describe, expect, it } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { NO_OWNER, WriteRequest } from "../../src/node/writer-driver/write-request.ts";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import { type EntryId, votersOnly } from "../../src/raft/entry.ts";
import { Deque } from "../../src/std/deque.ts";
import {
  Clock,
  EMPTY_STATE,
  FakeEngine,
  FakeLog,
  type FakeWriter,
  makeDriver,
  request,
} from "./fakes.ts";

const notLeader = failure("NOT_LEADER", "node 2 leads");

describe("the writer driver", () => {
  let clock: Clock;
  let log: FakeLog;
  let engine: FakeEngine;
  let driver: WriterDriver;
  let refuse: boolean;
  let proposed: WriteRequest[];
  let observed: { request: WriteRequest; seen: EntryId }[];
  let applied: number[];
  let broken: string[];
  let rests: boolean[];
  let isLow: boolean;
  let mismatches: number[];

  beforeEach(() => {
    clock = new Clock();
    log = new FakeLog();
    engine = new FakeEngine();
    refuse = false;
    proposed = [];
    observed = [];
    applied = [];
    broken = [];
    rests = [];
    isLow = false;
    mismatches = [];
    driver = makeDriver(
      { engine, log, clock },
      {
        propose: (request) => {
          if (refuse) return null;
          proposed.push(request);
          log.terms.push(2);
          return { index: log.lastIndex(), term: 2 };
        },
        respond: (request, _outcome, seen) => observed.push({ request, seen }),
        applied: (index) => applied.push(index),
        diverged: ({ index }) => mismatches.push(index),
        paused: (why) => rests.push(why !== null),
        isLowOnSpace: () => isLow,
        broken: (error) => broken.push(error.message),
      },
    );
  });

  /** Makes the node the leader of term 2, with its no-op applied as entry 1. */
  function lead(): void {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(2);
    driver.lead({ index: 1, term: 2 });
    driver.applicable(1);
    engine.writer.events.applied({ index: 1, term: 2 }, null);
  }

  it("a new writer is not sent entries that its database already has, even if an event handler demands entries", () => {
    driver = makeDriver({ engine, log, clock }, { settings: () => driver.expedite() });
    driver.start(() => {});
    engine.writer.ready(0);
    driver.suspend();
    log.terms.push(1, 1, 1);
    driver.applicable(3);
    driver.resume(2);
    engine.writer.ready(2);
    expect(engine.writer.applies.flat().map(({ index }) => index)).toEqual([3]);
  });

  it("a procedure call is stopped at its own time limit, which starts when the procedures have been loaded", () => {
    lead();
    const call = request(1_000_000, { kind: "batch", batch: Uint8Array.of(1), isCall: true });
    driver.leader.submit(call.request);
    clock.advance(5_000);
    engine.writer.events.proceduresLoaded?.(null);
    clock.advance(2_000);
    expect(call.answer).toBeNull();
    clock.advance(200);
    expect(call.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
  });

  it("a call that times out during the import of the procedures does not replace the writer", () => {
    lead();
    const { writer } = engine;
    const call = request(1_000, { kind: "batch", batch: Uint8Array.of(1), isCall: true });
    driver.leader.submit(call.request);
    clock.advance(5_000);
    expect(call.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "unknown" });
    writer.events.proceduresLoaded?.(null);
    clock.advance(1_000);
    expect(engine.writer).toBe(writer);
    // The procedure's own time limit still applies.
    clock.advance(1_200);
    expect(engine.writer).not.toBe(writer);
  });

  it("a settings change overtakes queued writes and interrupts a statement that is hogging the writer", () => {
    lead();
    const { call } = request().request;
    const submit = (id: number, action = call.action) => {
      const sink = { done() {}, failed() {} };
      driver.leader.submit(new WriteRequest(id, { ...call, action }, Infinity, sink, NO_OWNER));
    };
    submit(1);
    submit(2);
    submit(3, { kind: "setting", setting: { name: "a", value: "b" } });
    const busy = engine.writer;
    // Wait for at most half the default deadline of an administrative call.
    for (let step = 0; step < 100 && engine.writer === busy; step += 1) clock.advance(50);
    expect(engine.writer).not.toBe(busy);
    engine.writer.ready(1);
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([3]);
  });

  it("writes that the writer defers are executed after the COMMIT, in their original order", () => {
    lead();
    const { call } = request().request;
    const sink = { done() {}, failed() {} };
    for (const id of [1, 2, 3])
      driver.leader.submit(new WriteRequest(id, call, Infinity, sink, NO_OWNER));
    clock.advance(1_000);
    driver.leader.submit(new WriteRequest(4, call, Infinity, sink, NO_OWNER));
    for (const id of [1, 2, 3]) engine.writer.events.executed(id, { kind: "needsCommit" });
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([1, 2, 3, 1, 2, 3, 4]);
  });

  it("a leader executes no requests until the no-op for its term has been applied", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(2);
    driver.lead({ index: 1, term: 2 });
    driver.leader.submit(request().request);
    expect(engine.writer.jobs).toHaveLength(0);
    driver.applicable(1);
    expect(engine.writer.jobs).toHaveLength(0);
    engine.writer.events.applied({ index: 1, term: 2 }, null);
    expect(engine.writer.jobs).toHaveLength(1);
  });

  it("SQLite commits only entries that Raft has committed and this node has stored", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    clock.advance(10);
    expect(engine.writer.commits).toEqual([]);
    driver.applicable(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
  });

  it.for([
    ["serves reads", 3],
    ["serves no reads", 10],
  ] as const)(
    "a leader that %s delays a COMMIT for %i ms so that the next write can share it",
    ([state, delayMs]) => {
      if (state === "serves reads") driver.recordRead(false);
      lead();
      for (const at of [2, 3]) {
        driver.leader.submit(request().request);
        engine.writer.proposal(at - 2);
        driver.applicable(at);
        clock.advance(1);
      }
      clock.advance(delayMs - 3);
      expect(engine.writer.commits).toEqual([]);
      clock.advance(1);
      expect(engine.writer.commits).toEqual([{ index: 3, term: 2 }]);
    },
  );

  it("a delayed COMMIT is sent immediately when a read needs it or is being confirmed", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.applicable(2);
    driver.demand(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    driver.leader.submit(request().request);
    engine.writer.proposal(1);
    driver.applicable(3);
    driver.demandCommitted();
    expect(engine.writer.commits).toEqual([
      { index: 2, term: 2 },
      { index: 3, term: 2 },
    ]);
  });

  it("a delayed COMMIT is sent immediately when a transaction begins", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.applicable(2);
    driver.leader.submit(request(1_000_000, { kind: "begin", batch: new Uint8Array(0) }).request);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(engine.writer.jobs).toHaveLength(2);
  });

  it("a deposed leader sends its delayed COMMIT and keeps its writer", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.applicable(2);
    driver.follow(notLeader);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(engine.writers).toHaveLength(1);
  });

  it("a leader keeps executing writes while earlier writes wait for a majority", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.leader.submit(request().request);
    expect(engine.writer.jobs).toHaveLength(2);
    engine.writer.proposal(1);
    driver.applicable(2);
    expect(engine.writer.commits).toEqual([]);
    driver.applicable(3);
    clock.advance(10);
    expect(engine.writer.commits).toEqual([{ index: 3, term: 2 }]);
  });

  it("a COMMIT is forced after 10 ms so that readers can see recent data", () => {
    lead();
    driver.leader.submit(request().request);
    clock.advance(11);
    engine.writer.proposal(0);
    driver.leader.submit(request().request);
    expect(engine.writer.jobs).toHaveLength(1);
    driver.applicable(2);
    expect(engine.writer.commits).toHaveLength(1);
    expect(engine.writer.jobs).toHaveLength(2);
  });

  /** Commits ten writes in Raft every 5 ms, starting at log index 2. */
  function writeSteadily(count: number): void {
    for (let at = 0; at < count; at += 1) {
      driver.leader.submit(request().request);
      engine.writer.proposal(at);
      if (at % 10 < 9) continue;
      driver.applicable(at + 2);
      clock.advance(5);
    }
  }

  it("without reads, a COMMIT follows after 100 ms of steady writes, and 10 ms after the last write", () => {
    lead();
    writeSteadily(220);
    expect(engine.writer.commits).toEqual([{ index: 201, term: 2 }]);
    clock.advance(5);
    expect(engine.writer.commits.at(-1)).toEqual({ index: 221, term: 2 });
  });

  it("while reads arrive, steady writes do not lengthen the delay before a COMMIT", () => {
    lead();
    driver.recordRead(false);
    writeSteadily(10);
    expect(engine.writer.commits).toEqual([{ index: 11, term: 2 }]);
  });

  it("the first read after a period without reads triggers the COMMIT, and stale reads briefly wait for it", () => {
    lead();
    writeSteadily(20);
    expect(driver.recordRead(true)).toBe(21);
    expect(engine.writer.commits).toEqual([{ index: 21, term: 2 }]);
    clock.advance(50);
    expect(driver.recordRead(true)).toBe(0);
  });

  it("a COMMIT is forced immediately when a read is waiting for it", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.demand(2);
    driver.leader.submit(request().request);
    expect(engine.writer.jobs).toHaveLength(1);
    driver.applicable(2);
    expect(engine.writer.commits).toHaveLength(1);
    engine.writer.events.committed({ index: 2, term: 2 });
    expect(applied).toEqual([1, 2]);
  });

  it("a deposed leader kills its writer if the open transaction contains writes", () => {
    lead();
    const first = request();
    const second = request();
    driver.leader.submit(first.request);
    engine.writer.proposal(0);
    driver.leader.submit(second.request);
    const old = engine.writer;
    driver.follow(notLeader);
    expect(old.ended).toBe("killed");
    expect(engine.writers).toHaveLength(2);
    expect(second.answer).toEqual(notLeader);
    expect(first.answer).toBeNull();
  });

  it("a deposed leader keeps its writer if no transaction is open", () => {
    lead();
    driver.follow(notLeader);
    expect(engine.writers).toHaveLength(1);
    log.terms.push(3);
    driver.applicable(2);
    expect(engine.writer.applies).toHaveLength(2);
  });

  it("a deposed leader does not reapply entries that its last COMMIT included", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.applicable(2);
    driver.follow(notLeader);
    log.terms.push(3);
    driver.applicable(3);
    expect(engine.writer.applies).toHaveLength(1);
    engine.writer.events.committed({ index: 2, term: 2 });
    expect(engine.writer.applies[1]?.map((entry) => entry.index)).toEqual([3]);
  });

  it("when Raft rejects a proposal, the writer is replaced and the other writes are executed again", () => {
    lead();
    const others = [request(), request()];
    driver.leader.submit(request().request);
    for (const other of others) driver.leader.submit(other.request);
    refuse = true;
    engine.writer.proposal(0);
    refuse = false;
    expect(engine.writers).toHaveLength(2);
    engine.writer.ready(1);
    expect(engine.writer.jobs.map((job) => job.id)).toEqual(
      others.map((other) => other.request.id),
    );
  });

  it("a write that misses its deadline is stopped by killing the writer, without losing any other writes", () => {
    lead();
    const endless = request();
    const waiting = request();
    driver.leader.submit(endless.request);
    driver.leader.submit(waiting.request);
    const old = engine.writer;
    clock.advance(30_100);
    expect(old.ended).toBe("killed");
    expect(endless.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
    engine.writer.ready(1);
    expect(engine.writer.jobs.map((job) => job.id)).toEqual([waiting.request.id]);
  });

  it.each([
    ["has missed its deadline", 300, undefined],
    ["delays the commit of an earlier write", 30_000, undefined],
    ["has exceeded its database's time limit", 30_000, { limitMs: 1_000, usedMs: 1_000 }],
  ])(
    "a write that %s replaces the writer only once it has used the CPU",
    (why, deadlineMs, timeLimit) => {
      lead();
      const { writer } = engine;
      writer.busyMs = 5;
      if (why.includes("earlier")) driver.leader.submit(request().request);
      const small = request(deadlineMs).request;
      Object.assign(writer, { timeLimit });
      driver.leader.submit(small);
      if (why.includes("earlier")) writer.proposal(0);
      clock.advance(5_000);
      expect(writer.ended).toBeNull();
      writer.busyMs = 100;
      clock.advance(50);
      expect(writer.ended).toBe("killed");
    },
  );

  it.for([1_000, 10_000])(
    "a token's write within its limit of %i ms succeeds although it delays a COMMIT",
    (limitMs) => {
      lead();
      Object.assign(engine.writer, { timeLimit: { limitMs, usedMs: 900 } });
      const slow = request();
      Object.assign(slow.request.call, { user: "database:a" });
      for (const each of [request(), slow]) driver.leader.submit(each.request);
      engine.writer.proposal(0);
      clock.advance(900);
      expect([engine.writers.length, slow.answer]).toEqual([limitMs > 1_000 ? 2 : 1, null]);
    },
  );

  it("a request that arrives while a transaction fails with its writer goes to the next writer", () => {
    lead();
    const { request: begin } = request(1_000_000, { kind: "begin", batch: new Uint8Array(0) });
    const fail = () => driver.leader.submit(request().request);
    const transaction = { call: begin.call, database: "main", waiting: new Deque(), fail };
    driver.leader.submit(Object.assign(begin, { transaction }));
    engine.writer.answer({ kind: "answer", result: new Uint8Array(0), index: 0 });
    driver.reload();
    engine.writer.ready(1);
    expect(engine.writers.map(({ jobs }) => jobs.length)).toEqual([1, 1]);
  });

  it("a writer that hangs without using the CPU is replaced at the node's limit for writes", () => {
    lead();
    const { writer } = engine;
    writer.busyMs = 0;
    driver.leader.submit(request(300).request);
    clock.advance(30_100);
    expect(writer.ended).toBe("killed");
  });

  it("a new writer executes no requests until it has applied all earlier proposals", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    const endless = request(1_000);
    driver.leader.submit(endless.request);
    clock.advance(1_400);
    expect(endless.answer).toMatchObject({ code: "DEADLINE_EXCEEDED" });
    const next = request();
    driver.leader.submit(next.request);
    engine.writer.ready(1);
    expect(engine.writer.jobs).toHaveLength(0);
    driver.applicable(2);
    expect(engine.writer.applies[0]?.map((entry) => entry.index)).toEqual([2]);
    engine.writer.events.applied({ index: 2, term: 2 }, null);
    expect(engine.writer.jobs.map((job) => job.id)).toEqual([next.request.id]);
  });

  it("a write that times out in the queue is rejected without killing the writer", () => {
    lead();
    const slow = request();
    const late = request(500);
    driver.leader.submit(slow.request);
    clock.advance(1);
    // Fill the pipe to the writer so that no more jobs are sent.
    for (let filler = 0; filler < 255; filler += 1) driver.leader.submit(request().request);
    driver.leader.submit(late.request);
    clock.advance(600);
    expect(late.answer).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
    expect(engine.writer.ended).toBeNull();
  });

  it("an unlogged response is reported along with the last entry that the request may have seen", () => {
    lead();
    driver.leader.submit(request().request);
    engine.writer.proposal(0);
    driver.leader.submit(request().request);
    const unique = { code: "SQLITE_CONSTRAINT_UNIQUE", message: "x", statementIndex: 0, facts: {} };
    engine.writer.answer(
      { kind: "failure", failure: { ...unique, outcome: "not-applied", code: "SQLITE_ERROR" } },
      1,
    );
    expect(observed.map(({ seen }) => seen)).toEqual([{ index: 2, term: 2 }]);
  });

  it("the writer is replaced after a statement ends its open transaction", () => {
    lead();
    driver.leader.submit(request().request);
    const other = request();
    driver.leader.submit(other.request);
    const why = failure("INTERNAL", "INSERT OR ROLLBACK");
    engine.writer.answer({ kind: "broken", failure: why }, 0);
    expect(observed).toHaveLength(1);
    expect(engine.writers).toHaveLength(2);
    engine.writer.ready(1);
    expect(engine.writer.jobs.map((job) => job.id)).toEqual([other.request.id]);
  });

  it.for([
    ["SQLITE_NOMEM", { facts: { limit: "writerRestarts" } }],
    ["NO_SPACE", null],
  ] as const)(
    "a restart after %s suspends a token only if its write is to blame",
    ([code, answer]) => {
      lead();
      const write = () => request(undefined, undefined, "database:a");
      driver.leader.submit(write().request);
      engine.writer.answer({ kind: "broken", failure: failure(code, "") }, 0);
      const next = write();
      driver.leader.submit(next.request);
      clock.advance(50);
      expect(next).toMatchObject({ answer });
    },
  );

  it("a follower stops applying entries when an entry's effects differ from the leader's", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(1, 1);
    driver.applicable(2);
    const mismatch = { index: 2, expected: 1, found: 2, detail: "" };
    engine.writer.events.applied({ index: 1, term: 1 }, mismatch);
    driver.applicable(2);
    clock.advance(100);
    expect(mismatches).toEqual([2]);
    expect(engine.writer.applies).toHaveLength(1);
  });

  it("a node that cannot open its database halts after five attempts", () => {
    driver.start(() => {});
    for (let death = 0; death < 5; death += 1) {
      expect(broken).toEqual([]);
      engine.writer.events.exited("disk full");
    }
    expect(broken).toEqual(["the writer process keeps exiting: disk full"]);
  });

  it("on a full disk, the writer restarts with backoff, queued writes are rejected, and the node never halts", () => {
    lead();
    const first = request();
    const second = request();
    driver.leader.submit(first.request);
    driver.leader.submit(second.request);
    engine.writer.events.exited("SQLITE_FULL: database or disk is full");
    expect(first.answer).toMatchObject({ code: "NO_SPACE", outcome: "not-applied" });
    expect(second.answer).toMatchObject({ code: "NO_SPACE" });
    expect(rests).toEqual([true]);
    const opened: number[] = [];
    for (let death = 0; death < 9; death += 1) {
      const before = engine.writers.length;
      let waitedMs = 0;
      for (; engine.writers.length === before; waitedMs += 100) clock.advance(100);
      opened.push(waitedMs);
      engine.writer.events.exited("SQLITE_FULL: database or disk is full");
    }
    expect(opened.slice(0, 5)).toEqual([1_000, 2_000, 4_000, 4_000, 4_000]);
    expect(broken).toEqual([]);
    expect(rests).toEqual([true]);
    clock.advance(4_000);
    engine.writer.ready(1);
    expect(rests).toEqual([true, false]);
    const third = request();
    driver.leader.submit(third.request);
    expect(engine.writer.jobs).toHaveLength(1);
  });

  it("a follower resumes applying entries once disk space is available again", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(2, 2, 2);
    driver.applicable(3);
    engine.writer.events.exited("SQLITE_FULL: database or disk is full");
    clock.advance(1_000);
    engine.writer.ready(0);
    expect(rests).toEqual([true]);
    expect(engine.writer.applies.flat().map(({ index }) => index)).toEqual([1, 2, 3]);
    engine.writer.events.applied({ index: 3, term: 2 }, null);
    expect(rests).toEqual([true, false]);
    expect(applied.at(-1)).toBe(3);
  });

  it("an I/O error is treated as a full disk only while the disk is low on space", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    isLow = true;
    engine.writer.events.exited("SQLITE_IOERR_WRITE: disk I/O error");
    expect(engine.writers).toHaveLength(1);
    clock.advance(1_000);
    expect(engine.writers).toHaveLength(2);
    isLow = false;
    engine.writer.events.exited("SQLITE_IOERR_WRITE: disk I/O error");
    expect(engine.writers).toHaveLength(3);
  });

  it("the backoff timer does not start a writer after the driver has stopped or while a snapshot is being installed", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    engine.writer.events.exited("SQLITE_FULL: database or disk is full");
    driver.suspend();
    clock.advance(60_000);
    expect(engine.writers).toHaveLength(1);
    driver.resume();
    engine.writer.events.exited("SQLITE_FULL: database or disk is full");
    let stopped = false;
    driver.stop(() => {
      stopped = true;
    });
    clock.advance(60_000);
    expect(stopped).toBe(true);
    expect(engine.writers).toHaveLength(2);
  });

  it("C3: a writer stores a configuration exactly once, and only if it is newer than the one in its file", () => {
    const at = (index: number) => ({ ...votersOnly([1, 2, 3]), index });
    const open = (index: number) => {
      engine.writer.events.ready({ ...EMPTY_STATE, configuration: at(index) });
      return engine.writer;
    };
    const stored = ({ configurations }: FakeWriter) => configurations.map(({ index }) => index);
    driver.start(() => {});
    driver.configure(at(5));
    const first = open(3);
    expect(stored(first)).toEqual([5]);
    driver.configure(at(5));
    driver.configure(at(7));
    expect(stored(first)).toEqual([5, 7]);
    driver.suspend();
    driver.configure(at(9));
    driver.resume();
    // The first writer was killed before its next commit, so the file still has the older
    // configuration.
    expect(stored(open(5))).toEqual([9]);
    driver.suspend();
    driver.resume();
    expect(stored(open(9))).toEqual([]);
  });

  it("a node halts if the entries to apply cannot be read from the log", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(2);
    log.entries = () => {
      throw new Error("damaged");
    };
    driver.applicable(1);
    expect(broken).toEqual(["damaged"]);
  });

  it("a follower applies entries immediately when a read is waiting for them, and in throttled batches otherwise", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(1, 1, 1);
    driver.applicable(1);
    engine.writer.events.applied({ index: 1, term: 1 }, null);
    driver.applicable(2);
    expect(engine.writer.applies).toHaveLength(1);
    driver.demand(2);
    expect(engine.writer.applies).toHaveLength(2);
    engine.writer.events.applied({ index: 2, term: 1 }, null);
    driver.applicable(3);
    expect(engine.writer.applies).toHaveLength(2);
    clock.advance(26);
    expect(engine.writer.applies).toHaveLength(3);
  });

  it("before a handover, executed writes are committed and queued writes stay in the queue", () => {
    lead();
    const [executed, waiting] = [request(), request()];
    driver.leader.submit(executed.request);
    let drained = 0;
    driver.leader.drain(() => {
      drained += 1;
    });
    driver.leader.submit(waiting.request);
    engine.writer.proposal(0);
    clock.advance(1);
    expect(drained).toBe(0);
    driver.applicable(2);
    clock.advance(1);
    expect(drained).toBe(1);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(engine.writer.jobs).toHaveLength(1);
    driver.follow(notLeader, true);
    expect(waiting.answer).toBeNull();
    driver.leader.rejectWaiting(notLeader);
    expect(waiting.answer).toEqual(notLeader);
  });

  it("applying entries pauses while the database file is being replaced, then resumes from the new file's index", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(1, 1, 1, 1);
    driver.applicable(2);
    const old = engine.writer;
    expect(old.applies).toHaveLength(1);
    driver.suspend();
    expect(old.ended).toBe("killed");
    old.events.applied({ index: 2, term: 1 }, null);
    old.events.exited("killed");
    driver.applicable(4);
    driver.demand(4);
    clock.advance(100);
    expect(engine.writers).toHaveLength(1);
    expect([driver.applied, applied.length]).toEqual([0, 0]);
    driver.resume();
    expect(engine.writers).toHaveLength(2);
    engine.writer.ready(3);
    expect([driver.applied, applied.at(-1)]).toEqual([3, 3]);
    expect(engine.writer.applies.flat().map(({ index }) => index)).toEqual([4]);
  });

  it("entries missing from a replacement database do not count as applied, even before its writer has started", () => {
    driver.start(() => {});
    engine.writer.ready(5);
    driver.suspend();
    driver.resume(3);
    expect(driver.applied).toBe(3);
  });

  it("stopping the driver waits for a replacement of the database file to finish", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    driver.suspend();
    let stopped = false;
    driver.stop(() => {
      stopped = true;
    });
    clock.advance(100);
    expect(stopped).toBe(false);
    driver.resume();
    expect(stopped).toBe(true);
    expect(engine.writers).toHaveLength(1);
  });

  it("a follower that is far behind applies a bounded number of entries per batch", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    for (let index = 0; index < 50_000; index += 1) log.terms.push(1);
    driver.applicable(50_000);
    expect(engine.writer.applies[0]).toHaveLength(4_096);
  });
});
