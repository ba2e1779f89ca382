/**
 * Tests background checkpoints while writers and nodes are killed at random moments and readers pin
 * the WAL. No acknowledged write may be lost, and all nodes must end up with the same content.
 */

import { statSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import Sqlite from "better-sqlite3";
import { afterEach, expect, it } from "vitest";
import { BalsaError, type Database } from "../../src/client/index.ts";
import { FaultCluster } from "../support/clusters/cluster.ts";
import { childrenOf } from "../support/clusters/process-tree.ts";
import { cases, isSoak, seed } from "../support/runner/cases.ts";
import { randomOf } from "../support/runner/random.ts";

const KILLS = ["child", "node", "all", "child"];
const MIB = 1024 * 1024;
const WRITERS = 32;
const KEYS = 20_000;
/**
 * A short run makes few writes, so it needs larger rows to reach the WAL size at which background
 * checkpoints start.
 */
const ROW_BYTES = isSoak ? 700 : 8_000;

let cluster: FaultCluster;

afterEach((context) => cluster?.finish(context));

/** Each row is written by only one loop, so its expected value is known. */
class RandomKeys {
  readonly acknowledged = new Map<number, number>();
  /** The last value sent for each key, whether or not it was acknowledged. */
  readonly tried = new Map<number, number>();
  answered = 0;
  readonly anomalies: string[] = [];
  #isOver = false;
  #loops: Promise<void>[] = [];

  start(db: Database): void {
    this.#isOver = false;
    const random = randomOf(seed);
    const write = db.prepare("INSERT OR REPLACE INTO t(k, n, v) VALUES (?, ?, randomblob(?))");
    const work = async (own: number): Promise<void> => {
      while (!this.#isOver) {
        const k = Math.floor(random() * KEYS) * WRITERS + own;
        const n = (this.tried.get(k) ?? 0) + 1;
        this.tried.set(k, n);
        try {
          await write.run(k, n, ROW_BYTES);
          this.acknowledged.set(k, n);
          this.answered += 1;
        } catch (error) {
          if (!(error instanceof BalsaError)) this.anomalies.push(`${error}`);
        }
      }
    };
    this.#loops = Array.from({ length: WRITERS }, (_, own) => work(own));
  }

  async more(count: number): Promise<void> {
    const [from, end] = [this.answered, performance.now() + 60_000];
    while (this.answered < from + count) {
      if (performance.now() > end) throw new Error(`${this.answered - from} of ${count} in 60 s`);
      await pause(5);
    }
  }

  async stop(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#loops);
  }
}

function walOf(id: number): number {
  return (
    statSync(join(cluster.dirOf(id), "databases/1.db-wal"), { throwIfNoEntry: false })?.size ?? 0
  );
}

function expectIntegrity(id: number): void {
  const file = new Sqlite(join(cluster.dirOf(id), "main.db"), { readonly: true });
  expect(file.pragma("integrity_check", { simple: true })).toBe("ok");
  file.close();
}

it("no acknowledged write is lost when writers and nodes are killed during background checkpoints", {
  timeout: 900_000,
}, async () => {
  cluster = await FaultCluster.start({ directConnections: true });
  const random = randomOf(seed);
  const db = cluster.connect({ deadlineMs: 20_000 });
  await db.exec("CREATE TABLE t (k INTEGER PRIMARY KEY, n INTEGER NOT NULL, v BLOB)");
  const load = new RandomKeys();
  load.start(db);
  const done: string[] = [];
  for (let round = 0; round < cases(15, 3); round += 1) {
    await load.more(1_000 + Math.floor(random() * cases(5_000, 500)));
    const id = 1 + Math.floor(random() * 3);
    const kind = KILLS[isSoak ? Math.floor(random() * KILLS.length) : round];
    const sizes = cluster.ids.map((node) => Math.round(walOf(node) / MIB));
    done.push(`${kind} ${id} at ${sizes.join(", ")} MiB`);
    if (kind === "node") {
      await cluster.kill(id);
      await cluster.restart(id);
    } else if (kind === "all") {
      await cluster.kill(...cluster.ids);
      await cluster.restart(...cluster.ids);
    } else {
      // The children include the writer and the readers.
      for (const child of childrenOf(cluster.pidOf(id) ?? -1)) {
        try {
          process.kill(child, "SIGKILL");
        } catch {
          // The process has already exited.
        }
      }
    }
    await cluster.recovered();
  }
  await load.more(500);
  // This read holds a snapshot, so the WAL grows until it ends.
  const reads = db.prepare<{ k: number }>("SELECT k FROM t").iterate();
  await reads.next();
  await load.more(cases(8_000, 800));
  const pinned = cluster.ids.map((id) => Math.round(walOf(id) / MIB));
  await reads.return?.();
  await load.more(cases(8_000, 800));
  done.push(`with a reader ${pinned.join(", ")} MiB`);
  done.push(`then ${cluster.ids.map((id) => Math.round(walOf(id) / MIB)).join(", ")} MiB`);
  await load.stop();
  process.stdout.write(`seed ${seed}, ${load.answered} writes\n${done.join("\n")}\n`);
  expect(load.anomalies).toEqual([]);
  const rows = await db.prepare<{ k: number; n: number }>("SELECT k, n FROM t").all();
  const found = new Map(rows.map(({ k, n }) => [k, n]));
  const lost = [...load.acknowledged].filter(([k, n]) => (found.get(k) ?? 0) < n);
  expect(lost).toEqual([]);
  await cluster.caughtUp();
  expect(new Set(await cluster.contents()).size).toBe(1);
  for (const id of cluster.ids) {
    expect(cluster.logOf(id)).not.toMatch(
      /modified externally|quarantined a database|mismatch|background checkpointing failed/,
    );
    expect(walOf(id)).toBe(0);
    expectIntegrity(id);
  }
});
