/**
 * Tests listing, cancelling and resending long writes and transactions, and the errors reported to
 * the writes queued behind them.
 */

import { beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { failure } from "../../src/model/errors.ts";
import { NodeActivity } from "../../src/node/activity.ts";
import { AdmissionControl } from "../../src/node/admission.ts";
import { checkOptions } from "../../src/node/config.ts";
import { NodeMetrics } from "../../src/node/node-metrics.ts";
import { Proposals } from "../../src/node/write/proposals.ts";
import { Writes } from "../../src/node/write/writes.ts";
import type { WriterDriver } from "../../src/node/writer-driver/writer-driver.ts";
import type { BeginCall, ExecuteCall } from "../../src/ports/node-service.ts";
import {
  Clock,
  FakeEngine,
  FakeLog,
  FakeRaft,
  type FakeWriter,
  makeDriver,
  silent,
} from "./fakes.ts";

const NOTHING = new Uint8Array(0);
const ANSWER = { kind: "answer", result: NOTHING, index: 0 } as const;
const CANCELLED = failure("CANCELLED", "by an operator");
const NUMBERS = { session: 0, sequence: 0, acknowledgedThrough: 0, clientAddress: "10.0.0.1:5" };

let clock: Clock;
let log: FakeLog;
let engine: FakeEngine;
let driver: WriterDriver;
let proposals: Proposals;
let admission: AdmissionControl;
let writes: Writes;
let activity: NodeActivity;

beforeEach(() => {
  clock = new Clock();
  log = new FakeLog();
  engine = new FakeEngine();
  const { environment } = clock;
  const { readers } = engine;
  const address = "127.0.0.1:1";
  const peers = new Map([[1, address]]);
  const config = checkOptions({ id: 1, dir: "unused", peers, advertise: address }, "test");
  const metrics = new NodeMetrics(environment);
  const propose = () => {
    const at = { index: log.terms.push(2) - 1, term: 2 };
    return { kind: "accepted", first: at, last: at } as const;
  };
  const raft = { propose, status: () => new FakeRaft(() => ({})).status() };
  proposals = new Proposals({ raft, metrics, notLeader: () => CANCELLED, barrier() {} });
  driver = makeDriver(
    { engine, log, clock },
    {
      propose: (...given) => proposals.propose(...given),
      respond: (...given) => proposals.respond(...given),
      idOf: (request) => activity.idOf(request),
    },
  );
  admission = new AdmissionControl(config.limits);
  const gate = { admit() {}, barrier() {}, waiters: () => [] };
  const refusals = { refuseWrite: () => null, refuseRead: () => null, refuseRepair: () => null };
  writes = new Writes({
    log,
    logger: silent,
    engine,
    config,
    environment,
    driver,
    admission,
    metrics,
    gate,
    readers,
    ...refusals,
  });
  activity = new NodeActivity({
    id: 1,
    environment,
    writer: driver.leader.activity,
    proposals,
    gate,
    readers,
  });
  driver.start(() => {});
  log.terms.push(2);
  driver.lead({ index: 1, term: 2 });
  catchUp();
});

/** Makes a new writer apply the whole log, all of which is committed. */
function catchUp(): void {
  engine.writer.ready(0);
  driver.applicable(log.lastIndex());
  engine.writer.events.applied({ index: log.lastIndex(), term: 2 }, null);
}

/** Starts a write and returns its responses, each of which is "done" or a failure. */
function write(user: string, timeoutMs = 20_000): unknown[] {
  const answers: unknown[] = [];
  writes.execute(
    { ...NUMBERS, user, timeoutMs, action: { kind: "batch", batch: Uint8Array.of(1) } },
    { done: () => answers.push("done"), failed: (why) => answers.push(why) },
  );
  return answers;
}

function begin(user: string, timeoutMs = 20_000, more: Partial<BeginCall> = {}) {
  const answers: unknown[] = [];
  const reading = { consistency: "linearizable", atLeast: 0, maxStalenessMs: 0 } as const;
  const limits = { timeoutMs, idleMs: 0, totalMs: 0 };
  const running = writes.begin(
    { ...NUMBERS, ...reading, ...limits, user, readOnly: false, batch: Uint8Array.of(1), ...more },
    { opened: () => answers.push("open"), failed: (why) => answers.push(why) },
  );
  const step = (kind: "run" | "commit") =>
    running.step({ step: kind, batch: Uint8Array.of(2), timeoutMs: 0 }, { done() {}, failed() {} });
  return { answers, step };
}

function open(user: string) {
  const transaction = begin(user);
  engine.writer.answer(ANSWER, engine.writer.jobs.length - 1);
  return transaction;
}

function requestOf(user: string) {
  const found = activity.list().find((request) => request.user === user);
  if (found === undefined) throw new Error(`no request of ${user} is listed`);
  return found;
}

const executed = () => engine.writer.jobs.map(({ user, action }) => `${user} ${action.kind}`);

test("an idle transaction is listed with the writes that it blocks", () => {
  open("ana");
  write("eva");
  clock.advance(1_000);
  const holder = requestOf("ana");
  expect(holder).toMatchObject({ kind: "transaction", state: "idle", blocks: 1, ageMs: 1_000 });
  expect(requestOf("eva")).toMatchObject({ state: "waiting", blockedBy: holder.id() });
});

test("a transaction that holds the writer for too long is reported as a problem until it is cancelled", () => {
  const { answers } = open("ana");
  clock.advance(4_000);
  expect(activity.problems()).toEqual([]);
  clock.advance(2_000);
  const { id, cancel } = requestOf("ana");
  expect(activity.problems()).toMatchObject([{ fix: expect.stringContaining(`cancel ${id()}`) }]);
  cancel?.(CANCELLED);
  expect(answers).toEqual(["open", CANCELLED]);
  expect(activity.problems()).toEqual([]);
});

test("the id of a finished request does not match any later request", () => {
  write("ana");
  const id = requestOf("ana").id();
  expect(activity.find(id)?.user).toBe("ana");
  engine.writer.proposal(0);
  proposals.committed(2, () => 2);
  write("ana");
  expect(requestOf("ana").id()).not.toBe(id);
  expect(activity.find(id)).toBeNull();
});

test("a cancelled write is not proposed even if the writer has already executed it", () => {
  const answers = write("ana");
  write("eva");
  requestOf("ana").cancel?.(CANCELLED);
  engine.writer.proposal(0);
  expect([answers, log.lastIndex()]).toEqual([[CANCELLED], 1]);
  catchUp();
  expect(executed()).toEqual(["eva batch"]);
});

test("cancelling a write that is queued behind a slow write does not interrupt the slow write", () => {
  write("ana");
  write("eva");
  requestOf("eva").cancel?.(CANCELLED);
  clock.advance(2_000);
  expect(engine.writers).toHaveLength(1);
  engine.writer.proposal(0);
  clock.advance(100);
  expect([engine.writers.length, log.lastIndex()]).toEqual([2, 2]);
});

test.each(["a write", "a step", "a first step"])(
  "a transaction keeps its place in the queue when %s ahead of it is cancelled",
  (what) => {
    if (what === "a write") write("ana");
    else if (what === "a step") open("ana").step("run");
    else begin("ana");
    const { answers } = begin("eva");
    requestOf("ana").cancel?.(CANCELLED);
    clock.advance(1_000);
    catchUp();
    expect([engine.writers.length, executed(), answers]).toEqual([2, ["eva begin"], []]);
    expect(admission.pending.writes).toBe(1);
  },
);

test("queued writes and transactions never reach the writer once they are cancelled", () => {
  open("ana");
  const answers = [write("eva"), begin("ida").answers];
  write("uta");
  for (const user of ["eva", "ida", "ana"]) requestOf(user).cancel?.(CANCELLED);
  expect(answers).toEqual([[CANCELLED], [CANCELLED]]);
  expect(executed()).toEqual(["ana begin", "ana rollback", "uta batch"]);
});

test("a transaction cannot be cancelled once its commit has reached the writer or has been proposed", () => {
  open("ana").step("commit");
  expect(requestOf("ana").cancel).toBeNull();
  engine.writer.proposal(1);
  expect(requestOf("ana")).toMatchObject({ state: "committing", cancel: null });
});

test.each([
  ["idle transaction", "not-applied", () => open("ana")],
  ["write", "unknown", () => write("ana")],
])(
  "writes that time out behind a long-running %s identify it in their error",
  (what, outcome, hold) => {
    hold();
    const late = [write("eva", 1_000), begin("ida", 1_000).answers];
    clock.advance(1_100);
    const id = requestOf("ana").id();
    const message = expect.stringContaining(`${what} ${id} has held the writer for 1.`);
    const error = { code: "DEADLINE_EXCEEDED", message, facts: { blockedBy: id } };
    expect(late).toMatchObject([[{ ...error, outcome }], [{ ...error, outcome: "not-applied" }]]);
    expect(JSON.stringify(late)).not.toContain("ana");
  },
);

test("a write that times out in the writer and is applied later receives only one response", () => {
  write("ana");
  const answers = write("eva", 1_000);
  clock.advance(1_100);
  engine.writer.proposal(0);
  engine.writer.proposal(1);
  proposals.committed(3, () => 2);
  expect([answers.length, admission.pending.writes]).toEqual([1, 0]);
});

const LONG = { timeoutMs: 600_000, writeOptions: { longRunning: true } };

/** Sends the first write of a session. */
function send(more: Partial<ExecuteCall> = {}) {
  const answers: unknown[] = [];
  const action = { kind: "batch", batch: Uint8Array.of(1) } as const;
  const running = writes.execute(
    { ...NUMBERS, session: 7, sequence: 1, user: "ana", timeoutMs: 20_000, action, ...more },
    { done: () => answers.push("done"), failed: (why) => answers.push(why.code) },
  );
  return { answers, running };
}

test("a long-running write outlasts the node's limit and a setting, but not its own deadline", () => {
  const { answers } = send(LONG);
  writes.set(
    { name: "user.eva", value: "read", timeoutMs: 0, user: "" },
    { done() {}, failed() {} },
  );
  clock.advance(599_000);
  expect([answers, engine.writers.length]).toEqual([[], 1]);
  clock.advance(2_000);
  expect(answers).toEqual(["DEADLINE_EXCEEDED"]);
});

function set(name: string, value: string, more = {}): void {
  writes.set({ name, value, timeoutMs: 10_000, user: "", ...more }, { done() {}, failed() {} });
}

test("a revocation interrupts a long-running write, even if another setting waits before it", () => {
  send(LONG);
  set("user.eva", "read", { timeoutMs: 600_000 });
  set("user.ana", "", { isRevocation: true });
  clock.advance(4_200);
  expect(engine.writers).toHaveLength(2);
  catchUp();
  engine.writer.answer(ANSWER);
  const settings = [{ name: "user.eva" }, { name: "user.ana" }];
  expect(engine.writer.jobs).toMatchObject(settings.map((setting) => ({ action: { setting } })));
});

test("a revocation interrupts a step of a long-running transaction", () => {
  const { answers, step } = begin("ana", 20_000, { ...LONG, totalMs: 600_000 });
  engine.writer.answer(ANSWER);
  step("run");
  set("user.ana", "", { isRevocation: true });
  clock.advance(4_200);
  expect(answers).toMatchObject(["open", { code: "TRANSACTION_ABORTED" }]);
});

test("a revocation rolls back a long-running transaction that locks the catalog", () => {
  const writeOptions = { longRunning: true, database: "*" };
  const { answers } = begin("ana", 20_000, { writeOptions, totalMs: 600_000 });
  engine.writer.answer(ANSWER);
  set("user.ana", "", { isRevocation: true });
  clock.advance(2_200);
  expect(answers).toMatchObject(["open", { code: "TRANSACTION_ABORTED" }]);
});

test("a long-running transaction outlasts the node's limits, but is rolled back when it is idle", () => {
  const { answers, step } = begin("ana", 20_000, { ...LONG, totalMs: 600_000 });
  engine.writer.answer(ANSWER);
  step("run");
  clock.advance(500_000);
  engine.writer.answer(ANSWER, 1);
  expect(answers).toEqual(["open"]);
  clock.advance(31_000);
  expect(answers).toMatchObject(["open", { facts: { limit: "idleMs" } }]);
});

test("a running write continues without its connection, and its resent copy gets the result", () => {
  send().running.cancel("disconnected");
  clock.advance(15_000);
  const { answers } = send();
  clock.advance(10_000);
  engine.writer.proposal(0);
  proposals.committed(2, () => 2);
  expect([answers, executed(), admission.pending.writes]).toEqual([["done"], ["ana batch"], 0]);
});

test("a write without a session is stopped when its connection is lost", () => {
  send({ session: 0 }).running.cancel("disconnected");
  clock.advance(1_000);
  expect(engine.writers).toHaveLength(2);
});

test("a resent write does not run again after balsa cancel", () => {
  const copies = [send(), send()];
  requestOf("ana").cancel?.(CANCELLED);
  clock.advance(1_000);
  catchUp();
  expect([copies.flatMap(({ answers }) => answers), executed()]).toEqual([
    ["CANCELLED", "CANCELLED"],
    [],
  ]);
});

test("only the latest copy of a resent write can cancel it", () => {
  const [first, second, third] = [send(), send(), send()];
  for (const { running } of [first, second]) running.cancel();
  clock.advance(1_000);
  expect(third.answers).toEqual([]);
  third.running.cancel();
  clock.advance(1_000);
  expect(third.answers).toEqual(["DEADLINE_EXCEEDED"]);
});

test.each([
  { sequence: 2 },
  { session: 8 },
  { user: "eva" },
  { writeOptions: { database: "other" } },
])("a write that differs from the running one by %j does not get its result", (difference) => {
  send();
  const { answers } = send(difference);
  engine.writer.proposal(0);
  proposals.committed(2, () => 2);
  expect(answers).toEqual([]);
});

test("a write that waits for a long commit is not stopped, and the writer is not replaced", () => {
  const { answers } = send({ timeoutMs: 600_000 });
  for (let second = 0; second < 40; second += 1) {
    clock.advance(1_000);
    engine.writer.events.committing?.();
  }
  expect([answers, engine.writers.length]).toEqual([[], 1]);
});

const SESSION = { session: 5, sequence: 1 };
const STEPPED = { kind: "provisional", result: NOTHING } as const;
const answerLast = (outcome: Parameters<FakeWriter["answer"]>[0]) =>
  engine.writer.answer(outcome, engine.writer.jobs.length - 1);

/** Opens a transaction that locks rows. `blocked` is the outcome of a request that waits for it. */
function openWithRows(user: string, more: Partial<BeginCall> = {}) {
  const transaction = begin(user, 20_000, { locksRows: true, ...more });
  const by = engine.writer.jobs.at(-1)?.lockOwner ?? 0;
  answerLast(STEPPED);
  return { ...transaction, blocked: { kind: "blocked", by } as const };
}

describe("with row locks", () => {
  test("a blocked write is listed, delays no other write, and runs again after its blocker's commit", () => {
    const holder = openWithRows("ana");
    write("eva");
    answerLast(holder.blocked);
    expect(requestOf("ana")).toMatchObject({ kind: "transaction", state: "idle", blocks: 1 });
    expect(requestOf("eva")).toMatchObject({ state: "waiting", blockedBy: requestOf("ana").id() });
    write("rui");
    answerLast(ANSWER);
    holder.step("commit");
    answerLast({ kind: "proposal", payload: NOTHING, result: NOTHING });
    expect(executed()).toEqual(["ana rows", "eva batch", "rui batch", "ana rows", "eva batch"]);
  });

  test("a blocked write fails at its deadline, names its blocker, and gives up its place", () => {
    const holder = openWithRows("ana");
    const answers = write("eva", 1_000);
    answerLast(holder.blocked);
    const facts = { blockedBy: requestOf("ana").id() };
    clock.advance(1_100);
    expect(answers).toMatchObject([{ code: "DEADLINE_EXCEEDED", outcome: "not-applied", facts }]);
    expect(engine.writer.unlocks).toEqual([engine.writer.jobs[1]?.id]);
  });

  test.each([
    ["is cancelled", () => requestOf("ana").cancel?.(CANCELLED)],
    ["is idle for too long", () => clock.advance(5_100)],
    ["is replayed", () => begin("ana", 20_000, { ...SESSION, locksRows: true, isReplay: true })],
  ])("a transaction that %s releases its locks", (_what, end) => {
    const holder = openWithRows("ana", { ...SESSION, idleMs: 5_000 });
    const waiter = begin("eva");
    answerLast(holder.blocked);
    end();
    expect(holder.answers).toMatchObject(["open", { outcome: "not-applied" }]);
    clock.advance(20);
    for (let at = 2; executed()[at] !== "eva begin" && at < 5; at += 1) {
      engine.writer.answer(STEPPED, at);
      clock.advance(20);
    }
    answerLast(ANSWER);
    expect([engine.writer.unlocks, waiter.answers]).toEqual([[holder.blocked.by], ["open"]]);
  });

  test("a cancelled transaction that was waiting does not run when its blocker ends", () => {
    const [holder, waiter] = [openWithRows("ana"), openWithRows("eva")];
    waiter.step("run");
    answerLast(holder.blocked);
    requestOf("eva").cancel?.(CANCELLED);
    expect(engine.writer.unlocks).toEqual([waiter.blocked.by]);
    holder.step("commit");
    answerLast(ANSWER);
    expect(executed().slice(2)).toEqual(["eva rows", "ana rows"]);
  });

  test("a transaction that needs the database's lock takes it, and then sends its pending steps", () => {
    const holder = openWithRows("ana");
    holder.step("run");
    holder.step("commit");
    answerLast({ kind: "needsDatabase", reason: "size" });
    write("eva");
    expect(engine.writer.jobs.at(-1)).toMatchObject({ lockOwner: holder.blocked.by });
    answerLast(ANSWER);
    expect(executed().slice(2)).toEqual(["ana begin", "ana run", "ana commit", "eva batch"]);
  });

  test("a new transaction that falls back to the database's lock begins as an ordinary one", () => {
    const info = vi.spyOn(silent, "info");
    onTestFinished(() => info.mockRestore());
    const { answers } = begin("ana", 20_000, { locksRows: true });
    answerLast({ kind: "needsDatabase", reason: "fallback" });
    clock.advance(100);
    write("eva");
    expect(engine.writer.jobs.at(-1)).toMatchObject({
      action: { kind: "begin" },
      lockOwner: undefined,
    });
    answerLast(ANSWER);
    expect([answers, executed()]).toEqual([["open"], ["ana rows", "ana begin"]]);
    expect(info).toHaveBeenCalledWith(
      { database: "main" },
      expect.stringContaining("gained nothing"),
    );
  });

  test("a blocked transaction that has not opened falls back before a later one", () => {
    const holder = openWithRows("ana");
    begin("eva", 20_000, { locksRows: true });
    answerLast(holder.blocked);
    begin("rui", 20_000, { locksRows: true });
    answerLast({ kind: "needsDatabase", reason: "fallback" });
    expect(executed().slice(1, 4)).toEqual(["eva rows", "rui rows", "eva rows"]);
  });

  /** Sends three writes of a session, of which the first is blocked. @returns their errors */
  function pipelineBehind(blocked: Parameters<FakeWriter["answer"]>[0]) {
    const errors: [number, string][] = [];
    const failure = { ...CANCELLED, code: "OUT_OF_ORDER" } as const;
    for (const sequence of [1, 2, 3]) {
      const action = { kind: "batch", batch: NOTHING } as const;
      const call = { ...NUMBERS, action, user: "eva", session: 9, sequence, follows: sequence - 1 };
      const failed = ({ code }: { code: string }) => errors.push([sequence, code]);
      writes.execute({ ...call, timeoutMs: sequence < 3 ? 9_000 : 1_000 }, { done() {}, failed });
      answerLast(sequence === 1 ? blocked : { kind: "failure", failure });
    }
    return errors;
  }

  test("a write gives up its place in a lock's queue to an earlier one of its session", () => {
    const holder = openWithRows("ana");
    const send = (sequence: number) => {
      const action = { kind: "batch", batch: NOTHING } as const;
      const call = { ...NUMBERS, action, user: "eva", session: 9, sequence, follows: sequence - 1 };
      writes.execute({ ...call, timeoutMs: 9_000 }, { done() {}, failed() {} });
      return engine.writer.jobs.at(-1)?.id ?? 0;
    };
    const [first, second] = [send(1), send(2)];
    const at = engine.writer.jobs.length - 2;
    for (const each of [at, at + 1]) engine.writer.answer(holder.blocked, each);
    holder.step("commit");
    answerLast(ANSWER);
    engine.writer.answer({ kind: "blocked", by: second }, at + 3);
    answerLast({ kind: "failure", failure: { ...CANCELLED, code: "OUT_OF_ORDER" } });
    clock.advance(0);
    expect(engine.writer.jobs.slice(at + 5).map(({ id }) => id)).toEqual([first, second]);
  });

  test("the later writes of a session wait behind its blocked one, and run together with it", () => {
    const holder = openWithRows("ana");
    const errors = pipelineBehind(holder.blocked);
    expect(requestOf("ana")).toMatchObject({ blocks: 3 });
    holder.step("commit");
    answerLast(ANSWER);
    expect([errors, engine.writer.jobs.slice(5).map(({ sequence }) => sequence)]).toEqual([
      [],
      [1, 2, 3],
    ]);
  });

  test("a write that waits behind a blocked one of its session fails at its own deadline", () => {
    const errors = pipelineBehind(openWithRows("ana").blocked);
    clock.advance(1_100);
    expect(errors).toEqual([[3, "DEADLINE_EXCEEDED"]]);
  });

  test("a deadlock is logged with its table and both statements", () => {
    const warn = vi.spyOn(silent, "warn");
    onTestFinished(() => warn.mockRestore());
    openWithRows("ana").step("run");
    const error = failure("TRANSACTION_ABORTED", "deadlock", "not-applied", { table: "t" });
    const statements = { waiting: ["one", "other"], changed: "third" };
    answerLast({ kind: "failure", failure: error, statements });
    const facts = { database: "main", table: "t", ...statements };
    expect(warn.mock.calls).toEqual([[facts, expect.stringContaining("deadlock")]]);
  });

  test("a handover withdraws a blocked write, so that the step behind it can run", () => {
    const [holder, second] = [openWithRows("ana"), openWithRows("rui")];
    const answers = write("eva");
    const by = engine.writer.jobs.at(-1)?.id ?? 0;
    answerLast(holder.blocked);
    second.step("run");
    answerLast({ kind: "blocked", by });
    driver.leader.drain(() => {});
    clock.advance(100);
    expect([engine.writer.unlocks, answers]).toEqual([[by], []]);
    expect(executed().slice(2)).toEqual(["eva batch", "rui rows", "rui rows"]);
  });

  test("a handover lets open transactions finish, and holds back other writes", () => {
    const holder = openWithRows("ana");
    let isDrained = false;
    driver.leader.drain(() => {
      isDrained = true;
    });
    write("eva");
    clock.advance(100);
    holder.step("commit");
    expect([isDrained, executed()]).toEqual([false, ["ana rows", "ana rows"]]);
    answerLast(ANSWER);
    clock.advance(100);
    expect(isDrained).toBe(true);
  });

  test("a leader that steps down aborts the transactions, rejects their waiters and replaces its writer", () => {
    const holder = openWithRows("ana");
    const answers = write("eva");
    answerLast(holder.blocked);
    clock.advance(100);
    const { writer } = engine;
    driver.follow(failure("NOT_LEADER", "no longer"));
    expect([holder.answers, answers]).toMatchObject([
      ["open", { code: "TRANSACTION_ABORTED" }],
      [{ code: "NOT_LEADER" }],
    ]);
    expect([engine.writer === writer, activity.list()]).toEqual([false, []]);
  });
});

test("the log suggests row locks once, when transactions often wait for their database", () => {
  const info = vi.spyOn(silent, "info");
  onTestFinished(() => info.mockRestore());
  open("ana");
  for (let count = 1; count < 1_000; count += 1) begin("eva");
  expect(info).not.toHaveBeenCalled();
  for (let count = 0; count < 5; count += 1) begin("eva");
  expect(info.mock.calls).toEqual([
    [{ database: "main" }, expect.stringContaining("?locking=rows")],
  ]);
});
