/** Tests a node's writer and readers together, as real processes. */

import { statSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import type { EngineSupervisor } from "../../../src/engine/supervisor/engine-supervisor.ts";
import type { Value } from "../../../src/model/value.ts";
import { readCommitTime } from "../../../src/wire/log-codec.ts";
import { decodeRowChunk } from "../../../src/wire/result-codec.ts";
import { encodeBatch, encodeScript, encodeStatement } from "../../../src/wire/statement-codec.ts";
import {
  freshDirectory,
  realEngine,
  until,
  WatchedQuery,
  WatchedWriter,
} from "../../engine/support/toy-engine.ts";
import { job } from "../../engine/support/toy-processes.ts";
import { writeSeed } from "../../support/runner/random.ts";

const ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c)";

class RowSink extends WatchedQuery {
  readonly rows_: Value[][] = [];

  override chunk(bytes: Uint8Array, done: boolean): void {
    this.rows_.push(...(decodeRowChunk(bytes, "auto").rows as Value[][]));
    super.chunk(bytes, done);
  }
}

async function read(engine: EngineSupervisor, sql: string, window = 3): Promise<Value[][]> {
  const sink = new RowSink();
  const limits = { deadlineMs: 10_000, window };
  const running = engine.readers.query(encodeStatement({ sql }), limits, sink);
  const seen = { chunks: 0 };
  while (!sink.isOver) {
    await sink.until(() => sink.isOver || sink.chunks.length > seen.chunks);
    seen.chunks = sink.chunks.length;
    if (!sink.isOver) running.fetch(1);
  }
  expect(sink.failure).toBe(null);
  return sink.rows_;
}

/** Executes scripts on a leader and commits them from log index `from`. Returns their payloads. */
async function write(one: WatchedWriter, from: number, scripts: string[]): Promise<Uint8Array[]> {
  const payloads: Uint8Array[] = [];
  for (const [n, sql] of scripts.entries()) {
    one.writer.execute({ ...job(n, encodeScript(sql)), timeMs: 1_000, seed: writeSeed(n) });
  }
  for (const _ of scripts) {
    const { outcome } = await one.expect("executed");
    if (outcome.kind !== "proposal") throw new Error(JSON.stringify(outcome));
    payloads.push(Uint8Array.from(outcome.payload));
  }
  one.writer.commit({ index: from + scripts.length - 1, term: 1 });
  await one.expect("committed");
  return payloads;
}

test("a follower applies what the leader executed, and both nodes' readers return the same rows", async () => {
  const [leader, follower] = [realEngine(), realEngine()];
  const [one, two] = [new WatchedWriter(leader), new WatchedWriter(follower)];
  await one.expect("ready");
  await two.expect("ready");
  const payloads = await write(one, 1, [
    "CREATE TABLE t (x INTEGER PRIMARY KEY, y DEFAULT (random()), at DEFAULT CURRENT_TIMESTAMP)",
    "INSERT INTO t (x) VALUES (1), (2); INSERT INTO t (x) SELECT x + 2 FROM t",
  ]);
  two.writer.apply(
    payloads.map((payload, n) => ({ index: n + 1, term: 1, kind: "command" as const, payload })),
  );
  expect(await two.expect("applied")).toMatchObject({ last: { index: 2 }, mismatch: null });
  const rows = await read(leader, "SELECT * FROM t ORDER BY x");
  expect(rows).toHaveLength(4);
  expect(await read(follower, "SELECT * FROM t ORDER BY x")).toEqual(rows);
});

test("a slow write's commit time is the time at which it finished, and the next write's commit time is no earlier", async () => {
  const one = new WatchedWriter(realEngine());
  await one.expect("ready");
  const slow = `CREATE TABLE t AS SELECT sum(x) FROM (${ENDLESS} SELECT x FROM c LIMIT 1000000)`;
  // Both writes are sent with a log time of 1,000.
  const [first = 0] = (await write(one, 1, [slow])).map(readCommitTime);
  const [second = 0] = (await write(one, 2, ["INSERT INTO t VALUES (1)"])).map(readCommitTime);
  expect(first).toBeGreaterThan(1_000);
  expect(second).toBeGreaterThanOrEqual(first);
});

test("killing a writer during an endless INSERT preserves the last commit", async () => {
  const engine = realEngine();
  const one = new WatchedWriter(engine);
  await one.expect("ready");
  await write(one, 1, ["CREATE TABLE t (x)", "INSERT INTO t VALUES (1)"]);
  const jobs = ["INSERT INTO t VALUES (2)", `INSERT INTO t ${ENDLESS} SELECT x FROM c`];
  for (const [n, sql] of jobs.entries()) {
    one.writer.execute(job(n, encodeBatch([{ sql }])));
  }
  // The first write gets its result although the second one blocks the process.
  expect((await one.expect("executed")).outcome.kind).toBe("proposal");
  const two = new WatchedWriter(engine);
  one.writer.kill();
  await one.expect("exited");
  expect((await two.expect("ready")).state).toMatchObject({ appliedIndex: 2, appliedTerm: 1 });
  expect(await read(engine, "SELECT x FROM t")).toEqual([[1]]);
  await write(two, 3, ["INSERT INTO t VALUES (3)"]);
  expect(await read(engine, "SELECT x FROM t")).toEqual([[1], [3]]);
});

test("a stream of many chunks arrives in full, at the pace of its consumer", async () => {
  const engine = realEngine();
  await new WatchedWriter(engine).expect("ready");
  const rows = await read(engine, `${ENDLESS} SELECT x, 'some text' FROM c LIMIT 50000`, 1);
  expect(rows).toHaveLength(50_000);
  expect(rows.every((row, n) => row[0] === n + 1)).toBe(true);
});

test("a busy writer keeps its WAL within its limit", async () => {
  const dir = freshDirectory();
  const one = new WatchedWriter(realEngine({ dir, walBytesMax: 400_000 }));
  await one.expect("ready");
  await write(one, 1, ["CREATE TABLE t (x INTEGER PRIMARY KEY, y)"]);
  for (let index = 2; index < 100; index += 1) {
    await write(one, index, [`REPLACE INTO t VALUES (1, zeroblob(${60_000 + index}))`]);
  }
  // Without checkpoints, the WAL would grow to nearly 6 MB.
  expect(statSync(join(dir, "databases/1.db-wal")).size).toBeLessThan(1_200_000);
});

test("an idle writer checkpoints its WAL into the database file", async () => {
  const dir = freshDirectory();
  const one = new WatchedWriter(realEngine({ dir }));
  await one.expect("ready");
  await write(one, 1, ["CREATE TABLE t (x)", "INSERT INTO t VALUES (zeroblob(1000000))"]);
  await until(() => statSync(join(dir, "main.db")).size > 1_000_000);
});
