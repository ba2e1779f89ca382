/** Tests how the writer driver proposes and applies the entries of a large transaction. */

import { beforeEach, expect, it } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { AdmissionControl } from "../../src/node/admission.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import { Chain } from "../../src/node/write/chain.ts";
import { LeaderTransaction } from "../../src/node/write/transaction.ts";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import type { BeginCall } from "../../src/ports/node-service.ts";
import type { ProposalResult, RaftStatus } from "../../src/raft/effect.ts";
import { Clock, FakeEngine, FakeLog, makeDriver, request, type TestRequest } from "./fakes.ts";

const PARTS = [1, 2, 3, 4, 5, 6].map((part) => Uint8Array.of(part));
const [LAST, LATER, OTHER] = [7, 8, 9];
let clock: Clock;
let log: FakeLog;
let engine: FakeEngine;
let driver: WriterDriver;
/** The first byte of each entry after the leader's no-op. */
let logged: number[];
let isTransferring: boolean;
let pauses: number;

function append(byte = 0) {
  logged.push(byte);
  log.terms.push(2);
  return { index: log.lastIndex(), term: 2 };
}

beforeEach(() => {
  [clock, log, engine] = [new Clock(), new FakeLog(), new FakeEngine()];
  [logged, isTransferring, pauses] = [[], false, 0];
  const raft = {
    status: () => ({ lastIndex: log.lastIndex() }) as RaftStatus,
    propose: ([byte]: Uint8Array): ProposalResult => {
      if (isTransferring) return { kind: "refused", reason: "transferring" };
      const last = append(byte);
      return { kind: "accepted", first: last, last };
    },
  };
  driver = makeDriver(
    { engine, log, clock },
    {
      chain: (payloads) => new Chain(raft, payloads),
      await: (asked, { index }, result) => asked.done(result, index),
      propose: (_asked, [byte]) => append(byte),
      paused: (why) => {
        if (why !== null) pauses += 1;
      },
    },
  );
  driver.start(() => {});
  engine.writer.ready(0);
  log.terms.push(2);
});

/** Leads, and executes a large transaction and another write after it. */
function execute(): { large: TestRequest; later: TestRequest } {
  driver.lead({ index: 1, term: 2 });
  driver.applicable(1);
  engine.writer.events.applied({ index: 1, term: 2 }, null);
  const [large, later] = [request(), request()];
  for (const each of [large, later]) driver.leader.submit(each.request);
  const result = new Uint8Array(0);
  engine.writer.answer({ kind: "proposal", parts: PARTS, payload: Uint8Array.of(LAST), result });
  engine.writer.answer({ kind: "proposal", payload: Uint8Array.of(LATER), result }, 1);
  return { large, later };
}

const replicate = () => driver.applicable(log.lastIndex());

it("the leader proposes a few parts at a time, serves reads, and commits only after the last", () => {
  const { large } = execute();
  expect([logged, driver.readable]).toEqual([[1, 2, 3, 4], 5]);
  driver.demand(3);
  driver.applicable(3);
  clock.advance(60_000);
  expect([logged.length, driver.readable, large.answer]).toEqual([6, 7, null]);
  expect([engine.writers.length, engine.writer.commits]).toEqual([1, []]);
  replicate();
  expect(logged).toEqual([1, 2, 3, 4, 5, 6, LAST, LATER]);
  expect([large.answer, driver.readable]).toMatchObject([{ index: 8 }, 1]);
  replicate();
  expect(engine.writer.commits).toEqual([{ index: 9, term: 2 }]);
});

it("a chain starts again after an entry of the node", () => {
  execute();
  append(OTHER);
  replicate();
  replicate();
  expect(logged).toEqual([1, 2, 3, 4, OTHER, 1, 2, 3, 4, 5, 6, LAST, LATER]);
});

it("a chain continues after a leadership transfer has failed", () => {
  execute();
  isTransferring = true;
  replicate();
  isTransferring = false;
  clock.advance(100);
  expect(logged).toEqual([1, 2, 3, 4, 5, 6, LAST, LATER]);
});

it("a leader that steps down inside a chain commits nothing, and reports that it had no effect", () => {
  const { large, later } = execute();
  const { writer } = engine;
  isTransferring = true;
  replicate();
  driver.follow(failure("NOT_LEADER", "node 2 leads"));
  for (const { answer } of [large, later]) expect(answer).toMatchObject({ code: "NOT_LEADER" });
  isTransferring = false;
  clock.advance(100);
  expect([writer.commits, writer.ended, logged]).toEqual([[], "killed", [1, 2, 3, 4]]);
});

it("a chain outlasts its writer, whose successor applies it before it executes a request", () => {
  const { large } = execute();
  isTransferring = true;
  driver.reload();
  replicate();
  engine.writer.ready(1);
  engine.writer.events.applied({ index: 1, term: 2 }, null);
  isTransferring = false;
  clock.advance(100);
  expect([logged, large.answer]).toMatchObject([[1, 2, 3, 4, 5, 6, LAST], { index: 8 }]);
  replicate();
  const batches = engine.writer.applies.map((entries) => entries.map(({ index }) => index));
  expect([batches, engine.writer.jobs]).toEqual([
    [
      [2, 3, 4, 5],
      [6, 7, 8],
    ],
    [],
  ]);
  engine.writer.events.applied({ index: 8, term: 2 }, null);
  expect(engine.writer.jobs).toHaveLength(1);
});

it("a transaction fails if its writer is replaced for an entry that interrupts its chain", () => {
  const { large } = execute();
  append(OTHER);
  driver.reapply("a verdict");
  replicate();
  expect(large.answer).toMatchObject({ code: "TRANSACTION_ABORTED", outcome: "not-applied" });
  expect(logged).toEqual([1, 2, 3, 4, OTHER]);
});

it("a follower sends the parts again to a new writer, and backs off if their chain keeps crashing it", () => {
  for (const _ of PARTS) append();
  replicate();
  for (const _ of [1, 2]) {
    expect(engine.writer.applies[0]?.[0]?.index).toBe(1);
    engine.writer.events.applied({ index: 0, term: 0 }, null);
    engine.writer.events.exited("signal SIGSEGV");
    if (pauses === 0) engine.writer.ready(0);
  }
  expect(pauses).toBe(1);
});

it("each MiB of steps starts totalMs again, up to the size limit of a transaction", () => {
  const [{ environment }, batch] = [clock, new Uint8Array(2 ** 20)];
  const call = { batch: new Uint8Array(0), user: "" } as BeginCall;
  const transaction = new LeaderTransaction(
    call,
    1_000,
    { opened() {}, failed() {} },
    {
      id: 1,
      environment,
      leader: {
        submit: (begin) => begin.done(batch, 0),
        stepQueued() {},
        abandon() {},
        cancel() {},
      },
      admission: new AdmissionControl(DEFAULT_LIMITS),
      gate: { barrier() {} },
      metrics: new NodeMetrics(environment),
      ...{ idleMs: 1_000, totalMs: 700, bytesMax: 5_500_000, writeDeadlineMs: 1_000 },
      record: () => null,
      blockingMs: () => 0,
      nextId: () => 1,
      lastProposed: () => ({ index: 1, term: 1 }),
      isUnwritten: () => true,
    },
  );
  transaction.start(null);
  let sent = 0;
  for (; sent < 10 && !transaction.isOver; sent += 1) {
    transaction.step({ step: "run", batch, timeoutMs: 0 }, { done() {}, failed() {} });
    clock.advance(600);
  }
  expect(sent).toBe(6);
});
