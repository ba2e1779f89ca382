/** Tests how the writer driver reacts when writer processes crash or use too much memory. */

import { beforeEach, describe, expect, it } from "vitest";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import { Clock, FakeEngine, FakeLog, makeDriver, request, type TestRequest } from "./fakes.ts";

describe("the writer driver", () => {
  let clock: Clock;
  let log: FakeLog;
  let engine: FakeEngine;
  let driver: WriterDriver;
  let applied: number[];
  let rests: boolean[];

  // In these tests, the driver throws if it would halt its node.
  beforeEach(() => {
    clock = new Clock();
    log = new FakeLog();
    engine = new FakeEngine();
    applied = [];
    rests = [];
    driver = makeDriver(
      { engine, log, clock },
      {
        applied: (index) => applied.push(index),
        paused: (why) => rests.push(why !== null),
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

  it("a request that crashes the writer twice is rejected, and the other requests are executed", () => {
    lead();
    const requests = [request(), request(), request()];
    const [first, killer, last] = requests as [TestRequest, TestRequest, TestRequest];
    for (const one of requests) driver.leader.submit(one.request);
    engine.writer.events.exited("signal SIGSEGV");
    engine.writer.ready(1);
    // Any of the three could be the cause, so the writer receives them one at a time.
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([first.request.id]);
    engine.writer.proposal(0);
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([first.request.id, killer.request.id]);
    engine.writer.events.exited("signal SIGSEGV");
    expect(killer.answer).toMatchObject({ code: "PROCESS_CRASHED", outcome: "not-applied" });
    engine.writer.ready(1);
    driver.applicable(2);
    engine.writer.events.applied({ index: 2, term: 2 }, null);
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([last.request.id]);
    expect([first.answer, last.answer]).toEqual([null, null]);
  });

  it("requests that crash the writer never halt the node or delay the writer's restart", () => {
    lead();
    for (let count = 0; count < 50; count += 1) {
      const killer = request();
      driver.leader.submit(killer.request);
      for (const _ of [1, 2]) {
        engine.writer.events.exited("signal SIGSEGV");
        engine.writer.ready(1);
      }
      expect(killer.answer).toMatchObject({ code: "PROCESS_CRASHED" });
    }
    expect(engine.writers).toHaveLength(101);
    expect(rests).toEqual([]);
  });

  it("if an engine fault kills the writer twice, the request is rejected and the restart is delayed", () => {
    lead();
    const asked = request();
    driver.leader.submit(asked.request);
    engine.writer.events.exited("SQLITE_NOTADB: file is not a database");
    engine.writer.ready(1);
    engine.writer.events.exited("SQLITE_NOTADB: file is not a database");
    expect(asked.answer).toMatchObject({ code: "UNAVAILABLE", outcome: "not-applied" });
    expect(rests).toEqual([true]);
  });

  it("a request that exceeds the memory limit in a writer that was small is rejected at once", () => {
    lead();
    const greedy = request();
    driver.leader.submit(greedy.request);
    engine.writer.events.memoryUsed(200);
    engine.writer.events.memoryUsed(1_001);
    expect(greedy.answer).toMatchObject({ facts: { limit: "memoryBytes" } });
  });

  it("a request that uses too much memory is retried once in a new writer and then rejected", () => {
    lead();
    const [greedy, other] = [request(), request()];
    driver.leader.submit(greedy.request);
    driver.leader.submit(other.request);
    engine.writer.events.memoryUsed(1_000);
    expect(engine.writers).toHaveLength(1);
    engine.writer.events.memoryUsed(1_001);
    expect(greedy.answer).toBeNull();
    engine.writer.ready(1);
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([greedy.request.id]);
    engine.writer.events.memoryUsed(1_001);
    expect(greedy.answer).toMatchObject({
      code: "LIMIT_EXCEEDED",
      facts: { limit: "memoryBytes", value: "1000" },
    });
    engine.writer.ready(1);
    expect(engine.writer.jobs.map(({ id }) => id)).toEqual([other.request.id]);
  });

  it("entries that crash the writer are applied one at a time with backoff, and never halt the node", () => {
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(1, 1, 1, 1);
    driver.applicable(4);
    engine.writer.events.exited("signal SIGKILL");
    engine.writer.ready(0);
    // The memory limit applies only to requests that a leader executes.
    engine.writer.events.memoryUsed(1_000_000);
    for (const index of [1, 2]) {
      clock.advance(100);
      expect(engine.writer.applies.at(-1)?.map((entry) => entry.index)).toEqual([index]);
      engine.writer.events.applied({ index, term: 1 }, null);
    }
    clock.advance(100);
    engine.writer.events.exited("signal SIGKILL");
    engine.writer.ready(2);
    expect(rests).toEqual([]);
    const pauses: number[] = [];
    for (let death = 0; death < 8; death += 1) {
      engine.writer.events.exited("signal SIGKILL");
      const before = engine.writers.length;
      let waitedMs = 0;
      for (; engine.writers.length === before; waitedMs += 1_000) clock.advance(1_000);
      pauses.push(waitedMs / 1_000);
      engine.writer.ready(2);
    }
    expect(pauses).toEqual([1, 2, 4, 8, 16, 30, 30, 30]);
    expect([rests, applied.at(-1)]).toEqual([[true], 2]);
    engine.writer.events.applied({ index: 3, term: 1 }, null);
    expect(rests).toEqual([true, false]);
  });
});
