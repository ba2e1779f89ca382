/** Tests checkpoints and the creation and installation of snapshots, with real processes. */

import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { expect, onTestFinished, test, vi } from "vitest";
import { EngineSupervisor } from "../../../src/engine/supervisor/engine-supervisor.ts";
import { WriterClient } from "../../../src/engine/supervisor/writer-client.ts";
import type {
  IncomingSnapshot,
  OutgoingSnapshot,
  SnapshotManifest,
} from "../../../src/ports/snapshot.ts";
import { SNAPSHOT_CHUNK_BYTES } from "../../../src/wire/snapshot-sizes.ts";
import { encodeBatch, encodeStatement } from "../../../src/wire/statement-codec.ts";
import { freshDirectory, WatchedQuery, WatchedWriter } from "../../engine/support/toy-engine.ts";
import { job, SILENT } from "../../engine/support/toy-processes.ts";
import { writeSeed } from "../../support/runner/random.ts";

interface Bench {
  readonly dir: string;
  readonly engine: EngineSupervisor;
  readonly writer: WatchedWriter;
}

async function started(dir = freshDirectory()): Promise<Bench> {
  const engine = new EngineSupervisor({ dir, logger: SILENT });
  onTestFinished(() => new Promise<void>((done) => engine.readers.close(() => engine.close(done))));
  await engine.finishInstall({ index: 0, term: 0 }, () => false);
  const writer = new WatchedWriter(engine);
  await writer.expect("ready");
  return { dir, engine, writer };
}

/** Executes one request and commits it as the next entry. */
async function write({ writer }: Bench, index: number, sql: string): Promise<void> {
  writer.writer.execute({
    ...job(index, encodeBatch([{ sql }])),
    timeMs: 1,
    seed: writeSeed(index),
  });
  const { outcome } = await writer.expect("executed");
  expect(outcome.kind).toBe("proposal");
  writer.writer.commit({ index, term: 2 });
  await writer.expect("committed");
}

const FILL = `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 400)
  INSERT INTO t SELECT randomblob(8000) FROM n`;

function until(condition: () => boolean): Promise<unknown> {
  return vi.waitUntil(condition, { timeout: 10_000, interval: 5 });
}

function offer(engine: EngineSupervisor, atLeast: number, id = ""): Promise<OutgoingSnapshot> {
  return new Promise((resolve, reject) => {
    engine.snapshots.offer(atLeast, id, (error, snapshot) => {
      if (snapshot !== null) resolve(snapshot);
      else reject(error);
    });
  });
}

function read(snapshot: OutgoingSnapshot, chunk: number): Promise<Uint8Array> {
  return new Promise((resolve, reject) => {
    snapshot.read(chunk * SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNK_BYTES, (error, bytes) => {
      if (bytes !== null) resolve(bytes);
      else reject(error);
    });
  });
}

async function take(engine: EngineSupervisor, from: OutgoingSnapshot): Promise<SnapshotManifest> {
  const { manifest } = from;
  const incoming = await new Promise<IncomingSnapshot | null>((resolve) => {
    engine.snapshots.receive(manifest, (_error, value) => resolve(value));
  });
  if (incoming === null) throw new Error("no file");
  for (let chunk = 0; chunk < manifest.chunks.length; chunk += 1) {
    const bytes = await read(from, chunk);
    await new Promise<void>((resolve) => {
      incoming.write(chunk * SNAPSHOT_CHUNK_BYTES, bytes, () => resolve());
    });
  }
  await new Promise<void>((resolve, reject) => {
    incoming.finish((error) => (error === null ? resolve() : reject(error)));
  });
  return manifest;
}

function install(engine: EngineSupervisor, mark: { index: number; term: number }): Promise<void> {
  return new Promise((resolve, reject) => {
    engine.install(mark, (error) => (error === null ? resolve() : reject(error)));
  });
}

function count(engine: EngineSupervisor): Promise<WatchedQuery> {
  const query = new WatchedQuery();
  const statement = encodeStatement({ sql: "SELECT count(*) FROM t" });
  engine.readers.query(statement, { deadlineMs: 10_000, window: 1 }, query);
  return query.over();
}

test("a writer reports checkpoints when it is idle and when its WAL has grown", async () => {
  const bench = await started();
  await write(bench, 1, "CREATE TABLE t (b)");
  await until(() => bench.writer.checkpoints.includes(1));
  await write(bench, 2, FILL);
  await until(() => bench.writer.checkpoints.includes(2));
  // Nothing is reported unless there is new data.
  const before = bench.writer.checkpoints.length;
  // A second writer went idle later and has already reported, so the first writer has had enough
  // time to do so.
  const other = await started();
  await write(other, 1, "CREATE TABLE t (b)");
  await until(() => other.writer.checkpoints.includes(1));
  expect(bench.writer.checkpoints.length).toBe(before);
});

test("a checkpoint that is blocked by a reader is not reported until it completes", async () => {
  const bench = await started();
  await write(bench, 1, "CREATE TABLE t (b)");
  const pinned = new Database(join(bench.dir, "main.db"), { readonly: true });
  pinned.exec("BEGIN");
  pinned.prepare("SELECT count(*) FROM t").get();
  const asked = vi.spyOn(WriterClient.prototype, "checkpoint");
  onTestFinished(() => asked.mockRestore());
  await write(bench, 2, FILL);
  // The second request follows the first result, so the snapshot is pinned.
  await until(() => asked.mock.calls.length >= 2);
  expect(bench.writer.checkpoints).not.toContain(2);
  pinned.close();
  await until(() => bench.writer.checkpoints.includes(2));
});

test("a snapshot taken during writes reflects a single log index, and is shared among requests", async () => {
  const bench = await started();
  await write(bench, 1, "CREATE TABLE t (b)");
  await write(bench, 2, FILL);
  const offering = offer(bench.engine, 2);
  for (let index = 3; index < 40; index += 1) {
    await write(bench, index, "INSERT INTO t VALUES (randomblob(100))");
  }
  const snapshot = await offering;
  const { index, bytes, chunks } = snapshot.manifest;
  expect(index).toBeGreaterThanOrEqual(2);
  expect(chunks.length).toBe(Math.ceil(bytes / SNAPSHOT_CHUNK_BYTES));
  expect((await offer(bench.engine, 2)).manifest.id).toBe(snapshot.manifest.id);
  const later = await offer(bench.engine, 39);
  expect(later.manifest.index).toBe(39);
});

test("an installed snapshot replaces the database while readers are running", async () => {
  const source = await started();
  await write(source, 1, "CREATE TABLE t (b)");
  await write(source, 2, FILL);
  const bench = await started();
  await write(bench, 1, "CREATE TABLE t (b)");
  await write(bench, 2, "INSERT INTO t VALUES (1)");
  expect((await count(bench.engine)).failure).toBe(null);
  const pids = bench.engine.readers.pids;
  const manifest = await take(bench.engine, await offer(source.engine, 2));
  bench.writer.writer.kill();
  const asked = install(bench.engine, manifest);
  // The read waits for the new file.
  const during = count(bench.engine);
  await asked;
  expect(readdirSync(join(bench.dir, "snapshots"))).toEqual([]);
  const next = new WatchedWriter(bench.engine);
  expect((await next.expect("ready")).state).toMatchObject({ appliedIndex: 2, appliedTerm: 2 });
  expect((await during).failure).toBe(null);
  expect(bench.engine.readers.pids).not.toEqual(pids);
  await until(() => next.checkpoints.includes(2));
});

test("a snapshot that was corrupted in transit is rejected and deleted", async () => {
  const source = await started();
  await write(source, 1, "CREATE TABLE t (b)");
  await write(source, 2, FILL);
  const offered = await offer(source.engine, 2);
  const bench = await started();
  const damaged: OutgoingSnapshot = {
    ...offered,
    read: (offset, bytes, done) => {
      offered.read(offset, bytes, (error, value) => {
        if (value !== null && offset > 0) value[100] = (value[100] as number) ^ 1;
        done(error, value);
      });
    },
  };
  await expect(take(bench.engine, damaged)).rejects.toThrow(/digest/);
  expect(readdirSync(join(bench.dir, "snapshots"))).toEqual([]);
  const lying = { ...offered, manifest: { ...offered.manifest, index: 7 } };
  await expect(take(bench.engine, lying)).rejects.toThrow(/holds entry 2/);
  expect(existsSync(join(bench.dir, "main.db"))).toBe(true);
  await take(bench.engine, offered);
  const ready = new Database(join(bench.dir, "snapshots", "ready-2-2/1.db"), { readonly: true });
  onTestFinished(() => void ready.close());
  expect(ready.prepare("SELECT count(*) FROM t").pluck().get()).toBe(400);
});

test("a snapshot is no longer offered once its database has been replaced", async () => {
  const [source, bench] = [await started(), await started()];
  await write(source, 1, "CREATE TABLE healthy (b)");
  await write(bench, 1, "CREATE TABLE diverged (b)");
  const before = await offer(bench.engine, 1);
  const manifest = await take(bench.engine, await offer(source.engine, 1));
  bench.writer.writer.kill();
  await install(bench.engine, manifest);
  await new WatchedWriter(bench.engine).expect("ready");
  expect((await offer(bench.engine, 1)).manifest.id).not.toBe(before.manifest.id);
});
