/**
 * Tests the job queue on a local database. See e2e/jobs/ for real clusters and worker processes.
 */

import { once } from "node:events";
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from "vitest";
import { BalsaError } from "../../../src/model/errors.ts";
import {
  type JobContext,
  type JobState,
  Jobs,
  PermanentJobError,
} from "../../../src/toolkit/jobs/index.ts";
import * as sql from "../../../src/toolkit/jobs/job-tables.ts";
import { ErrorBackoff } from "../../../src/toolkit/jobs/polling-loop.ts";
import { LocalJobDatabase } from "./local-database.ts";

/** The timers of 400 s or more, which tests fire by hand, and an offset for the monotonic clock. */
const time = vi.hoisted(() => ({ long: [] as { fire: () => void; ms: number }[], offsetMs: 0 }));

vi.mock("../../../src/std/timers.ts", async (original) => ({
  ...(await original<object>()),
  performance: { now: () => performance.now() + time.offsetMs },
  setTimeout: (fire: () => void, ms: number) => {
    if (ms >= 400_000) time.long.push({ fire, ms });
    return setTimeout(fire, ms);
  },
}));

const INVALID = { code: "INVALID_ARGUMENT" };

let local: LocalJobDatabase;
let jobs: Jobs;
let errors: Error[];

beforeEach(async () => {
  local = new LocalJobDatabase();
  errors = [];
  time.long = [];
  jobs = new Jobs(local.db, { onError: (error) => errors.push(error), onFailure: () => {} });
  await jobs.createTables();
});

afterEach(async () => {
  await jobs.stop({ graceMs: 0 });
  expect(errors).toEqual([]);
});

const until = (check: () => unknown) => vi.waitUntil(check, { interval: 1, timeout: 30_000 });
const reaches = (id: number, state: JobState) =>
  until(async () => (await jobs.get(id))?.state === state);

/** Starts a worker whose handlers run until the test finishes them. */
function workManually(name: string, options = {}) {
  const started: { id: number; context: JobContext; finish: (value?: unknown) => void }[] = [];
  const runner = jobs.work(name, options, ({ id }, context) => {
    return new Promise((finish) => {
      started.push({ id, context, finish });
      onTestFinished(() => finish(null));
    });
  });
  const attempt = async (at: number) => (await until(() => started[at])) as (typeof started)[0];
  return { started, runner, attempt };
}

/** Runs one round of a new worker, which performs the maintenance that is due. */
const maintain = (name: string, options = {}) => jobs.work(name, options, () => {}).stop();

const runSql = async (text: string) => local.sqlite.exec(text);

describe("adding", () => {
  const cyclic: { self?: object } = {};
  cyclic.self = cyclic;
  test.each([
    ["undefined", undefined],
    ["a Date", { at: new Date(0) }],
    ["NaN", { n: Number.NaN }],
    ["a bigint", 1n],
    ["a Map", new Map()],
    ["a Buffer", [Buffer.of(1)]],
    ["a function", { run() {} }],
    ["an undefined element", [undefined]],
    ["a cycle", cyclic],
    ["too much text", "é".repeat(70_000)],
  ])("a payload with %s is rejected", async (_, payload) => {
    await expect(jobs.add("a", payload)).rejects.toMatchObject({ facts: { option: "payload" } });
  });

  test.each([
    { key: "" },
    { key: "\ud800" },
    { delay: 1 },
    { priority: 0.5 },
    { maxAttempts: 0 },
    { runAt: new Date("x") },
    { runAt: new Date(0), delayMs: 1 },
    { tx: {} },
    { replace: true },
    { key: "k", keyUntil: "done" },
    { key: "k", keyUntil: "finished", replace: true },
  ])("the options %j are rejected", async (options) => {
    await expect(jobs.add("a", 1, options as object)).rejects.toMatchObject(INVALID);
  });

  test.each(["'{'", "'1' || char(0) || 'x'", "CAST('1' AS BLOB)"])(
    "the payload %s cannot be inserted with SQL",
    async (payload) => {
      const insert = `INSERT INTO db_job (name, payload) VALUES ('a', ${payload})`;
      await expect(runSql(insert)).rejects.toThrow("CHECK constraint failed");
    },
  );

  test.each(["priority", "max_attempts", "run_at"])(
    "a huge %s cannot be inserted with SQL",
    async (column) => {
      const insert = `INSERT INTO db_job (name, ${column}) VALUES ('a', 1 << 60)`;
      await expect(runSql(insert)).rejects.toThrow("CHECK constraint failed");
    },
  );

  test("a payload is returned unchanged", async () => {
    for (const payload of [null, "7", 0.1, { text: '"\0\ud800é', list: [2 ** 53, true, {}] }]) {
      expect((await jobs.get((await jobs.add("a", payload)).id))?.payload).toEqual(payload);
    }
  });

  test("addMany returns each job's id, and a key is unique per name", async () => {
    const { id } = await jobs.add("a", "old", { key: "1" });
    const keys = [undefined, "1", "2", undefined, "2"];
    const results = await jobs.addMany(
      "a",
      keys.map((key, payload) => ({ key, payload })),
    );
    expect(results.map(({ added }) => added)).toEqual([true, false, true, true, false]);
    const stored = await Promise.all(results.map((each) => jobs.get(each.id)));
    expect(stored.map((job) => job?.payload)).toEqual([0, "old", 2, 3, 2]);
    await jobs.cancel(id);
    expect(await jobs.add("a", 1, { key: "1" })).toEqual({ id, added: false });
    expect(await jobs.add("b", 1, { key: "1" })).toMatchObject({ added: true });
  });

  test.each([
    ["started", [false, true, true]],
    ["finished", [false, false, true]],
    ["deleted", [false, false, false]],
  ] as const)("a key is held until its job is %s", async (keyUntil, expected) => {
    const keyed = ["waiting", "running", "failed"].map((key) => ({ key, keyUntil, payload: 1 }));
    await jobs.addMany("a", keyed);
    local.sqlite.exec("UPDATE db_job SET state = key, due_at = iif(key = 'running', 0, NULL)");
    expect((await jobs.addMany("a", keyed)).map(({ added }) => added)).toEqual(expected);
    expect(await jobs.retry(3)).toBe(true);
  });

  test("replace postpones and overwrites a job until it starts, and then adds another", async () => {
    const options = { key: "k", replace: true, delayMs: 1_000 };
    const { id } = await jobs.add("a", 1, options);
    local.nowMs += 900;
    await jobs.addMany(
      "a",
      [2, 3].map((payload) => ({ ...options, payload })),
    );
    expect(await jobs.list()).toMatchObject([
      { id, payload: 3, dueAt: new Date(local.nowMs + 1_000) },
    ]);
    const { attempt } = workManually("a");
    expect(await jobs.add("a", 4, { ...options, delayMs: 0 })).toEqual({ id, added: false });
    await attempt(0);
    expect(await jobs.add("a", 5, options)).toMatchObject({ added: true });
    expect(await jobs.list()).toMatchObject([
      { payload: 5, key: "k" },
      { payload: 4, state: "running" },
    ]);
  });

  test("a job that was replaced while it ran is not retried after an error", async () => {
    const options = { key: "k", replace: true };
    const payloads: unknown[] = [];
    await jobs.add("a", "old", options);
    jobs.work("a", { backoffMs: () => 0 }, async ({ payload }) => {
      if (payloads.push(payload) > 1) return;
      await jobs.add("a", "new", options);
      throw new Error("transient");
    });
    await reaches(1, "cancelled");
    expect((await jobs.get(1))?.error).toMatch(/replaced this one: Error: transient/);
    await until(() => payloads.length === 2);
    expect(payloads).toEqual(["old", "new"]);
  });

  test("a job that was replaced while it ran is cancelled if its worker stops or its lease expires", async () => {
    const keyed = ["released", "expired"].map((key) => ({ key, replace: true, payload: 1 }));
    await jobs.addMany("a", keyed);
    const { attempt, runner } = workManually("a");
    await attempt(0);
    await runSql("UPDATE db_job SET state = 'running', due_at = 0, overdue = 1 WHERE id = 2");
    await jobs.addMany(
      "a",
      keyed.map((job) => ({ ...job, delayMs: 1_000 })),
    );
    await runner.stop({ graceMs: 0 });
    await maintain("a");
    const cancelled = { state: "cancelled", error: expect.stringContaining("replaced") };
    expect([await jobs.get(1), await jobs.get(2)]).toMatchObject([cancelled, cancelled]);
  });

  test("with keyUntil started, a job that waits for a retry gives up its key", async () => {
    const options = { key: "k", keyUntil: "started" } as const;
    await jobs.add("a", 1, options);
    jobs.work("a", {}, () => Promise.reject("transient"));
    await reaches(1, "delayed");
    expect(await jobs.add("a", 2, options)).toMatchObject({ added: true });
  });

  test("updating run_at with SQL postpones or advances a job", async () => {
    await jobs.addMany("a", [{ payload: 1 }, { payload: 2, delayMs: 1_000 }]);
    await runSql(`UPDATE db_job SET run_at = ${local.nowMs} + iif(id = 1, 500, 0)`);
    expect(await jobs.list()).toMatchObject([
      { state: "waiting", dueAt: null },
      { state: "delayed", dueAt: new Date(local.nowMs + 500) },
    ]);
  });

  test("a job that is inserted with SQL waits for run_at, also in the tables of an earlier release", async () => {
    local.sqlite.exec("DROP TRIGGER db_job_delay; DROP TRIGGER db_job_reschedule");
    await maintain("a");
    await runSql(
      `INSERT INTO db_job (name, run_at) VALUES ('a', ${local.nowMs + 1}), ('a', ${local.nowMs})`,
    );
    jobs.work("a", {}, () => {});
    await reaches(2, "completed");
    expect(await jobs.get(1)).toMatchObject({ state: "delayed" });
    local.nowMs += 1;
    await reaches(1, "completed");
  });
});

describe("working", () => {
  test("a handler that hangs fails each attempt after timeoutMs", async () => {
    const { id } = await jobs.add("a", 1, { maxAttempts: 2 });
    const { attempt } = workManually("a", { timeoutMs: 5, backoffMs: () => 0 });
    await reaches(id, "failed");
    const { context } = await attempt(1);
    expect(context.signal.reason).toMatchObject({ code: "DEADLINE_EXCEEDED" });
    await expect(context.complete(local.db)).rejects.toMatchObject({ code: "CANCELLED" });
    expect((await jobs.get(id))?.error).toContain("timeoutMs");
  });

  test("an attempt that has timed out cannot complete its job before the timeout is recorded", async () => {
    await jobs.add("a", 1, { maxAttempts: 1 });
    const error = await new Promise((resolve) => {
      jobs.work("a", { timeoutMs: 5 }, async (_, { signal, complete }) => {
        await once(signal, "abort");
        // This transaction would still find the job running.
        resolve(await complete(async () => {}).catch((error) => error));
      });
    });
    expect(error).toMatchObject({ code: "CANCELLED" });
  });

  test("a cancelled job frees its slot although its handler hangs", async () => {
    await jobs.addMany("a", Array(2).fill({ payload: 1 }));
    const { attempt } = workManually("a", { leaseMs: 100 });
    await jobs.cancel((await attempt(0)).id);
    expect((await attempt(1)).id).toBe(2);
  });

  test("a PermanentJobError fails the job at its first attempt", async () => {
    jobs.work("a", {}, () => Promise.reject(new PermanentJobError("no address")));
    await reaches((await jobs.add("a", 1)).id, "failed");
    expect(await jobs.get(1)).toMatchObject({
      failures: 1,
      error: expect.stringContaining("no address"),
    });
  });

  test("a lasting error is reported once, and the pauses grow unless it is an outage", () => {
    const backoff = new ErrorBackoff((error) => errors.push(error as Error));
    const missing = new BalsaError("NO_SUCH_DATABASE", "missing");
    const outage = new BalsaError("DEADLINE_EXCEEDED", "late");
    const pauses = [missing, missing, missing, outage].map((error) => backoff.failed(error));
    backoff.succeeded();
    expect([...pauses, backoff.failed(missing)]).toEqual([1_000, 2_000, 4_000, 1_000, 1_000]);
    expect(errors.splice(0)).toEqual([missing, outage, missing]);
  });

  test("jobs start by priority and then in order, and delays use log time", async () => {
    await jobs.addMany(
      "a",
      [0, 5, 0].map((priority, payload) => ({ priority, payload })),
    );
    const { id } = await jobs.add("a", 3, { delayMs: 5_000, priority: 9 });
    const order: unknown[] = [];
    jobs.work("a", { concurrency: 2 }, ({ payload }) => order.push(payload));
    await reaches(3, "completed");
    expect(order).toEqual([1, 0, 2]);
    local.nowMs += 5_000;
    await maintain("a");
    await reaches(id, "completed");
  });

  test("an idle worker wakes for new jobs, and claims and completes them in batches", async () => {
    jobs.work("a", { concurrency: 100 }, () => {});
    await until(() => local.batches === 1);
    await jobs.addMany(
      "a",
      Array.from({ length: 300 }, () => ({ payload: null })),
    );
    await reaches(300, "completed");
    expect(local.batches).toBeLessThan(10);
  });

  test("a job that always throws fails with its error, and can be retried", async () => {
    const attempts: number[] = [];
    jobs.work("a", { backoffMs: () => 0 }, ({ attempt }) => {
      if (attempts.push(attempt) <= 3) throw new Error("no paper", { cause: "jam" });
    });
    const { id } = await jobs.add("a", 1, { maxAttempts: 3 });
    await reaches(id, "failed");
    expect((await jobs.get(id))?.error).toMatch(/^jam\nWrapped in Error: no paper\n/);
    expect(await jobs.retry(id)).toBe(true);
    await reaches(id, "completed");
    expect(attempts).toEqual([1, 2, 3, 1]);
    expect([await jobs.retry(id), await jobs.cancel(id)]).toEqual([false, false]);
  });

  const LONG = "x".repeat(5_000);
  const cycle = new Error("the reason");
  cycle.cause = cycle;
  test.each([
    ["a wrapper", new Error(LONG, { cause: new Error(LONG, { cause: new Error("the reason") }) })],
    ["a long query", new Error(`\nINSERT\n${LONG} - the reason`)],
    ["an AggregateError", new Error("fetch", { cause: new AggregateError(["the reason"]) })],
    ["a cycle", cycle],
  ])(
    "the first line of a job's error and a warning give the reason behind %s",
    async (_, error) => {
      const warn = vi.spyOn(process, "emitWarning").mockImplementation(() => {});
      onTestFinished(() => warn.mockRestore());
      jobs = new Jobs(local.db);
      const { id } = await jobs.add("a", 1, { maxAttempts: 1 });
      jobs.work("a", {}, () => Promise.reject(error));
      await reaches(id, "failed");
      expect((await jobs.get(id))?.error).toMatch(/^.*the reason\n/);
      expect(warn.mock.calls).toMatchObject([
        [expect.stringMatching(/job 1 \(a\).*the reason$/), {}],
      ]);
    },
  );

  test("an invalid backoff falls back to the default", async () => {
    jobs.work("a", { backoffMs: () => Number.NaN }, () => Promise.reject(null));
    const { id } = await jobs.add("a", 1);
    await reaches(id, "delayed");
    expect((await jobs.get(id))?.error).toContain("backoffMs");
  });

  test("an attempt whose lease expired cannot affect the next attempt", async () => {
    const { id } = await jobs.add("a", 1, { maxAttempts: 1 });
    const paused = workManually("a");
    const first = await paused.attempt(0);
    local.nowMs += 20_000;
    await maintain("a");
    local.nowMs += 5_000;
    const second = await workManually("a").attempt(0);
    await expect(first.context.complete(local.db)).rejects.toMatchObject({ code: "CANCELLED" });
    await expect(first.context.complete(runSql)).rejects.toMatchObject({ code: "CANCELLED" });
    first.finish(Promise.reject(new Error("late")));
    await paused.runner.stop();
    expect(await jobs.get(id)).toMatchObject({ state: "running", failures: 0 });
    await second.context.complete(local.db);
    expect(await jobs.get(id)).toMatchObject({ state: "completed" });
  });

  test("a lease that expired while writes were blocked can still be renewed", async () => {
    const { id } = await jobs.add("a", 1);
    const { context } = await workManually("a", { leaseMs: 100 }).attempt(0);
    for (const progress of [0.1, 0.2]) {
      local.nowMs += 60_000;
      await maintain("a");
      context.progress(progress);
      await until(async () => (await jobs.get(id))?.progress === progress);
    }
    expect(await jobs.get(id)).toMatchObject({ state: "running", error: null });
  });

  test("an attempt cannot complete another job that has reused its id", async () => {
    await jobs.add("old", 1);
    const { context } = await workManually("old").attempt(0);
    local.sqlite.exec("DROP TABLE db_job");
    await jobs.add("new", 1);
    await workManually("new").attempt(0);
    await expect(context.complete(local.db)).rejects.toMatchObject({ code: "CANCELLED" });
  });

  test("a job that is completed through SQL keeps an error that its handler throws afterwards", async () => {
    const { id } = await jobs.add("a", 1);
    jobs.work("a", {}, async (_job, { complete }) => {
      await complete(runSql);
      throw new Error("too late");
    });
    await until(async () => (await jobs.get(id))?.error?.includes("too late"));
    expect(await jobs.list()).toMatchObject([{ name: "a", state: "completed", progress: 1 }]);
  });

  test("large payloads are claimed a few at a time, in order of priority", async () => {
    const payload = "x".repeat(sql.PAYLOAD_BYTES_MAX - 2);
    await jobs.addMany("a", [...Array(11).fill({ payload }), { payload, priority: 1 }]);
    const { started, attempt } = workManually("a", { concurrency: 20 });
    await attempt(11);
    expect(local.batches).toBeGreaterThanOrEqual(1 + 3);
    expect(started.slice(0, 5).map(({ id }) => id)).toEqual([12, 1, 2, 3, 4]);
  });

  test("a foreign key that prevents pruning is reported, and does not stop the queue", async () => {
    await jobs.cancel((await jobs.add("a", 1)).id);
    local.sqlite.exec("CREATE TABLE note (job REFERENCES db_job(id)); INSERT INTO note VALUES (1)");
    jobs.work("a", { keepFailedMs: 0 }, () => {});
    await reaches((await jobs.add("a", 2)).id, "completed");
    expect(errors.splice(0)).toMatchObject([{ message: "FOREIGN KEY constraint failed" }]);
  });

  test("a running job renews its lease, reports progress, and is aborted by cancel", async () => {
    const { id } = await jobs.add("a", 1);
    const { context } = await workManually("a", { leaseMs: 100 }).attempt(0);
    local.nowMs += 99;
    context.progress(0.5);
    await until(async () => (await jobs.get(id))?.progress === 0.5);
    expect((await jobs.get(id))?.dueAt?.getTime()).toBe(local.nowMs + 100);
    const aborted = once(context.signal, "abort");
    expect(await jobs.cancel(id)).toBe(true);
    await aborted;
  });

  test("a process starts one job that lost several leases at a time, without delaying other jobs", async () => {
    await jobs.addMany("a", [{ payload: 1 }, { payload: 2 }]);
    await jobs.add("b", 3);
    local.sqlite.exec("UPDATE db_job SET losses = 3");
    const a = workManually("a", { concurrency: 5 });
    const first = await a.attempt(0);
    const b = workManually("b", { concurrency: 5 });
    await jobs.add("a", 4);
    await jobs.add("b", 5);
    expect([first, await a.attempt(1), await b.attempt(0)].map(({ id }) => id)).toEqual([1, 4, 5]);
    expect(await jobs.list({ state: "waiting" })).toMatchObject([{ id: 3 }, { id: 2 }]);
    await jobs.cancel(2);
    first.finish();
    expect((await b.attempt(1)).id).toBe(3);
  });

  test("a job that lost two leases and keeps running does not block others that did", async () => {
    await jobs.addMany("a", [{ payload: 1 }, { payload: 2 }]);
    local.sqlite.exec("UPDATE db_job SET losses = 2");
    expect((await workManually("a", { concurrency: 2 }).attempt(1)).id).toBe(2);
  });

  test.each([
    ["raise(ABORT, 'vetoed')", "vetoed"],
    ["json('{')", "malformed JSON"],
  ])(
    "a job whose completion a trigger rejects with %s fails, and the others complete",
    async (veto, message) => {
      await jobs.addMany("a", Array(3).fill({ payload: 1, maxAttempts: 1 }));
      local.sqlite.exec(`CREATE TRIGGER veto AFTER UPDATE ON db_job WHEN new.id = 1 AND new.state = 'completed'
      BEGIN SELECT ${veto}; END`);
      jobs.work("a", { concurrency: 2 }, () => {});
      await reaches(3, "completed");
      expect(await jobs.list()).toMatchObject([
        { state: "completed" },
        { state: "completed" },
        { state: "failed", error: expect.stringContaining(message) },
      ]);
      expect(errors.splice(0)).toMatchObject([{ message }]);
    },
  );

  test.each([
    ["claim", "losses = 0", "raise(ABORT, 'vetoed')"],
    ["claim", "losses = 0", "raise(IGNORE)"],
    ["claim as a suspect", "losses = 2", "raise(ABORT, 'vetoed')"],
    ["grace period", "state = 'running', due_at = 0", "raise(ABORT, 'vetoed')"],
    ["lease expiry", "state = 'running', due_at = 0, overdue = 1", "raise(ABORT, 'vetoed')"],
    ["lease expiry", "state = 'running', due_at = 0, overdue = 1", "raise(IGNORE)"],
    ["end of delay", "state = 'delayed', due_at = 0", "raise(IGNORE)"],
    ["end of delay", "state = 'delayed', due_at = 0", "json('{')"],
  ])(
    "a job whose %s (%s) a trigger rejects with %s is reported and retried, and the others complete",
    async (_, change, veto) => {
      await jobs.addMany("a", Array(4).fill({ payload: 1 }));
      local.sqlite.exec(`UPDATE db_job SET ${change} WHERE id < 4;
      CREATE TRIGGER veto BEFORE UPDATE ON db_job WHEN new.id = 2 BEGIN SELECT ${veto}; END`);
      jobs.work("a", { leaseMs: 100 }, () => {});
      const completed = (count: number) =>
        until(async () => {
          local.nowMs += 10;
          return (await jobs.list({ state: "completed" })).length === count;
        });
      await completed(3);
      await jobs.add("a", 1);
      await completed(4);
      expect(errors.splice(0).filter(({ message }) => /skipped/.test(message))).toMatchObject([
        { facts: { job: "2" } },
      ]);
      local.sqlite.exec("DROP TRIGGER veto");
      time.offsetMs += 60_000;
      await completed(5);
    },
  );

  test.each([
    ["promotion", "'delayed', 0"],
    ["claim", "'waiting', NULL"],
  ])("a job whose %s a trigger undoes is skipped", async (_, before) => {
    await runSql(`INSERT INTO db_job (name, state, due_at) VALUES ('a', ${before}); CREATE TRIGGER undo AFTER UPDATE ON db_job
      BEGIN UPDATE db_job SET (state, due_at) = (${before}); END`);
    jobs.work("a", {}, () => {});
    await until(() => errors.length > 0);
    expect(errors.splice(0)).toMatchObject([{ facts: { job: "1" } }]);
  });

  const VALUES = ["1 << 60", "-1 << 60", "-5", "2.5", "9e999", "-9e999", "'x'", "x'00'"];
  test.each(["id", "failures", "losses", "token", "due_at", "finished_at", "turn_ends_at"])(
    "no value of %s in any state crashes the worker, keeps it busy, or blocks other jobs",
    async (column) => {
      const { id } = await jobs.add("a", "good", { priority: -1 });
      for (const value of VALUES) {
        for (const state of ["waiting", "delayed", "running", "failed"]) {
          const dueAt = /delayed|running/.test(state) ? "0" : "NULL";
          const row = { name: "'a'", state: `'${state}'`, due_at: dueAt, [column]: value };
          const insert = `INSERT INTO db_job (${Object.keys(row)}) VALUES (${Object.values(row)})`;
          // The table's constraints reject some of these.
          await runSql(insert).catch(() => {});
        }
      }
      jobs.work("a", { concurrency: 5 }, ({ payload }) => {
        if (payload === null) throw new Error("again");
      });
      await reaches(id, "completed");
      const busy = `SELECT count(*) FROM db_job WHERE state = 'waiting' OR due_at <= ${local.nowMs}`;
      await until(() => local.sqlite.prepare(busy).pluck().get() === 0);
      expect(JSON.stringify(await jobs.list())).toContain("good");
      expect(local.batches).toBeLessThan(100);
    },
  );

  test("a job with an invalid row fails without running, and its error names the column", async () => {
    await runSql("INSERT INTO db_job (name, losses) VALUES ('a', 1 << 60)");
    jobs.work("a", {}, () => {});
    await reaches(1, "failed");
    expect((await jobs.get(1))?.error).toContain("losses in db_job");
  });

  test("a job whose renewal a trigger rejects does not stop the renewals of others", async () => {
    await jobs.addMany("a", Array(2).fill({ payload: 1 }));
    await workManually("a", { concurrency: 2, leaseMs: 100 }).attempt(1);
    local.sqlite.exec(`CREATE TRIGGER veto BEFORE UPDATE OF overdue ON db_job WHEN new.id = 1
      BEGIN SELECT raise(ABORT, 'vetoed'); END`);
    for (let count = 0; count < 2; count++) {
      local.nowMs += 10;
      await until(async () => Number((await jobs.get(2))?.dueAt) === local.nowMs + 100);
    }
    expect(errors.splice(0)[0]?.message).toMatch(/^job 1 is skipped.*vetoed$/);
  });

  test("an error for which the disk has no space is reported, and does not stop the queue", async () => {
    await jobs.addMany("a", Array(2).fill({ payload: 1, maxAttempts: 1 }));
    local.beforeBatch = (statements) => {
      if (JSON.stringify(statements).includes("too long")) throw new BalsaError("NO_SPACE", "full");
    };
    jobs.work("a", {}, ({ id }) => (id === 1 ? Promise.reject("too long") : undefined));
    await reaches(2, "completed");
    expect(await jobs.get(1)).toMatchObject({ state: "failed", error: null });
    expect(errors.splice(0).at(-1)?.message).toMatch(/^job 1 failed.*: too long$/);
  });

  test.each(["UNAUTHENTICATED", "PERMISSION_DENIED", "WRONG_CLUSTER"] as const)(
    "a worker that is locked out with %s aborts its handlers",
    async (code) => {
      await jobs.add("a", 1);
      const { attempt, runner } = workManually("a", { leaseMs: 100 });
      const { signal } = (await attempt(0)).context;
      local.beforeBatch = () => {
        throw new BalsaError(code, "locked out");
      };
      await until(() => signal.aborted);
      expect(signal.reason).toMatchObject({ code });
      await runner.stop({ graceMs: 0 });
      expect(errors.splice(0)[0]).toMatchObject({ code });
    },
  );

  /**
   * Simulates a crash: the workers' last writes are lost, and their leases expire. Returns the
   * states of all jobs.
   */
  async function crash(started: { finish: () => void }[]): Promise<JobState[]> {
    local.beforeBatch = () => {
      throw new Error("crashed");
    };
    await jobs.stop({ graceMs: 0 });
    for (const { finish } of started) finish();
    local.beforeBatch = () => {};
    errors.length = 0;
    const args = { name: "a", skipped: "[]", only: null, leaseMs: 20_000, renewalMs: 0 };
    local.nowMs += 20_000;
    for (const text of [sql.MARK_OVERDUE, sql.EXPIRE]) local.sqlite.prepare(text).run(args);
    return (await jobs.list()).map(({ state }) => state).reverse();
  }

  test("a job fails after five expired leases in a row", async () => {
    const { id } = await jobs.add("a", 1);
    local.sqlite.exec("UPDATE db_job SET losses = 4");
    const released = workManually("a");
    const { finish } = await released.attempt(0);
    await released.runner.stop({ graceMs: 0 });
    finish();
    const states: unknown[] = [];
    for (let loss = 0; loss < 5; loss++)
      states.push(...(await crash([await workManually("a").attempt(0)])));
    expect(states).toEqual(["waiting", "waiting", "waiting", "waiting", "failed"]);
    expect((await jobs.get(id))?.error).toContain("the worker crashed");
  });

  test("a long job survives a job that crashes their process, which then runs alone and fails", async () => {
    await jobs.addMany("a", [{ payload: "long" }, { payload: "faulty" }]);
    local.sqlite.exec("UPDATE db_job SET losses = 4");
    const before = workManually("a", { concurrency: 2 });
    const { context } = await before.attempt(0);
    // The long job outlives its turn, and then the wait of the faulty one.
    local.nowMs += 420_000;
    time.offsetMs += 420_000;
    context.progress(0.5);
    await until(async () => (await jobs.get(1))?.progress === 0.5);
    for (const at of [0, 1]) {
      await until(() => time.long[at]);
      time.long[at]?.fire();
    }
    await before.attempt(1);
    expect(await crash(before.started)).toEqual(["delayed", "waiting"]);
    const after = workManually("a", { concurrency: 2 });
    expect((await after.attempt(0)).id).toBe(2);
    expect(time.long.at(-1)?.ms).toBe(820_000);
    expect(await crash(after.started)).toEqual(["delayed", "failed"]);
    jobs.work("a", {}, () => {});
    await reaches(1, "completed");
  });

  test("a job that lost four leases waits for the other handlers in its process, and then runs alone", async () => {
    await jobs.add("b", 1);
    const b = workManually("b", { concurrency: 2 });
    const earlier = await b.attempt(0);
    await jobs.add("a", 2);
    local.sqlite.exec("UPDATE db_job SET losses = 4 WHERE id = 2");
    const a = workManually("a");
    await reaches(2, "running");
    await jobs.add("b", 3);
    expect(a.started).toEqual([]);
    earlier.finish();
    const isolated = await a.attempt(0);
    await reaches(1, "completed");
    expect(await jobs.get(3)).toMatchObject({ state: "waiting" });
    isolated.finish();
    expect((await b.attempt(1)).id).toBe(3);
  });

  test("stop waits for handlers, and releases those that exceed the grace period", async () => {
    await jobs.addMany("a", [{ payload: 1 }, { payload: 2 }, { payload: 3 }]);
    const { attempt } = workManually("a", { concurrency: 2 });
    const [quick, slow] = [await attempt(0), await attempt(1)];
    const stopped = jobs.stop({ graceMs: 60_000 });
    quick.finish();
    await reaches(1, "completed");
    expect(slow.context.signal.aborted).toBe(false);
    await Promise.all([stopped, jobs.stop({ graceMs: 0 })]);
    expect(slow.context.signal.aborted).toBe(true);
    expect(await jobs.list({ state: "waiting" })).toMatchObject([
      { id: 3 },
      { id: 2, failures: 0 },
    ]);
  });

  test("a failure that is reported twice counts once", async () => {
    const { id } = await jobs.add("a", 1);
    const { finish } = await workManually("a").attempt(0);
    local.afterBatch = () => {
      local.afterBatch = () => {};
      throw new Error("response lost");
    };
    finish(Promise.reject(new Error("once")));
    await until(() => errors.pop());
    await jobs.stop();
    expect(await jobs.get(id)).toMatchObject({ state: "delayed", failures: 1 });
  });

  test("finished jobs are deleted after their retention period, and ids are not reused", async () => {
    await jobs.cancel((await jobs.add("a", 1)).id);
    await jobs.add("a", 2);
    const worker = jobs.work("a", {}, () => {});
    await reaches(2, "completed");
    await worker.stop();
    for (const ids of [[2, 1], [1], []]) {
      await maintain("a", { keepCompletedMs: 10, keepFailedMs: 20 });
      expect((await jobs.list()).map(({ id }) => id)).toEqual(ids);
      local.nowMs += 10;
    }
    expect((await jobs.add("a", 3)).id).toBe(3);
  });

  test("no statement of a worker scans or sorts the table, even with skewed statistics", async () => {
    await jobs.addMany("a", Array(200).fill({ payload: 1 }));
    local.sqlite.exec("ANALYZE");
    for (const [name, text] of Object.entries(sql)) {
      if (typeof text !== "string" || ["LIST", "COUNT", "ADD", "REPLACE"].includes(name)) continue;
      const args = Object.fromEntries([...text.matchAll(/:(\w+)/g)].map(([, arg]) => [arg, 1]));
      const plan = local.sqlite.prepare(`EXPLAIN QUERY PLAN ${text}`).all(args);
      expect.soft(JSON.stringify(plan), name).not.toMatch(/SCAN db_job\b|B-TREE|\(name=\?\)/);
    }
  });
});

describe("schedules", () => {
  /** Runs three instances at the given log time, until the schedule has caught up. */
  async function runAt(time: string, pattern: string): Promise<void> {
    local.nowMs = Date.parse(time);
    const instances = [1, 2, 3].map(() => new Jobs(local.db));
    for (const each of instances) each.schedule("a", pattern, { timezone: "Europe/Lisbon" });
    const lastAt = local.sqlite.prepare("SELECT last_at FROM db_job_schedule").pluck();
    await until(() => lastAt.get() === local.nowMs);
    await Promise.all(instances.map((each) => each.stop()));
  }
  const runs = async () => (await jobs.list()).map((job) => job.runAt.toISOString()).reverse();

  test.each([
    ["skipped", ["2027-03-27T01:30", "2027-03-28T01:00", "2027-03-29T00:30"]],
    ["repeated", ["2027-10-30T00:30", "2027-10-31T00:30", "2027-11-01T01:30"]],
  ])("a daily job in an hour that is %s by daylight saving time runs once", async (_, times) => {
    const expected = times.map((time) => `${time}:00.000Z`);
    for (const time of expected) await runAt(time, "30 1 * * *");
    expect(await runs()).toEqual(expected.slice(1));
  });

  test.each(["1 << 60", "-8e15", "9e999", "'x'"])(
    "a schedule with the time %s is restarted",
    async (value) => {
      await runSql(`INSERT INTO db_job_schedule VALUES ('a', ${value})`);
      for (const day of ["01", "02"]) await runAt(`2027-01-${day}T12:00Z`, "0 6 * * *");
      expect(await runs()).toEqual(["2027-01-02T06:00:00.000Z"]);
    },
  );

  test("a changed pattern adds a job at once only if the former pattern has missed a run", async () => {
    await runAt("2027-01-02T12:00Z", "0 6 1 * *");
    await runAt("2027-01-10T12:00Z", "0 6 5 * *");
    expect(await runs()).toEqual([]);
    await runAt("2027-02-10T12:00Z", "0 6 7 * *");
    expect(await runs()).toEqual(["2027-02-07T06:00:00.000Z"]);
  });

  test("runs that were missed during downtime become one job", async () => {
    for (const day of ["01", "09", "10"]) await runAt(`2027-01-${day}T12:00Z`, "0 6 * * *");
    expect(await runs()).toEqual(["2027-01-02T06:00:00.000Z", "2027-01-10T06:00:00.000Z"]);
  });

  test.each([
    ["61 * * * *", {}],
    ["0 0 30 2 *", {}],
    ["2999-01-01T00:00:00", {}],
    ["@daily", { timezone: "Europe/Atlantis" }],
    ["@daily", { payload: new Date(0) }],
    ["@daily", { id: "taken" }],
  ])("the schedule %s with %j is rejected", (pattern, options) => {
    jobs.schedule("taken", "@yearly");
    expect(() => jobs.schedule("a", pattern, options)).toThrow(expect.objectContaining(INVALID));
  });
});
