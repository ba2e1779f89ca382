/** Tests row iteration, including order, backpressure, deadlines and cancellation. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { FakeCluster, type FakeNode, until } from "./fake-cluster.ts";

let cluster: FakeCluster;
let node: FakeNode;
let db: Database;

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(1);
  node = cluster.node(0);
  cluster.rows = Array.from({ length: 1_001 }, (_, n) => [BigInt(n)]);
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

function rows(target: Database = db): AsyncIterableIterator<{ n: number }> {
  return target.prepare<{ n: number }>("SELECT n FROM t").iterate();
}

test("an iterator yields every row exactly once and in order", async () => {
  const seen: number[] = [];
  for await (const { n } of rows()) seen.push(n);
  expect(seen).toEqual(Array.from({ length: 1_001 }, (_, n) => n));
  expect(cluster.queries.size).toBe(0);
});

test("all() collects a result that spans many chunks", async () => {
  const all = await db.prepare("SELECT n FROM t").all();
  expect(all).toHaveLength(1_001);
  expect(node.of("fetch").length).toBeGreaterThan(100);
});

test("the node sends at most one window of chunks ahead of a paused consumer", async () => {
  const iterator = rows();
  await iterator.next();
  const [query] = cluster.queries.values();
  const sentRows = (): number => query?.at ?? Number.NaN;
  for (let n = 1; n < 50; n += 1) await iterator.next();
  const window = node.of("query")[0]?.window ?? 0;
  expect(window).toBeGreaterThan(0);
  await db.prepare("SELECT 1").get();
  const ahead = sentRows();
  expect(ahead).toBeLessThanOrEqual(50 + (window + 1) * cluster.rowsInChunk);
  // Even much later, the node has not sent any more rows.
  for (let n = 0; n < 20; n += 1) await db.prepare("SELECT 1").get();
  expect(sentRows()).toBe(ahead);
  let rest = 0;
  for await (const row of iterator) rest += row.n === rest + 50 ? 1 : 0;
  expect(rest).toBe(951);
});

test("breaking out of the loop cancels the query on the node", async () => {
  for await (const { n } of rows()) if (n === 3) break;
  await until(() => cluster.queries.size === 0);
  expect(node.of("cancel")).toHaveLength(1);
});

test("an error in the loop body cancels the query on the node", async () => {
  const loop = async (): Promise<void> => {
    for await (const { n } of rows()) if (n === 3) throw new Error("mine");
  };
  await expect(loop()).rejects.toThrow("mine");
  await until(() => cluster.queries.size === 0);
});

test("an iterator that is closed before its first row sends no request", async () => {
  const iterator = rows();
  expect(await iterator.return?.()).toEqual({ value: undefined, done: true });
  expect(await iterator.next()).toEqual({ value: undefined, done: true });
  await db.prepare("SELECT 1").get();
  expect(node.of("query")).toHaveLength(1);
});

test("concurrent next() calls return the rows in order and then report the end", async () => {
  cluster.rows = [[1n], [2n], [3n]];
  const iterator = rows();
  const results = await Promise.all([1, 2, 3, 4, 5].map(() => iterator.next()));
  expect(results.map((result) => result.value?.n)).toEqual([1, 2, 3, undefined, undefined]);
});

test("an iterator over an empty result finishes immediately", async () => {
  cluster.rows = [];
  expect(await rows().next()).toEqual({ value: undefined, done: true });
});

test("an iterator's deadline includes time spent waiting for rows but not time spent in the consumer", async () => {
  const iterator = rows(db.with({ deadlineMs: 300 }));
  await iterator.next();
  const later = performance.now() + 400;
  await until(() => performance.now() > later);
  expect((await iterator.next()).value).toEqual({ n: 1 });
  node.isFrozen = true;
  const drain = async (): Promise<void> => {
    for await (const _ of iterator);
  };
  await expect(drain()).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
});

test("a read is retried if its connection breaks before the first row", async () => {
  let queries = 0;
  node.script = (request, stream) => {
    if (request.body.kind !== "query") return false;
    queries += 1;
    if (queries > 1) return false;
    stream.drop();
    return true;
  };
  expect((await rows().next()).value).toEqual({ n: 0 });
  expect(queries).toBe(2);
});

test("a connection that breaks after the first row causes an error instead of missing or duplicate rows", async () => {
  const seen: number[] = [];
  const loop = async (): Promise<void> => {
    for await (const { n } of rows()) {
      seen.push(n);
      if (n === 10) for (const stream of node.streams) stream.drop();
    }
  };
  await expect(loop()).rejects.toMatchObject({ code: "UNAVAILABLE" });
  expect(seen).toEqual(Array.from({ length: seen.length }, (_, n) => n));
});

test("an iterator that fails midway throws once and is then finished", async () => {
  const iterator = rows();
  await iterator.next();
  node.script = (request, stream) => {
    if (request.body.kind !== "fetch") return false;
    stream.fail(request.id, "SNAPSHOT_TOO_OLD");
    return true;
  };
  const drain = async (): Promise<void> => {
    for await (const _ of iterator);
  };
  await expect(drain()).rejects.toMatchObject({ code: "SNAPSHOT_TOO_OLD" });
  expect(await iterator.next()).toEqual({ value: undefined, done: true });
});

test("an abort signal cancels an iterator and its query", async () => {
  const controller = new AbortController();
  const iterator = rows(db.with({ signal: controller.signal }));
  await iterator.next();
  controller.abort();
  await until(() => cluster.queries.size === 0);
  await expect(iterator.next()).rejects.toMatchObject({ code: "CANCELLED" });
});

test("all() fails and cancels the query if the result exceeds the size limit", async () => {
  const small = connect({ endpoints: cluster.endpoints, limits: { resultBytes: 200 } });
  const all = small.prepare("SELECT n FROM t").all();
  await expect(all).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
  await expect(all).rejects.toThrow("iterate()");
  await until(() => cluster.queries.size === 0);
  await small.close();
});
