/**
 * Tests streamed reads by slow, paused and killed clients, and the metadata of each result.
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { childrenOf, peakOf } from "../../support/clusters/process-tree.ts";

const CLIENT = join(import.meta.dirname, "../../../dist/client/index.js");
/** This query returns an endless result of about 100 bytes per row. */
const ENDLESS =
  "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT n, hex(zeroblob(50)) AS z FROM c";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({
    args: ["--readers-max", "2", "--read-deadline-ms", "1500", "--snapshot-ms-max", "2000"],
    directConnections: true,
  });
  await cluster.ready();
  db = cluster.connect();
  await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, 'one')");
});
afterAll(() => cluster.stop());

const pids = () => cluster.nodes.flatMap(({ pid }) => (pid === null ? [] : [pid]));
const small = (client: Database) => client.prepare("SELECT v FROM t WHERE id = 1").get();

describe("endless results", () => {
  it("a slow client reads rows for longer than the deadline, in bounded memory", async () => {
    const before = peakOf(pids());
    const heap = process.memoryUsage().arrayBuffers;
    const { node } = await db.prepare("SELECT 1").query();
    const held = db.prepare(ENDLESS).iterate();
    const started = performance.now();
    let rows = 0;
    // The deadline counts only time spent in the reader, not time spent waiting for the client.
    while (performance.now() - started < 1_800) {
      expect((await held.next()).value).toMatchObject({ n: rows + 1 });
      rows += 1;
      await small(db);
    }
    expect(process.memoryUsage().arrayBuffers - heap).toBeLessThan(20 * 1024 * 1024);
    expect(peakOf(pids())).toBeLessThan(before + 60);
    await held.return?.();
    expect(node).toBeGreaterThan(0);
  });

  it.for([
    ["many", ENDLESS],
    ["few", `SELECT n FROM (${ENDLESS}) WHERE n % 50000 = 0`],
  ] as const)(
    "iterate() outlasts the deadline and snapshotMsMax while %s rows are flowing",
    async ([, sql]) => {
      const started = performance.now();
      let rows = 0;
      for await (const _ of db.prepare(sql).iterate()) {
        rows += 1;
        if (performance.now() - started > 2_500) break;
      }
      expect(rows).toBeGreaterThan(1);
    },
  );

  it("an old stream fails with SNAPSHOT_TOO_OLD if other reads are waiting for its reader", async () => {
    const read = async (rows: AsyncIterable<unknown>) => {
      for await (const _ of rows);
    };
    // A client of all nodes would move the waiting read to a follower.
    const one = cluster.connectTo((await cluster.leader()).id);
    const streams = [1, 2].map(() =>
      one.prepare(`SELECT n FROM (${ENDLESS}) WHERE n % 1000 = 0`).iterate(),
    );
    for (const rows of streams) await rows.next();
    const ended = Promise.race(streams.map(read)).catch((error: unknown) => error);
    expect(await small(one.with({ deadlineMs: 60_000 }))).toEqual({ v: "one" });
    expect(await ended).toMatchObject({ code: "SNAPSHOT_TOO_OLD" });
    for (const rows of streams) await rows.return?.();
  });

  it("nodes cancel the reads of a killed client", async () => {
    const script = `
      import { connect } from ${JSON.stringify(CLIENT)};
      const db = connect({ endpoints: ${JSON.stringify(cluster.endpoints)} });
      const all = Array.from({ length: 8 }, () => db.prepare(${JSON.stringify(ENDLESS)}).iterate());
      for (const rows of all) rows.next().catch(() => {});
      await all[0].next();
      console.log("reading");
      for await (const row of all[0]);`;
    const child = spawn(process.execPath, ["--input-type=module", "-e", script]);
    await once(child.stdout, "data");
    child.kill("SIGKILL");
    // Issue more concurrent reads than there are readers.
    const leader = cluster.connectTo((await cluster.leader()).id);
    const all = await Promise.all(Array.from({ length: 20 }, () => small(leader)));
    expect(all).toEqual(all.map(() => ({ v: "one" })));
    const readers = pids().map((pid) => childrenOf(pid).length);
    for (const count of readers) expect(count).toBeLessThanOrEqual(2 + 3);
  });
});

describe("a paused client", () => {
  it("a paused client does not tie up a node's memory or readers, and its reads fail when it resumes", async () => {
    const before = peakOf(pids());
    const script = `
      import { connect } from ${JSON.stringify(CLIENT)};
      const db = connect({ endpoints: ${JSON.stringify(cluster.endpoints)} });
      const all = Array.from({ length: 4 }, () => db.prepare(${JSON.stringify(ENDLESS)}).iterate());
      await all[0].next();
      const reading = Promise.race(all.map(async (rows) => { for await (const row of rows); }));
      console.log("reading");
      await reading.catch((error) => console.log(error.code));
      await db.close({ deadlineMs: 0 });`;
    const child = spawn(process.execPath, ["--input-type=module", "-e", script]);
    let output = "";
    child.stdout.on("data", (chunk) => {
      output += String(chunk);
    });
    await once(child.stdout, "data");
    child.kill("SIGSTOP");
    const leader = cluster.connectTo((await cluster.leader()).id);
    const all = await Promise.all(Array.from({ length: 20 }, () => small(leader)));
    expect(all).toEqual(all.map(() => ({ v: "one" })));
    expect(peakOf(pids())).toBeLessThan(before + 60);
    child.kill("SIGCONT");
    await once(child, "exit");
    // The connection may have been lost, and the read cannot resume from a different snapshot.
    expect(output).toMatch(/SNAPSHOT_TOO_OLD|UNAVAILABLE/);
  });
});

describe("a long write", () => {
  const counting = (limit: string) =>
    `INSERT INTO result WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n ${limit}) SELECT count(*) FROM n`;
  beforeAll(() =>
    db.exec("CREATE TABLE result (n); CREATE TABLE small (n); INSERT INTO small VALUES (0)"),
  );

  it("while an endless write is running, reads see the write that preceded it", async () => {
    const cancel = new AbortController();
    const job = cluster.connect({ deadlineMs: 25_000 });
    await job.exec("DELETE FROM result");
    const before = job.exec("UPDATE small SET n = 1");
    let isRunning = true;
    const endless = job
      .with({ signal: cancel.signal })
      .exec(counting(""))
      .catch(() => {
        isRunning = false;
      });
    await before;
    for (const { id } of cluster.nodes) {
      const read = cluster.connectTo(id).prepare("SELECT n FROM small");
      await expect.poll(() => read.get()).toEqual({ n: 1 });
    }
    expect(isRunning).toBe(true);
    cancel.abort();
    await endless;
  });

  it("a follower whose writer is busy forwards reads to the leader", async () => {
    const leader = await cluster.leader();
    const follower = cluster.nodes.find(({ id }) => id !== leader.id) ?? leader;
    await db.exec("DELETE FROM result");
    await cluster.caughtUp();
    const children = childrenOf(follower.pid ?? 0);
    for (const pid of children) process.kill(pid, "SIGSTOP");
    try {
      await db.exec(counting("LIMIT 7"));
      const one = cluster.connectTo(follower.id);
      const result = await one.prepare("SELECT n FROM result").query();
      expect(result).toMatchObject({ node: leader.id, rows: [{ n: 7 }] });
      expect(await one.prepare(`${ENDLESS} LIMIT 20000`).all()).toHaveLength(20_000);
    } finally {
      for (const pid of children) process.kill(pid, "SIGCONT");
    }
  });
});

describe("result metadata", () => {
  it("a result reports its node and log index, and another client can use the index as a session token", async () => {
    const { index } = await db.prepare("UPDATE t SET v = 'two'").run();
    for (const { id } of cluster.nodes) {
      const one = cluster.connectTo(id);
      const session = one.with({ consistency: "session", atLeast: index });
      const result = await session.prepare("SELECT v FROM t").query();
      expect(result).toMatchObject({ node: id, columns: ["v"], rows: [{ v: "two" }] });
      expect(result.index).toBeGreaterThanOrEqual(index);
      const proven = await one.prepare("SELECT v FROM t").query();
      expect(proven).toMatchObject({ node: id, lagMs: expect.any(Number) });
      const stale = one.with({ consistency: "stale", maxStalenessMs: 60_000 });
      const rows = stale.prepare("SELECT v FROM t").iterate();
      expect(await rows.next()).toEqual({ done: false, value: { v: "two" } });
      expect(rows.served).toMatchObject({ node: id, lagMs: expect.any(Number) });
      const served = await one.transaction(async (tx) => tx.served, { readOnly: true });
      expect(served).toMatchObject({ node: id, lagMs: expect.any(Number) });
    }
    const leader = await cluster.leader();
    const served = await db.transaction(async (tx) => {
      await tx.prepare("SELECT v FROM t").get();
      return tx.served;
    });
    expect(served).toMatchObject({ node: leader.id });
  });

  it("a read reports the index of the last write reflected in its rows", async () => {
    await db.exec("CREATE TABLE counter (n); INSERT INTO counter VALUES (0)");
    await cluster.caughtUp();
    const written: number[] = [];
    const seen: { index: number; n: unknown }[] = [];
    const select = "SELECT n FROM counter";
    const readers = cluster.nodes.map(async ({ id }) => {
      const session = cluster.connectTo(id).with({ consistency: "session" });
      while (written.length < 100) {
        const { index, rows } = await session.prepare(select).query();
        seen.push({ index, n: rows[0]?.["n"] });
        await session
          .transaction(
            async (tx) =>
              seen.push({
                n: (await tx.prepare(select).get())?.["n"],
                index: tx.served?.index ?? 0,
              }),
            { readOnly: true },
          )
          .catch((error) => {
            // On a busy machine, a transaction can outlast this cluster's --snapshot-ms-max.
            if (error.code !== "SNAPSHOT_TOO_OLD") throw error;
          });
      }
    });
    while (written.length < 100)
      written.push((await db.prepare("UPDATE counter SET n = n + 1").run()).index);
    await Promise.all(readers);
    const wrong = seen.filter(({ index, n }) => written.filter((at) => at <= index).length !== n);
    expect(wrong).toEqual([]);
  });

  it("a read fails if its node does not catch up to the session token in time", async () => {
    const far = db.with({ consistency: "session", atLeast: 1e9, deadlineMs: 300 });
    const reading = far.prepare("SELECT v FROM t").get();
    await expect(reading).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  });
});
