/** Tests interactive transactions on a node: ordering, time limits, and releasing the writer. */

import { beforeEach, describe, expect, it } from "vitest";
import type { Failure } from "../../src/model/errors.ts";
import { failure } from "../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { AdmissionControl } from "../../src/node/admission.ts";
import { checkOptions } from "../../src/node/config.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import type { Waiter } from "../../src/node/read/read-gate.ts";
import type { UnloggedOutcome } from "../../src/node/write/proposals.ts";
import { Writes } from "../../src/node/write/writes.ts";
import type { WriteRequest } from "../../src/node/writer-driver/write-request.ts";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import type { BeginCall, RunningTransaction } from "../../src/ports/node-service.ts";
import { encodeCatalogChange } from "../../src/wire/catalog-codec.ts";
import { Clock, FakeEngine, FakeLog, makeDriver, request, silent } from "./fakes.ts";

const NOTHING = new Uint8Array(0);
const ANSWER = { kind: "answer", result: NOTHING, index: 0 } as const;

interface TransactionState {
  opened: boolean;
  ended: Failure | null;
}

interface StepState {
  done: boolean;
  failed: Failure | null;
}

describe("an interactive transaction", () => {
  let clock: Clock;
  let log: FakeLog;
  let engine: FakeEngine;
  let driver: WriterDriver;
  let writes: Writes;
  let admission: AdmissionControl;
  let committing: WriteRequest[];
  /** Whether rejections are delayed, as if they were waiting for a majority. */
  let holdsObserved: boolean;
  /** The log time, or null to use the wall clock. */
  let logMs: number | null = null;

  beforeEach(() => {
    clock = new Clock();
    log = new FakeLog();
    engine = new FakeEngine();
    committing = [];
    holdsObserved = false;
    answered = 0;
    const config = checkOptions(
      {
        id: 1,
        dir: "unused",
        peers: new Map([[1, "127.0.0.1:1"]]),
        advertise: "127.0.0.1:1",
        transactionIdleMs: 1_000,
        transactionTotalMs: 5_000,
      },
      "test",
    );
    driver = makeDriver(
      { engine, log, clock },
      {
        propose: (proposed) => {
          proposed.stage = "proposed";
          committing.push(proposed);
          log.terms.push(2);
          return { index: log.lastIndex(), term: 2 };
        },
        respond: (asked, outcome: UnloggedOutcome, seen) => {
          if (holdsObserved && outcome.kind !== "answer") return;
          if (outcome.kind === "answer") asked.done(outcome.result, seen.index);
          else asked.fail(outcome.failure);
        },
        timeMs: () => logMs ?? clock.environment.wallMs(),
      },
    );
    admission = new AdmissionControl(config.limits);
    writes = new Writes({
      logger: silent,
      config,
      environment: clock.environment,
      driver,
      admission,
      metrics: new NodeMetrics(clock.environment),
      gate: { admit: () => undefined, barrier: (waiter) => void barriers.push(waiter) },
      readers: engine.readers,
      refuseWrite: () => null,
      refuseRead: () => null,
      engine,
      log,
      refuseRepair: (name) => (name === "a" ? failure("REFUSED", "not a") : null),
    });
    driver.start(() => {});
    engine.writer.ready(0);
    log.terms.push(2);
    driver.lead({ index: 1, term: 2 });
    driver.applicable(1);
    engine.writer.events.applied({ index: 1, term: 2 }, null);
  });

  it("a transaction's steps are stamped with log time, which never decreases", () => {
    for (logMs of [1_000, 500, 2_000]) {
      const [running] = begin();
      answer();
      running.cancel();
      answer();
    }
    logMs = null;
    const begun = engine.writer.jobs.filter(({ action }) => action.kind === "begin");
    expect(begun.map(({ timeMs }) => timeMs)).toEqual([1_000, 1_000, 2_000]);
  });

  it("a repair that the node refuses never reaches the writer, unlike other changes to the catalog", () => {
    const refusals: string[] = [];
    const sink = { done() {}, failed: ({ message }: Failure) => void refusals.push(message) };
    const call = { session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs: 0, user: "" };
    for (const verb of ["repair", "drop"] as const) {
      const batch = encodeCatalogChange({ verb, name: "a" });
      writes.execute({ ...call, action: { kind: "batch", batch } }, sink);
    }
    clock.advance(1);
    expect([refusals, engine.writer.jobs.length]).toEqual([["not a"], 1]);
  });

  /** The requests that are waiting for the node to confirm its leadership. */
  const barriers: Waiter[] = [];

  it("a replay opens only after the node has confirmed its leadership, and is rolled back otherwise", () => {
    const [, confirmed] = begin({ isReplay: true });
    answer();
    expect(confirmed.opened).toBe(false);
    barriers.pop()?.admit(0);
    expect(confirmed.opened).toBe(true);
    const [, deposed] = begin({ isReplay: true });
    answer();
    answer();
    barriers.pop()?.refuse(failure("NO_LEADER", "no majority"));
    expect(deposed).toMatchObject({ opened: false, ended: { code: "NO_LEADER" } });
    expect(verbs()).toEqual(["begin", "rollback", "begin", "rollback"]);
  });

  it("a replay ends its earlier attempt, whose rollback does not end its turn in the session", () => {
    const [, earlier] = begin();
    answer();
    begin({ isReplay: true });
    expect(earlier.ended?.code).toBe("TRANSACTION_ABORTED");
    const rollback = engine.writer.jobs.find(({ action }) => action.kind === "rollback");
    expect(rollback?.session).toBe(0);
  });

  function begin(limits: Partial<BeginCall> = {}): [RunningTransaction, TransactionState] {
    const state: TransactionState = { opened: false, ended: null };
    const numbers = { session: 7, sequence: 3, acknowledgedThrough: 2, user: "", timeoutMs: 2_000 };
    const reading = { readOnly: false, consistency: "linearizable", atLeast: 0 } as const;
    const running = writes.begin(
      {
        ...numbers,
        ...reading,
        batch: NOTHING,
        maxStalenessMs: 0,
        idleMs: 0,
        totalMs: 0,
        ...limits,
      },
      {
        opened: () => {
          state.opened = true;
        },
        failed: (why) => {
          expect(state.ended).toBeNull();
          state.ended = why;
        },
      },
    );
    return [running, state];
  }

  function step(running: RunningTransaction, verb: "run" | "commit" = "run"): StepState {
    const state: StepState = { done: false, failed: null };
    running.step(
      { step: verb, batch: NOTHING, timeoutMs: 0 },
      {
        done: () => {
          state.done = true;
        },
        failed: (why) => {
          state.failed = why;
        },
      },
    );
    return state;
  }

  /** Number of jobs that the writer has answered so far. */
  let answered: number;
  function answer(outcome: Parameters<typeof engine.writer.answer>[0] = ANSWER): void {
    engine.writer.answer(outcome, answered);
    answered += 1;
  }

  const verbs = () => engine.writer.jobs.map(({ action }) => action.kind);

  it("a transaction begins once SQLite has committed all earlier writes, and blocks later writes until it ends", () => {
    driver.leader.submit(request().request);
    const [running, state] = begin();
    driver.leader.submit(request().request);
    expect(verbs()).toEqual(["batch"]);
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect(verbs()).toEqual(["batch"]);
    driver.applicable(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(verbs()).toEqual(["batch", "begin"]);
    answer();
    expect(state.opened).toBe(true);
    const first = step(running);
    expect(verbs()).toEqual(["batch", "begin", "run"]);
    // While the step runs, there is no COMMIT and no other write.
    clock.advance(900);
    expect(engine.writer.commits).toHaveLength(1);
    answer();
    expect(first.done).toBe(true);
    const commit = step(running, "commit");
    expect(verbs()).toEqual(["batch", "begin", "run", "commit", "batch"]);
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect(commit.done).toBe(false);
    expect(committing.at(-1)?.call).toMatchObject({
      action: { kind: "commit" },
      session: 7,
      sequence: 3,
    });
    expect(state.ended).toBeNull();
  });

  it("a transaction that is sent with its first step can begin while Raft is still replicating earlier writes", () => {
    driver.leader.submit(request().request);
    const [running, state] = begin({ batch: Uint8Array.of(1) });
    expect(verbs()).toEqual(["batch", "begin"]);
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    expect(state.opened).toBe(true);
    const short = step(running);
    answer();
    expect(short.done).toBe(true);
    driver.applicable(2);
    expect(engine.writer.commits).toEqual([]);
    driver.demand(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    const next = step(running, "commit");
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect([next.done, committing]).toEqual([false, [expect.anything(), expect.anything()]]);
  });

  it("a long write is restarted so that earlier writes can commit, and the transaction queued behind it keeps its place", () => {
    const long = request();
    driver.leader.submit(request().request);
    driver.leader.submit(long.request);
    const [, state] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    driver.applicable(2);
    const first = engine.writer;
    for (let step = 0; step < 12; step += 1) clock.advance(50);
    expect(first.ended).toBe("killed");
    engine.writer.ready(1);
    engine.writer.events.applied({ index: 2, term: 2 }, null);
    expect(driver.readable).toBe(2);
    expect(verbs()).toEqual(["batch", "begin"]);
    for (let step = 0; step < 20; step += 1) clock.advance(50);
    expect([engine.writer.ended, long.answer, state.ended]).toEqual([null, null, null]);
  });

  it("a potentially slow step waits for SQLite to commit the writes that precede its transaction", () => {
    driver.leader.submit(request().request);
    const [, state] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer({ kind: "needsCommit" });
    expect(verbs()).toEqual(["batch", "begin"]);
    driver.applicable(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(verbs()).toEqual(["batch", "begin", "begin"]);
    expect(engine.writer.jobs.map(({ isEarly }) => isEarly)).toEqual([false, true, false]);
    answer();
    expect(state.opened).toBe(true);
  });

  it("a transaction is aborted if it is cancelled while its first step is waiting for a commit", () => {
    driver.leader.submit(request().request);
    const [running, state] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer({ kind: "needsCommit" });
    running.cancel();
    expect(state.ended?.code).toBe("CANCELLED");
    driver.leader.submit(request().request);
    driver.applicable(2);
    expect(verbs()).toEqual(["batch", "begin", "batch"]);
  });

  it("pipelined steps keep their order when the first one has to wait for a commit", () => {
    driver.leader.submit(request().request);
    const [running] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    const steps = [step(running), step(running), step(running, "commit")];
    answer({ kind: "needsCommit" });
    driver.applicable(2);
    answer();
    answer();
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect(steps.map(({ done }) => done)).toEqual([true, true, false]);
    expect(verbs()).toEqual(["batch", "begin", "run", "run", "run", "commit"]);
  });

  it("when a transaction begins early, a read waits for only one of its pipelined steps", () => {
    driver.leader.submit(request().request);
    const [running] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    for (let at = 0; at < 3; at += 1) step(running);
    driver.applicable(2);
    driver.demand(2);
    expect(engine.writer.commits).toEqual([]);
    answer();
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(verbs()).toEqual(["batch", "begin", "run", "run", "run"]);
  });

  it("back-to-back transactions do not starve a read", () => {
    driver.leader.submit(request().request);
    const [running] = begin({ batch: Uint8Array.of(1) });
    begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    driver.demand(2);
    step(running, "commit");
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect(verbs()).toEqual(["batch", "begin", "commit"]);
    driver.applicable(3);
    expect(engine.writer.commits).toEqual([{ index: 3, term: 2 }]);
    expect(verbs()).toEqual(["batch", "begin", "commit", "begin"]);
  });

  it("a configuration change committed during an open transaction does not make reads wait for the transaction", () => {
    const [running] = begin({ batch: Uint8Array.of(1) });
    answer();
    log.terms.push(2);
    driver.applicable(2);
    expect(driver.readable).toBe(2);
    clock.advance(20);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    step(running, "commit");
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect(driver.readable).toBe(1);
    driver.applicable(3);
    clock.advance(100);
    expect(engine.writer.commits.at(-1)).toEqual({ index: 3, term: 2 });
  });

  it("a read waits for the writes that precede an open transaction", () => {
    driver.leader.submit(request().request);
    begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    driver.applicable(2);
    driver.demand(2);
    expect(driver.readable).toBe(1);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    expect(driver.readable).toBe(1);
    engine.writer.events.committed({ index: 2, term: 2 });
    expect(driver.readable).toBe(2);
  });

  it("a transaction is aborted if a step's deadline passes while the step is waiting for a commit", () => {
    driver.leader.submit(request().request);
    const [running, state] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    const blocked: (Failure | null)[] = [];
    running.step(
      { step: "run", batch: NOTHING, timeoutMs: 700 },
      { done: () => blocked.push(null), failed: (why) => blocked.push(why) },
    );
    answer({ kind: "needsCommit" });
    clock.advance(800);
    expect(blocked).toMatchObject([{ code: "DEADLINE_EXCEEDED", outcome: "not-applied" }]);
    expect(state.ended?.code).toBe("DEADLINE_EXCEEDED");
    expect(verbs()).toEqual(["batch", "begin", "run", "rollback"]);
    expect(engine.writers).toHaveLength(1);
  });

  it("the writer is killed if the leader is deposed while a transaction that began early is still open", () => {
    driver.leader.submit(request().request);
    const [, state] = begin({ batch: Uint8Array.of(1) });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    answer();
    driver.applicable(2);
    driver.demand(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    const old = engine.writer;
    driver.follow(failure("NOT_LEADER", "node 2 leads"));
    expect(state.ended?.code).toBe("TRANSACTION_ABORTED");
    expect(old.ended).toBe("killed");
  });

  it("an entry that is not associated with any request is committed before a transaction begins", () => {
    log.terms.push(2);
    driver.applicable(2);
    expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    begin({ batch: Uint8Array.of(1) });
    answer();
    // The writer has nothing left to commit during this transaction.
    clock.advance(20);
    expect(engine.writer.commits).toHaveLength(1);
  });

  it("a transaction is rolled back when it has been idle for too long, but not while a step is arriving or running", () => {
    const [running, state] = begin({ idleMs: 500 });
    answer();
    clock.advance(499);
    running.keepAlive();
    clock.advance(499);
    const slow = step(running);
    running.keepAlive();
    clock.advance(900);
    expect(state.ended).toBeNull();
    answer();
    clock.advance(499);
    expect(state.ended).toBeNull();
    const waiting = request();
    driver.leader.submit(waiting.request);
    clock.advance(2);
    expect(state.ended).toMatchObject({ code: "TRANSACTION_TIMEOUT", outcome: "not-applied" });
    expect(verbs()).toEqual(["begin", "run", "rollback"]);
    answer();
    expect(verbs()).toEqual(["begin", "run", "rollback", "batch"]);
    expect(slow.done).toBe(true);
    const late = step(running);
    clock.advance(1);
    expect(late.failed?.code).toBe("TRANSACTION_TIMEOUT");
  });

  it("a transaction cannot exceed the node's time limits by requesting higher ones", () => {
    const [, state] = begin({ idleMs: 60_000, totalMs: 600_000 });
    answer();
    clock.advance(1_001);
    expect(state.ended?.facts).toEqual({ limit: "idleMs", value: "1000" });
  });

  it("a transaction is rolled back when it has been open for too long, even if it is busy", () => {
    const [running, state] = begin({ totalMs: 700 });
    answer();
    const busy = step(running);
    const next = step(running);
    clock.advance(701);
    expect(state.ended).toMatchObject({ code: "TRANSACTION_TIMEOUT", facts: { limit: "totalMs" } });
    expect([busy.failed?.code, next.failed?.code]).toEqual([
      "TRANSACTION_TIMEOUT",
      "TRANSACTION_TIMEOUT",
    ]);
    // A step that is still running is stopped by killing its writer. The next writer receives no
    // part of the transaction.
    clock.advance(400);
    expect(engine.writers.length).toBeGreaterThan(1);
    engine.writer.ready(1);
    expect(verbs()).toEqual([]);
  });

  it("a transaction is rolled back immediately when its caller disconnects", () => {
    const [running, state] = begin();
    answer();
    step(running);
    answer();
    driver.leader.submit(request().request);
    running.cancel();
    expect(verbs()).toEqual(["begin", "run", "rollback", "batch"]);
    expect(state.ended?.code).toBe("CANCELLED");
  });

  it("a queued transaction can be cancelled, and is otherwise rejected at its deadline", () => {
    const [running] = begin();
    answer();
    const [second] = begin();
    const [, third] = begin();
    second.cancel();
    for (let n = 0; n < 5; n += 1) {
      step(running);
      answer();
      clock.advance(500);
    }
    expect(third.ended).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
    step(running, "commit");
    answer();
    expect(verbs().filter((verb) => verb === "begin")).toHaveLength(1);
  });

  it("an open transaction is aborted when leadership is lost", () => {
    const [running, state] = begin();
    answer();
    const waiting = step(running);
    driver.follow(failure("NOT_LEADER", "node 2 leads"));
    expect(state.ended).toMatchObject({ code: "TRANSACTION_ABORTED", outcome: "not-applied" });
    expect(waiting.failed?.code).toBe("TRANSACTION_ABORTED");
    expect(engine.writers).toHaveLength(2);
  });

  it("a time limit does not abort a commit that has already reached the writer", () => {
    const [running, state] = begin({ totalMs: 300 });
    answer();
    step(running);
    answer();
    const commit = step(running, "commit");
    clock.advance(301);
    running.cancel();
    expect(commit).toEqual({ done: false, failed: null });
    answer({ kind: "proposal", payload: NOTHING, result: NOTHING });
    driver.follow(failure("NOT_LEADER", "node 2 leads"));
    expect(commit).toEqual({ done: false, failed: null });
    expect(state.ended).toBeNull();
    committing[0]?.done(NOTHING, 2);
    expect(commit.done).toBe(true);
  });

  it("a transaction is aborted if its writer exits before the commit is proposed", () => {
    const [running, state] = begin();
    answer();
    const commit = step(running, "commit");
    engine.writer.events.exited("killed");
    expect(commit.failed).toMatchObject({ outcome: "not-applied" });
    expect(state.ended).toBeNull();
    engine.writer.ready(1);
    expect(verbs()).toEqual([]);
  });

  it("a statement that ends SQLite's transaction aborts the interactive transaction, and the writer is replaced", () => {
    const [running, state] = begin();
    answer();
    const bad = step(running);
    const broken = failure("REFUSED", "the statement ended it");
    answer({ kind: "broken", failure: broken });
    expect(bad.failed).toBe(broken);
    expect(state.ended).toMatchObject({
      code: "TRANSACTION_ABORTED",
      message: "the transaction was rolled back by a statement that failed: the statement ended it",
      facts: { reason: "statement", code: "REFUSED" },
    });
    expect(engine.writers).toHaveLength(2);
  });

  const REFUSALS = {
    "an expired session": failure("SESSION_EXPIRED", "the session 7 is unknown"),
    "a duplicate sequence number": failure("SEQUENCE_EXPIRED", "a late duplicate", "unknown"),
    "a different engine version": failure("NOT_SERVING", "this node has another version"),
  } as const;

  describe.each(Object.entries(REFUSALS))(
    "a transaction that the writer refuses to begin because of %s",
    (_, why) => {
      const refused = { kind: "failure", failure: why } as const;

      it("a rejected transaction does not block the writer", () => {
        const [running, state] = begin();
        driver.leader.submit(request().request);
        answer(refused);
        expect(state).toEqual({ opened: false, ended: why });
        expect(verbs()).toEqual(["begin", "batch"]);
        running.cancel();
        expect(verbs()).toEqual(["begin", "batch"]);
      });

      it("a rejected transaction does not block the writer while the rejection is waiting for a majority", () => {
        holdsObserved = true;
        const [running, state] = begin();
        driver.leader.submit(request().request);
        answer(refused);
        expect(verbs()).toEqual(["begin", "batch"]);
        running.cancel();
        expect(state.ended?.code).toBe("CANCELLED");
        expect(verbs()).toEqual(["begin", "batch"]);
      });

      it("a transaction that was cancelled before being rejected does not block the writer", () => {
        const [running] = begin();
        driver.leader.submit(request().request);
        running.cancel();
        answer(refused);
        answer();
        expect(verbs()).toEqual(["begin", "rollback", "batch"]);
      });
    },
  );

  it("a transaction is rolled back if its commit is rejected because the node is overloaded", () => {
    const [running, state] = begin();
    answer();
    driver.leader.submit(request().request);
    const { pendingBytes } = DEFAULT_LIMITS;
    step(running, "run");
    admission.enterWrite(pendingBytes);
    const commit = step(running, "commit");
    admission.leaveWrite(pendingBytes);
    clock.advance(1);
    expect(commit.failed?.code).toBe("OVERLOADED");
    expect(state.ended?.code).toBe("OVERLOADED");
    expect(verbs()).toEqual(["begin", "run", "rollback", "batch"]);
  });

  it("committing a transaction before it is open fails, and the transaction is dropped or rolled back", () => {
    const [open] = begin();
    const [early] = begin();
    driver.leader.submit(request().request);
    for (const running of [early, open]) {
      const commit = step(running, "commit");
      clock.advance(1);
      expect(commit.failed?.code).toBe("INVALID_ARGUMENT");
    }
    answer();
    answer();
    expect(verbs()).toEqual(["begin", "rollback", "batch"]);
  });

  it("a transaction's first commit still gets a response after a second commit is rejected", () => {
    const [running] = begin();
    answer();
    step(running);
    const [first, second] = [step(running, "commit"), step(running, "commit")];
    clock.advance(1);
    expect(second.failed?.code).toBe("INVALID_ARGUMENT");
    engine.writer.events.exited("killed");
    expect(first.failed).toMatchObject({ code: "TRANSACTION_ABORTED", outcome: "not-applied" });
  });

  it.each(["commit", "rollback"])("a handover waits for a %s, and holds back new work", (end) => {
    const [running] = begin();
    answer();
    let drainedAfter: unknown;
    driver.leader.drain(() => (drainedAfter = verbs()));
    begin({ writeOptions: { database: "other" } });
    clock.advance(1);
    if (end === "commit") step(running, end);
    else driver.leader.abortTransactions();
    answer();
    clock.advance(1);
    driver.leader.resumeExecuting();
    expect(drainedAfter).toEqual(["begin", end]);
    expect(verbs()).toEqual(["begin", end, "begin"]);
  });

  describe("with several databases", () => {
    const PROPOSAL = { kind: "proposal", payload: NOTHING, result: NOTHING } as const;
    const on = (database: string) => ({ writeOptions: { database } });
    const sent = () =>
      engine.writer.jobs.map(
        ({ action, writeOptions }) => `${action.kind} ${writeOptions?.database}`,
      );

    function write(
      database: string,
      batch: Uint8Array = NOTHING,
      timeoutMs = 0,
      user = "",
    ): Failure[] {
      const failures: Failure[] = [];
      const call = { session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs, user };
      writes.execute(
        { ...call, ...on(database), action: { kind: "batch", batch } },
        { done() {}, failed: (why) => failures.push(why) },
      );
      return failures;
    }

    it("an idle transaction delays neither the writes of other databases nor their COMMIT", () => {
      for (const name of "aab") begin(on(name));
      for (const name of "abc") write(name);
      expect(sent()).toEqual(["begin a", "begin b", "batch c"]);
      for (const outcome of [ANSWER, ANSWER, PROPOSAL]) answer(outcome);
      driver.applicable(2);
      driver.demand(2);
      expect(engine.writer.commits).toEqual([{ index: 2, term: 2 }]);
    });

    it("a transaction on the catalog pauses all databases, and their waiting writes are then served in turn", () => {
      const [running] = begin(on("*"));
      answer();
      for (const name of "aaabbc") write(name);
      running.cancel();
      answer();
      expect(sent()).toEqual([
        "begin *",
        "rollback *",
        ...[..."abcaba"].map((name) => `batch ${name}`),
      ]);
    });

    it("a drop waits for its database's transaction, and overtakes its queue", () => {
      const [running] = begin(on("a"));
      answer();
      begin(on("a"));
      for (const name of "ab") write("*", encodeCatalogChange({ verb: "drop", name }));
      step(running, "commit");
      expect(sent()).toEqual(["begin a", "batch *", "commit a", "batch *"]);
    });

    it.for([
      ["database:a", 0, 0],
      ["database:a", 2, 200],
      ["database:a", 20, 400],
      ["operator", 20, 100],
    ] as const)(
      "after a slow write by %s, with %i writes elsewhere, the database yields for %i ms",
      ([user, others, yieldMs]) => {
        write("a", NOTHING, 0, user);
        clock.advance(400);
        write("a", NOTHING, 0, user);
        if (others > 0) write("b");
        let waitedMs = -50;
        for (let count = 0; count < 20 && sent().lastIndexOf("batch a") === 0; count += 1) {
          if (count > 0) clock.advance(50);
          if (count > 0 && count <= others) write("b");
          while (answered < sent().length) answer();
          waitedMs += 50;
        }
        expect(waitedMs).toBe(yieldMs);
      },
    );

    it.for(["database:a", "service"])(
      "a tenant that restarts the writer as %s is suspended for longer each time",
      (user) => {
        if (user === "service") engine.untrusted.add("a");
        const other = user === "service" ? "b" : "a";
        for (const suspendedMs of [2_000, 4_000]) {
          expect(write("a", NOTHING, 300, user)).toEqual([]);
          clock.advance(350);
          engine.writer.ready(1);
          clock.advance(suspendedMs - 200);
          const failures = [write("a", NOTHING, 0, user), write(other)];
          clock.advance(50);
          engine.writer.answer(ANSWER);
          clock.advance(150);
          expect(failures).toMatchObject([[{ facts: { limit: "writerRestarts" } }], []]);
        }
      },
    );

    it("the replay of a transaction that was lost with the writer overtakes other sessions", () => {
      begin(on("a"));
      answer();
      write("a");
      engine.writer.events.exited("killed");
      begin({ ...on("a"), isReplay: true });
      engine.writer.ready(1);
      expect(sent()).toEqual(["begin a"]);
    });

    it.for([true, false])(
      "a write that times out ends other transactions only if it ignores the interrupt: %s",
      (ignores) => {
        const interrupted = new Set<number>();
        const writer = Object.assign(engine.writer, {
          busyMs: 100,
          interrupt: (id: number) => interrupted.add(id),
        });
        const [, other] = begin(on("a"));
        answer();
        const failures = write("b", NOTHING, 300);
        clock.advance(400);
        expect([[...interrupted], failures]).toEqual([[writer.jobs[1]?.id], []]);
        if (ignores) writer.busyMs = 400;
        else answer({ kind: "interrupted" });
        clock.advance(50);
        expect(failures).toMatchObject([{ code: "DEADLINE_EXCEEDED", outcome: "not-applied" }]);
        expect([writer.ended, other.ended?.code]).toEqual(
          ignores ? ["killed", "TRANSACTION_ABORTED"] : [null, undefined],
        );
      },
    );
  });

  it("a transaction counts towards the node's limits only until it ends", () => {
    const count = () => {
      const before = admission.enterWrite(0);
      admission.leaveWrite(0);
      return before;
    };
    for (let n = 0; n < 21_000; n += 1) {
      const [running] = begin();
      answered = engine.writer.jobs.length - 1;
      answer();
      step(running);
      answer();
      running.cancel();
      answer();
    }
    expect(count()).toBeNull();
  });
});
