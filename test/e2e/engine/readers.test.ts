/**
 * Tests the reader pool with real processes: batches, streams, deadlines, cancellation, crashes and
 * pool growth.
 */

import { expect, test } from "vitest";
import type { EngineSupervisor } from "../../../src/engine/supervisor/engine-supervisor.ts";
import {
  ask,
  cpuTicks,
  isGone,
  toyEngine,
  until,
  WatchedQuery,
  WatchedWriter,
} from "../../engine/support/toy-engine.ts";
import { command, SILENT, TOY } from "../../engine/support/toy-processes.ts";

const COUNTING = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c)";
const ENDLESS = `${COUNTING} SELECT x FROM c WHERE x < 0`;
/** An endless query that returns rows. */
const STREAM = `${COUNTING} SELECT x FROM c`;

type Options = Parameters<typeof toyEngine>[0];

async function readyEngine(options: Options = {}): Promise<EngineSupervisor> {
  const engine = toyEngine(options);
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  one.writer.apply([command(1, "CREATE TABLE t (x); INSERT INTO t VALUES (1), (2), (3)")]);
  await one.expect("applied");
  return engine;
}

async function pidOfReader(engine: EngineSupervisor): Promise<number> {
  return Number((await ask(engine, "pid").over()).chunks[0]);
}

test("a read before the writer is ready fails with UNAVAILABLE", async () => {
  const engine = toyEngine();
  const query = ask(engine, "SELECT 1");
  expect(query.isOver).toBe(false);
  await query.over();
  expect(query.failure).toMatchObject({ code: "UNAVAILABLE" });
  expect(engine.readers.databaseBytes()).toBe(0);
});

test("a thousand concurrent reads are answered, and an SQL error fails only its own read", async () => {
  const engine = await readyEngine();
  const queries = Array.from({ length: 1_000 }, (_, n) =>
    ask(engine, `SELECT ${n}, count(*) FROM t`),
  );
  const wrong = ask(engine, "SELECT nowhere FROM t");
  for (const [n, query] of queries.entries()) expect((await query.over()).rows).toEqual([[n, 3]]);
  await wrong.over();
  expect(wrong.failure?.message).toMatch(/no such column: nowhere/);
});

test("a stream sends as many chunks as its window allows, and more after a fetch", async () => {
  const engine = await readyEngine();
  const query = ask(engine, `${COUNTING} SELECT x FROM c LIMIT 8500`, { window: 2 });
  await query.until(() => query.chunks.length === 2);
  // Another reader serves this query. A third chunk would have arrived by the time it completes.
  await ask(engine, "SELECT 1").over();
  expect(query.chunks).toHaveLength(2);
  query.running.fetch(1);
  await query.until(() => query.chunks.length === 3);
  query.running.fetch(Number.POSITIVE_INFINITY);
  await query.over();
  expect(query.rows).toEqual(Array.from({ length: 8_500 }, (_, n) => [n + 1]));
});

test("reads that are concurrent with a stream run in another reader and see newer data", async () => {
  const engine = toyEngine();
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  one.writer.apply([command(1, `CREATE TABLE t AS ${COUNTING} SELECT x FROM c LIMIT 5000`)]);
  await one.expect("applied");
  const before = await pidOfReader(engine);
  const stream = ask(engine, "SELECT x FROM t", { window: 1 });
  const beside = [ask(engine, "pid"), ask(engine, "pid")];
  await stream.until(() => stream.chunks.length === 1);
  for (const query of beside) expect(Number((await query.over()).chunks[0])).not.toBe(before);
  one.writer.apply([command(2, "DELETE FROM t")]);
  await one.expect("applied");
  expect((await ask(engine, "SELECT count(*) FROM t").over()).rows).toEqual([[0]]);
  stream.running.fetch(100);
  expect((await stream.over()).rows).toHaveLength(5_000);
});

test("a cancelled stream delivers nothing more, and its reader serves other reads", async () => {
  const engine = await readyEngine({ readersMax: 1 });
  const before = await pidOfReader(engine);
  const query = ask(engine, STREAM, { window: 3 });
  await query.until(() => query.chunks.length === 3);
  query.running.cancel();
  query.running.fetch(5);
  expect(await pidOfReader(engine)).toBe(before);
  expect(query.chunks).toHaveLength(3);
  const unlimited = ask(engine, STREAM);
  // Several chunks may arrive at once.
  await unlimited.until(() => unlimited.chunks.length >= 20);
  unlimited.running.cancel();
  const { length } = unlimited.chunks;
  expect(await pidOfReader(engine)).toBe(before);
  expect(unlimited.chunks).toHaveLength(length);
});

test("a query that exceeds its deadline fails, its reader is killed, and other queries are retried", async () => {
  const engine = await readyEngine({ readersMax: 1 });
  const before = await pidOfReader(engine);
  const first = ask(engine, "SELECT 'before'");
  const endless = ask(engine, ENDLESS, { deadlineMs: 150 });
  const others = Array.from({ length: 50 }, (_, n) => ask(engine, `SELECT ${n}`));
  expect((await first.over()).rows).toEqual([["before"]]);
  expect(endless.isOver).toBe(false);
  await endless.over();
  expect(endless.failure).toMatchObject({
    code: "DEADLINE_EXCEEDED",
    message: expect.stringMatching(
      /had run for \d+ ms; its deadline is 150 ms.*--read-deadline-ms/,
    ),
  });
  for (const [n, query] of others.entries()) expect((await query.over()).rows).toEqual([[n]]);
  expect(await pidOfReader(engine)).not.toBe(before);
  await until(() => isGone(before));
});

test("the time that a stream waits for its client does not count towards its deadline", async () => {
  const engine = await readyEngine();
  const query = ask(engine, `${COUNTING} SELECT x FROM c LIMIT 3500`, {
    deadlineMs: 1_000,
    window: 1,
  });
  await query.until(() => query.chunks.length === 1);
  const endless = ask(engine, ENDLESS, { deadlineMs: 1_300 });
  await endless.over();
  expect(query.isOver).toBe(false);
  query.running.fetch(9);
  expect((await query.over()).rows).toHaveLength(3_500);
});

test("a paused stream is evicted from its reader when another read needs a reader", async () => {
  const engine = await readyEngine({ readersMax: 2 });
  const streams = [ask(engine, STREAM, { window: 1 }), ask(engine, STREAM, { window: 1 })];
  for (const stream of streams) await stream.until(() => stream.chunks.length === 1);
  expect((await ask(engine, "SELECT 1").over()).rows).toEqual([[1]]);
  const ended = streams.filter((stream) => stream.isOver);
  expect(ended.map(({ failure }) => failure?.code)).toEqual(["SNAPSHOT_TOO_OLD"]);
});

test("a read does not start while its client is not consuming results, and other reads overtake it", async () => {
  const engine = await readyEngine({ readersMax: 1 });
  const before = await pidOfReader(engine);
  const limits = { deadlineMs: 60_000, window: 1, isHeld: true };
  const held = new WatchedQuery();
  const running = engine.readers.query(Buffer.from("pid"), limits, held);
  for (let turn = 0; turn < 5; turn += 1) expect(await pidOfReader(engine)).toBe(before);
  expect([held.chunks.length, held.isOver]).toEqual([0, false]);
  running.hold?.(false);
  expect(Number((await held.over()).chunks[0])).toBe(before);
});

test("a stream older than snapshotMsMax fails when another read needs its reader", async () => {
  const engine = await readyEngine({ readersMax: 1, snapshotMsMax: 120 });
  const before = await pidOfReader(engine);
  const query = ask(engine, STREAM, { window: 1 });
  await query.until(() => query.chunks.length === 1);
  expect(await pidOfReader(engine)).toBe(before);
  expect(query.failure).toMatchObject({ code: "SNAPSHOT_TOO_OLD" });
});

test("a stream fails if its snapshot prevents the WAL from being reset", async () => {
  const engine = toyEngine({ snapshotBytesMax: 32 * 1024 });
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  one.writer.apply([command(1, "CREATE TABLE t (x); INSERT INTO t VALUES (1)")]);
  await one.expect("applied");
  const stream = ask(engine, `${COUNTING} SELECT c.x FROM t, c`, { window: 1 });
  await stream.until(() => stream.chunks.length === 1);
  one.writer.apply([command(2, "INSERT INTO t VALUES (zeroblob(200000))")]);
  await stream.over();
  expect(stream.failure).toMatchObject({ code: "SNAPSHOT_TOO_OLD" });
  expect(stream.failure?.message).toContain("write-ahead log");
});

test("a reader that does not stop a cancelled query is killed", async () => {
  const engine = await readyEngine({ readersMax: 1 });
  const before = await pidOfReader(engine);
  const idleTicks = cpuTicks(before);
  const query = ask(engine, ENDLESS, { deadlineMs: 3_600_000 });
  await until(() => cpuTicks(before) > idleTicks + 3);
  const waiting = ask(engine, "SELECT 1");
  const dropped = ask(engine, "SELECT 2");
  query.running.cancel();
  dropped.running.cancel();
  await until(() => isGone(before));
  expect((await waiting.over()).rows).toEqual([[1]]);
  await ask(engine, "SELECT 3").over();
  expect([query.isOver, dropped.isOver]).toEqual([false, false]);
});

test("long queries cause additional readers to start, up to readersMax", async () => {
  const engine = await readyEngine({ readersMax: 3 });
  const endless = [1, 2, 3].map(() => ask(engine, ENDLESS, { deadlineMs: 3_600_000 }));
  await until(() => engine.readers.pids.length === 3);
  const last = ask(engine, "SELECT 1");
  endless[0]?.running.cancel();
  expect((await last.over()).rows).toEqual([[1]]);
  expect(engine.readers.pids).toHaveLength(3);
});

test("an additional reader receives queries only while the others are busy", async () => {
  const engine = await readyEngine({ readersMax: 2 });
  const first = await pidOfReader(engine);
  const stream = ask(engine, STREAM, { window: 1 });
  await stream.until(() => stream.chunks.length === 1);
  const second = await pidOfReader(engine);
  expect(second).not.toBe(first);
  stream.running.cancel();
  while ((await pidOfReader(engine)) === second);
  for (let turn = 0; turn < 10; turn += 1) expect(await pidOfReader(engine)).toBe(first);
});

test("a query that crashes its reader fails, and the other queries are retried", async () => {
  const deaths: string[] = [];
  const warn = (_facts: object, message: string): void => void deaths.push(message);
  const engine = await readyEngine({ readersMax: 1, logger: { ...SILENT, warn } });
  const before = await pidOfReader(engine);
  const some = Array.from({ length: 20 }, (_, n) => ask(engine, `SELECT ${n}`));
  const guilty = ask(engine, "crash");
  const more = Array.from({ length: 20 }, (_, n) => ask(engine, `SELECT ${n}`));
  await guilty.over();
  expect(guilty.failure).toMatchObject({
    code: "PROCESS_CRASHED",
    message: expect.stringMatching(/died while it ran this query.*SIGABRT/),
  });
  for (const [n, query] of some.entries()) expect((await query.over()).rows).toEqual([[n]]);
  for (const [n, query] of more.entries()) expect((await query.over()).rows).toEqual([[n]]);
  expect(isGone(before)).toBe(true);
  // The query runs once in a batch with the others and once alone.
  const died = deaths.filter((message) => message === "a reader process died");
  expect(died.length).toBeLessThanOrEqual(2);
});

test("a reader that was killed is replaced", async () => {
  const engine = await readyEngine();
  const before = await pidOfReader(engine);
  process.kill(before, "SIGKILL");
  expect(await pidOfReader(engine)).not.toBe(before);
});

test("waiting reads fail with the reason if no reader can start", async () => {
  const engine = await readyEngine({ command: [...TOY, "--no-readers"] });
  const query = ask(engine, "SELECT 1");
  await query.over();
  expect(query.failure).toMatchObject({
    code: "UNAVAILABLE",
    message: expect.stringMatching(/no luck/),
  });
});

test("a read fails with OVERLOADED if too many reads are already queued", async () => {
  const limits = {
    ...(await import("../../../src/model/limits.ts")).DEFAULT_LIMITS,
    pendingReads: 3,
  };
  const engine = await readyEngine({ readersMax: 1, limits });
  await pidOfReader(engine);
  const endless = ask(engine, ENDLESS, { deadlineMs: 3_600_000 });
  const filler = Array.from({ length: 63 + 3 }, () => ask(engine, "SELECT 1"));
  const refused = ask(engine, "SELECT 1");
  await refused.over();
  expect(refused.failure).toMatchObject({ code: "OVERLOADED" });
  endless.running.cancel();
  for (const query of filler) expect((await query.over()).failure).toBe(null);
});

test("closing the pool fails its reads with CLOSED and stops all reader processes", async () => {
  const engine = await readyEngine();
  const before = await pidOfReader(engine);
  const endless = ask(engine, ENDLESS);
  const waiting = ask(engine, "SELECT 1");
  await new Promise<void>((resolve) => engine.readers.close(resolve));
  expect(endless.failure).toMatchObject({ code: "CLOSED" });
  expect(waiting.failure).toMatchObject({ code: "CLOSED" });
  expect(isGone(before)).toBe(true);
  const late = new WatchedQuery();
  engine.readers.query(Buffer.from("SELECT 1"), { deadlineMs: 1, window: 1 }, late);
  expect((await late.over()).failure).toMatchObject({ code: "CLOSED" });
});
