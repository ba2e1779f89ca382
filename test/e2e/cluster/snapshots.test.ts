/** Tests nodes that need a snapshot because the log was compacted while they were down. */

import { existsSync, readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { afterEach, beforeEach, describe, expect, it } from "vitest";
import { exportDatabase } from "../../../src/client/admin/database-export.ts";
import type { Database } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { FaultCluster } from "../../support/clusters/cluster.ts";
import { untilDropped } from "../../support/clusters/log-compaction.ts";

const TAIL = 100;
const MIB = 1024 * 1024;

/** Writes about one MiB with a log entry of a few hundred bytes. */
const MEBIBYTE = `
  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 128)
  INSERT INTO t(blob) SELECT randomblob(8000) FROM n`;

let cluster: FaultCluster;
let db: Database;

beforeEach(async () => {
  cluster = await FaultCluster.start({
    args: ["--log-tail-entries", `${TAIL}`, "--log-level", "debug"],
  });
  db = cluster.connect();
  await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, blob BLOB)");
});

afterEach((context) => cluster.finish(context));

/**
 * Writes `mebibytes` of data in more entries than the log retains, and waits until the log is
 * compacted.
 */
async function writeBeyondTheTail(mebibytes: number): Promise<void> {
  for (let at = 0; at < mebibytes; at += 1) await db.prepare(MEBIBYTE).run();
  const small = db.prepare("INSERT INTO t(blob) VALUES (randomblob(20))");
  const { index } = await small.run();
  for (let at = 0; at < TAIL * 2; at += 50) {
    await Promise.all(Array.from({ length: 50 }, () => small.run()));
  }
  for (const id of cluster.ids.filter((each) => cluster.isRunning(each))) {
    await untilDropped(index, () => cluster.logOf(id));
  }
}

interface Line {
  readonly msg: string;
  readonly [name: string]: unknown;
}

function linesOf(id: number, message: string): Line[] {
  const lines = cluster
    .logOf(id)
    .split("\n")
    .filter((line) => line.startsWith("{"));
  return lines.map((line) => JSON.parse(line) as Line).filter(({ msg }) => msg === message);
}

async function until(what: string, condition: () => boolean): Promise<void> {
  const end = performance.now() + 30_000;
  while (!condition()) {
    if (performance.now() > end) throw new Error(`${what}: not within 30 s\n${cluster.logs()}`);
    await pause(5);
  }
}

function incomingBytes(id: number): number {
  const path = join(cluster.dirOf(id), "snapshots", "incoming.db");
  return existsSync(path) ? statSync(path).size : 0;
}

/** Inserts rows one at a time until it is stopped. */
function keepWriting(): { readonly written: number; stop(): Promise<void> } {
  let isOver = false;
  const writer = {
    written: 0,
    stop() {
      isOver = true;
      return running;
    },
  };
  const running = (async () => {
    const insert = db.prepare("INSERT INTO t(blob) VALUES (randomblob(20))");
    for (; !isOver; writer.written += 1) {
      await insert.run();
      await pause(10);
    }
  })();
  return writer;
}

async function expectEqualContents(): Promise<void> {
  await cluster.caughtUp();
  const contents = await cluster.contents();
  expect(new Set(contents).size).toBe(1);
}

/** Returns a follower that has received about a third of a snapshot of 24 MiB. */
async function beginSlowTransfer({ isWiped = false } = {}): Promise<number> {
  const [away] = await cluster.followers();
  if (away === undefined) throw new Error("no follower");
  await cluster.kill(away);
  if (isWiped) removeDirectory(cluster.dirOf(away));
  await writeBeyondTheTail(24);
  // The delay slows the transfer to four chunks per round trip.
  const links = cluster.network.links((from, to) => from === away || to === away);
  await cluster.network.change(links, { delayMs: 100 });
  await cluster.restart(away);
  await until("a part of the snapshot", () => incomingBytes(away) > 8 * MIB);
  return away;
}

/** Checks that a node reports that it is catching up, refuses reads, and that clients avoid it. */
async function expectNoReads(id: number): Promise<void> {
  const [endpoint = ""] = cluster.clients.endpoints([id]);
  const own = cluster.connect({ only: id, consistency: "stale", deadlineMs: 300 });
  const refusal = /is catching up/;
  const { signal } = new AbortController();
  const exported = { endpoint, tls: null, stale: true, silenceMs: 10_000, signal };
  const reads = [
    () => own.prepare("SELECT 1").get(),
    () => own.transaction((tx) => tx.prepare("SELECT 1").get(), { readOnly: true }),
    () => exportDatabase(exported, async () => {}),
  ];
  const isServed = (read: () => Promise<unknown>) =>
    read().then(
      () => true,
      ({ message }) => (refusal.test(message) ? false : null),
    );
  for (const read of reads)
    expect(await cluster.until("no response", 30_000, () => isServed(read))).toBe(false);
  const ready = await fetch(`http://${endpoint}/readyz`);
  expect([ready.status, await ready.text()]).toEqual([
    503,
    expect.stringContaining("not caught up"),
  ]);
  const count = db.prepare("SELECT count(*) FROM t").with({ consistency: "stale" }).pluck();
  for (let at = 0; at < 20; at += 1) expect(await count.get()).toBeGreaterThan(0);
}

describe("snapshots", () => {
  it("a node fetches a snapshot during client writes without an election, and later only the pages that differ", async () => {
    const [away] = await cluster.followers();
    if (away === undefined) throw new Error("no follower");
    await cluster.kill(away);
    await writeBeyondTheTail(8);
    const leader = await cluster.leader();
    const writer = keepWriting();
    await cluster.restart(away);
    await until("a snapshot", () => linesOf(away, "fetched a snapshot").length > 0);
    await until("its place", () => {
      return linesOf(away, "the database was replaced by a snapshot").length > 0;
    });
    const before = writer.written;
    await until("more writes", () => writer.written > before + 50);
    await writer.stop();
    expect(before).toBeGreaterThan(0);
    expect(await cluster.leader()).toBe(leader);

    await cluster.caughtUp();
    await cluster.kill(away);
    const change = db.prepare("UPDATE t SET blob = randomblob(8000) WHERE id = ?");
    for (let at = 0; at < 20; at += 1) await change.run([1 + at * 50]);
    await writeBeyondTheTail(0);
    const earlier = linesOf(away, "fetched a snapshot").length;
    await cluster.restart(away);
    await until("another snapshot", () => linesOf(away, "fetched a snapshot").length > earlier);
    const fetched = linesOf(away, "fetched a snapshot")[earlier];
    expect(fetched?.["of"]).toBeGreaterThan(8 * MIB);
    expect(fetched?.["bytes"]).toBeLessThan(MIB);
    await expectEqualContents();
    expect(readdirSync(join(cluster.dirOf(away), "snapshots"))).toEqual([]);
  });

  it("a wiped node that is killed during its snapshot transfer resumes it, and serves reads only afterwards", async () => {
    const away = await beginSlowTransfer({ isWiped: true });
    await cluster.kill(away);
    const before = incomingBytes(away);
    expect(before).toBeLessThan(23 * MIB);
    await db.prepare("INSERT INTO t(blob) VALUES (randomblob(20))").run();
    // The transfer cannot finish before the checks do.
    const links = cluster.network.links((from, to) => from === away || to === away);
    await cluster.network.change(links, { delayMs: 60_000 });
    await cluster.restart(away);
    await expectNoReads(away);
    await cluster.kill(away);
    await cluster.network.heal();
    await cluster.restart(away);
    await until("a snapshot", () => linesOf(away, "fetched a snapshot").length > 0);
    const [fetched] = linesOf(away, "fetched a snapshot");
    expect(fetched?.["kept"]).toBeGreaterThanOrEqual(7);
    expect(fetched?.["bytes"]).toBeLessThan(20 * MIB);
    await expectEqualContents();

    await cluster.kill(...cluster.ids);
    await cluster.restart(away);
    const alone = cluster.connect({ only: away, consistency: "stale", deadlineMs: 30_000 });
    expect(await alone.prepare("SELECT count(*) FROM t").pluck().get()).toBeGreaterThan(24 * 128);
  });

  it("a snapshot transfer continues from another node when its source is killed", async () => {
    const away = await beginSlowTransfer();
    const asked = linesOf(away, "fetching a snapshot");
    const source = Number(asked.at(-1)?.["source"]);
    expect(source).not.toBe(await cluster.leader());
    await cluster.kill(source);
    await until("a snapshot", () => linesOf(away, "fetched a snapshot").length > 0);
    const [fetched] = linesOf(away, "fetched a snapshot");
    expect(fetched?.["from"]).not.toBe(source);
    await cluster.network.heal();
    await db.prepare("INSERT INTO t(blob) VALUES (randomblob(20))").run();
    await cluster.restart(source);
    await expectEqualContents();
  });
});
