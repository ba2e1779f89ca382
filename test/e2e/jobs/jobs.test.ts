/**
 * Tests the job queue on a real cluster, with worker processes that crash, pause and lose the
 * leader.
 */

import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { Kysely, type Migration, Migrator } from "kysely";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { DatabaseChanges } from "../../../src/client/database/database-changes.ts";
import { Databases } from "../../../src/client/database/databases.ts";
import { readFromCluster } from "../../../src/client/database/load-database.ts";
import { type Database, subscribe } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { BalsaDialect } from "../../../src/toolkit/adapters/kysely/index.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import * as codec from "../../../src/wire/result-codec.ts";
import { balsa, RunningCommand } from "../../cli/command.ts";
import { isSoak, seed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";

let cluster: TestCluster;
let db: Database;
let jobs: Jobs;
const children = new Set<ChildProcess>();

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  db = cluster.connect({ deadlineMs: 60_000 });
  jobs = new Jobs(db);
  // The ledger has no unique constraint, so that a duplicate would be stored.
  await db.exec("CREATE TABLE ledger (name TEXT, job INTEGER)");
});

afterEach(async () => {
  await jobs.stop({ graceMs: 0 });
  await Promise.all([...children].map(kill));
});

afterAll(() => cluster?.stop());

const until = <T>(check: () => T) => vi.waitUntil(check, { interval: 20, timeout: 100_000 });

function startWorker(name: string, leaseMs: number): ChildProcess {
  const args = [cluster.url, name, `${leaseMs}`];
  const child = fork(join(import.meta.dirname, "worker-main.js"), args, { execArgv: [] });
  children.add(child);
  return child.once("exit", () => children.delete(child));
}

async function kill(child: ChildProcess): Promise<void> {
  const exited = once(child, "exit");
  child.kill("SIGKILL");
  await exited;
}

async function ledgerOf(name: string): Promise<unknown[]> {
  const rows = await db.sql`SELECT job FROM ledger WHERE name = ${name} ORDER BY job`.all();
  return rows.map(({ job }) => job);
}

async function isFinished(name: string): Promise<boolean> {
  const unfinished = db.sql`SELECT 1 FROM db_job WHERE name = ${name} AND finished_at IS NULL`;
  return (await unfinished.get()) === undefined;
}

test("a job is added only if its transaction commits, which also creates the tables", async () => {
  expect(await jobs.list()).toEqual([]);
  const rolledBack = db.transaction(async (tx) => {
    await jobs.add("order", 1, { tx });
    throw new Error("out of stock");
  });
  await expect(rolledBack).rejects.toThrow("out of stock");
  for (const options of [{}, { locking: "rows", raw: true, integers: "bigint" }] as const) {
    const added = await db.transaction((tx) => jobs.add("order", 2, { tx, key: "2" }), options);
    expect(added).toEqual({ id: 1, added: !("raw" in options) });
  }
  const nested = db.transaction(() => jobs.add("order", 3));
  await expect(nested).rejects.toMatchObject({ code: "NESTED_CALL" });
  expect(await jobs.list()).toMatchObject([{ payload: 2, state: "waiting" }]);
});

test("an idle worker runs delayed and scheduled jobs, and jobs that are inserted with SQL", async () => {
  const errors: Error[] = [];
  const own = new Jobs(db, { onError: (error) => errors.push(error) });
  const seen = new Set<unknown>();
  own.work("idle", {}, ({ payload }) => seen.add(payload));
  const { id } = await own.add("idle", "delayed", { delayMs: 200 });
  await until(() => isFinished("idle"));
  await db.exec(`INSERT INTO db_job (name, payload) VALUES ('idle', '"inserted"')`);
  await until(() => seen.has("inserted"));
  own.schedule("idle", "* * * * * *", { payload: "scheduled" });
  await until(() => seen.has("scheduled"));
  await own.stop();
  const { runAt, finishedAt } = (await own.get(id)) ?? {};
  expect(Number(finishedAt)).toBeGreaterThanOrEqual(Number(runAt));
  expect(errors).toEqual([]);
});

test("a job whose claim a trigger rejects is reported, and the others complete", async () => {
  const errors: Error[] = [];
  const own = new Jobs(db, { onError: (error) => errors.push(error) });
  const { id } = await own.add("veto", null);
  const other = await own.add("veto", null);
  await db.exec(`CREATE TRIGGER veto BEFORE UPDATE ON db_job WHEN new.id = ${id}
    BEGIN SELECT raise(ROLLBACK, 'vetoed'); END`);
  own.work("veto", { concurrency: 2 }, () => {});
  await until(async () => (await own.get(other.id))?.state === "completed");
  await own.stop();
  await db.exec("DROP TRIGGER veto");
  expect(errors[0]).toMatchObject({ code: "REFUSED", facts: { job: `${id}` } });
});

test("Kysely's Migrator keeps the job and blob tables", async () => {
  const { id } = await jobs.add("kept", null);
  await db.blob.write("kept", Buffer.of(1));
  const kysely = new Kysely({ dialect: new BalsaDialect({ database: cluster.connect() }) });
  const town: Migration = {
    up: ({ schema }) => schema.createTable("town").addColumn("name", "text").execute(),
  };
  const provider = { getMigrations: async () => ({ town }) };
  const migrated = await new Migrator({ db: kysely, provider }).migrateToLatest();
  await kysely.destroy();
  expect(migrated).toMatchObject({ results: [{ status: "Success" }] });
  expect(await jobs.get(id)).toMatchObject({ name: "kept" });
  expect(await db.blob.read("kept")).toEqual(Buffer.of(1));
});

test("a job survives a dump and a load into a new cluster", async () => {
  const { id } = await jobs.add("dumped", { order: 7 }, { key: "7" });
  const pipe = async ({ endpoints }: TestCluster, input: string, ...args: string[]) => {
    const command = new RunningCommand([...args, "--endpoints", endpoints.join()], "pipe");
    command.child.stdin?.end(input);
    expect((await command.ended).code, command.err).toBe(0);
    return command.out;
  };
  const target = await TestCluster.start({ nodes: 1 });
  onTestFinished(() => target.stop());
  await pipe(target, await pipe(cluster, ".dump\n", "shell"), "shell");
  const loaded = new Jobs(target.connect());
  expect(await loaded.add("dumped", null, { key: "7" })).toEqual({ id, added: false });
  const job = await new Promise((resolve) => loaded.work("dumped", {}, resolve));
  await loaded.stop();
  expect(job).toMatchObject({ id, payload: { order: 7 } });
});

/**
 * Creates databases and a queue that serves them. `ran` receives the database and payload of each
 * job that `work` runs.
 */
async function serveAll(prefix: string, ...suffixes: string[]) {
  await Promise.all(suffixes.map((suffix) => db.databases.create(prefix + suffix)));
  // A lagging node would report their creation again.
  for (const endpoint of cluster.endpoints) {
    const node = cluster.connect({
      endpoints: [endpoint],
      discover: false,
      consistency: "stale",
      deadlineMs: 60_000,
    });
    await until(async () => (await node.databases.list({ prefix })).length === suffixes.length);
    await node.close();
  }
  const [errors, ran] = [[] as unknown[], [] as string[]];
  const all = new Jobs(db, {
    databases: { prefix },
    onError: (error, database) => errors.push([database, error.message]),
  });
  onTestFinished(() => all.stop({ graceMs: 0 }));
  const work = () => all.work("a", {}, (job) => ran.push(`${job.database} ${job.payload}`));
  // This is shorter than the interval at which the catalog would reveal a missed notification.
  const runs = (text: string) => expect.poll(() => ran, { timeout: 25_000 }).toContain(text);
  return { all, errors, ran, work, runs };
}

test("one worker serves databases that are created, copied and recreated, and leaves idle ones alone in a failover", async () => {
  const { all, errors, ran, work, runs } = await serveAll("w-", "idle", "old");
  const used: string[] = [];
  onTestFinished(subscribe("balsa:call:end", ({ database }) => used.push(database)));
  await db.databases.create("template");
  await all.database("template").add("a", "copied");
  await all.database("w-old").add("a", "early");
  work();
  await runs("w-old early");
  await db.databases.create("w-new", { from: "template" });
  await runs("w-new copied");
  await db.databases.drop("w-old");
  await db.databases.create("w-old", { from: "template" });
  await runs("w-old copied");
  await db.databases.drop("w-old");
  const leader = await cluster.leader();
  await leader.kill();
  await all.database("w-new").add("a", "late", { delayMs: 100 });
  await runs("w-new late");
  leader.start();
  await cluster.ready();
  expect([ran.length, errors]).toEqual([4, []]);
  expect(used.filter((name) => name === "w-idle")).toHaveLength(1);
});

test("the catalog reveals the databases that changed while a node could not name them", async () => {
  await serveAll("c-", "idle", "written", "replaced", "dropped");
  const [stop, reports] = [new AbortController(), [] as (readonly string[])[]];
  onTestFinished(() => stop.abort());
  const changed = (names: readonly string[]) => reports.push(names);
  const terms = { table: "unused", prefix: "c-", intervalMs: 0, signal: stop.signal };
  // Every watch gets the response of a node that has just started.
  const take = vi.spyOn(codec, "decodeChunkTables").mockReturnValue([]);
  onTestFinished(() => take.mockRestore());
  void new DatabaseChanges(db.databases, { ...terms, changed, failed: () => {} }).run();
  await until(() => reports.shift());
  await db.database("c-written").exec("CREATE TABLE t (n)");
  const [client] = Databases.partsOf(db.databases);
  await Databases.load(
    db.databases,
    { name: "c-replaced", replace: true },
    {},
    async (_expect, steps) => async (upload) => {
      const read = { database: "c-written", bytes: 0, onProgress() {} };
      await readFromCluster(client, read, steps, upload);
    },
  );
  await db.databases.drop("c-dropped");
  await until(() => reports.flat().includes("c-dropped"));
  expect(new Set(reports.flat())).toEqual(new Set(["c-written", "c-replaced", "c-dropped"]));
});

test("databases share a worker's concurrency, and take turns", async () => {
  const { all, ran } = await serveAll("t-", "busy", "quiet");
  await all.database("t-busy").addMany("a", Array(5_000).fill({ payload: null }));
  let [running, most] = [0, 0];
  all.work("a", { concurrency: 2 }, async ({ database }) => {
    most = Math.max(most, ++running);
    await db.ready();
    running -= 1;
    ran.push(database);
  });
  await until(() => ran.length > 0);
  await all.database("t-quiet").addMany("a", Array(10).fill({ payload: null }));
  await until(() => ran.filter((name) => name === "t-quiet").length === 10);
  expect(most).toBe(2);
  expect(ran.lastIndexOf("t-quiet")).toBeLessThan(4_000);
});

test("a locked or read-only database does not hold up the others, and is served afterwards", async () => {
  const { all, errors, work, runs } = await serveAll("h-", "locked", "frozen", "well");
  for (const name of ["h-locked", "h-frozen"]) await all.database(name).add("a", 1);
  await db.databases.setLimits("h-frozen", { readOnly: true });
  const other = cluster.connect({ database: "h-locked", idleMs: 60_000, totalMs: 60_000 });
  await other.transaction(
    async (tx) => {
      await tx.exec("CREATE TABLE t (n)");
      work();
      await all.database("h-well").add("a", 1);
      await runs("h-well 1");
    },
    { locking: "database" },
  );
  await db.databases.setLimits("h-frozen", { readOnly: null });
  await runs("h-locked 1");
  await runs("h-frozen 1");
  expect(errors).toEqual([]);
});

test("one schedule adds jobs to all databases, including a new one", async () => {
  const { all, errors, work, runs } = await serveAll("s-", "old");
  work();
  all.schedule("a", "* * * * * *");
  await runs("s-old null");
  await db.databases.drop("s-old");
  await db.databases.create("s-new");
  await runs("s-new null");
  expect(errors).toEqual([]);
});

test("a job that crashes its worker fails, and the jobs that ran beside it complete", async () => {
  // The other jobs are still running whenever they share a process with the first one.
  const payloads = [{ crashes: true, workMs: 0 }, ...Array(3).fill({ workMs: 100 })];
  const added = await jobs.addMany(
    "crash",
    payloads.map((payload) => ({ payload })),
  );
  const [culprit, ...others] = added.map(({ id }) => id);
  await until(() => {
    if (children.size === 0) startWorker("crash", 300);
    return isFinished("crash");
  });
  expect(await ledgerOf("crash")).toEqual(others);
  const run = (...args: string[]) =>
    balsa("jobs", ...args, "--endpoints", cluster.endpoints.join());
  const { out } = await run("list", "crash", "--state", "failed");
  expect(out).toMatch(new RegExp(`error\\n *${culprit} +crash +failed .*worker crashed.*\\n$`));
  expect(await run("cancel", `${culprit}`, "999")).toMatchObject({
    code: 1,
    err: expect.stringContaining(`cannot cancel job ${culprit} (failed), job 999 (not found)`),
  });
});

test("workers write exactly one ledger row per job despite kills, pauses and leader changes", {
  timeout: 600_000,
}, async () => {
  const random = randomOf(seed);
  const ids: number[] = [];
  const add = async (count: number) => {
    const some = Array.from({ length: count }, () => {
      return { payload: { workMs: 20 + random() * 200 }, maxAttempts: 1_000 };
    });
    ids.push(...(await jobs.addMany("ledger", some)).map(({ id }) => id));
  };
  /** Adds jobs until a worker starts one, and returns that worker and job. */
  const nextStart = async () => {
    const starts: { child: ChildProcess; id: number }[] = [];
    for (const child of children) {
      child.removeAllListeners("message").once("message", (id: number) => {
        if (starts.length > 0) return;
        child.kill("SIGSTOP");
        starts.push({ child, id });
      });
    }
    await add(30);
    await until(async () => {
      if (starts.length === 0 && (await isFinished("ledger"))) await add(5);
      return starts.length > 0;
    });
    return starts[0] as (typeof starts)[0];
  };
  const [workers, rounds] = isSoak ? [10, 30] : [4, 3];
  for (let count = 0; count < workers; count += 1) startWorker("ledger", 1_500);

  const restarted = db.prepare("SELECT 1 FROM db_job WHERE name = 'ledger' AND losses > 0");
  const faults = ["kill", "pause", "leader"] as const;
  for (let round = 0; round < rounds || (await restarted.get()) === undefined; round += 1) {
    const fault = faults[round < faults.length ? round : Math.floor(random() * faults.length)];
    const { child, id } = await nextStart();
    if (fault === "kill") {
      await kill(child);
      startWorker("ledger", 1_500);
    } else if (fault === "pause") {
      // The worker resumes its attempt after another worker has finished the job.
      await until(async () => (await jobs.get(id))?.finishedAt);
      child.kill("SIGCONT");
    } else {
      child.kill("SIGCONT");
      const leader = await cluster.leader();
      await leader.kill();
      await add(10);
      leader.start();
      await cluster.ready();
    }
  }

  await until(async () => {
    // On a busy machine, a job can lose enough leases in a row to fail.
    for (const { id } of await jobs.list({ name: "ledger", state: "failed" })) await jobs.retry(id);
    const completed = await jobs.list({ name: "ledger", state: "completed", limit: ids.length });
    return completed.length === ids.length;
  });
  expect(children.size).toBe(workers);
  expect(await ledgerOf("ledger")).toEqual(ids);
  await cluster.assertIdentical();
});
