/**
 * Fills the disk of the leader, of a follower, and of all nodes. The nodes must recover when space
 * is freed, and no acknowledged write may be lost.
 */

import { statSync } from "node:fs";
import { afterEach, describe, expect, it } from "vitest";
import { BalsaError, type Database } from "../../src/client/index.ts";
import { FaultCluster } from "../support/clusters/cluster.ts";
import { balsa } from "../support/faults/fault-table.ts";
import { SmallDisk } from "../support/faults/small-disk.ts";
import { isSoak } from "../support/runner/cases.ts";

const MIB = 1024 * 1024;
/** Room for a few log segments of 16 MiB and the database. */
const DISK_BYTES = 224 * MIB;
const MIN_FREE_BYTES = 8 * MIB;
const LIMIT_MS = 60_000;
/** The size of the cluster in tests that treat all nodes alike. */
const NODES = isSoak ? 3 : 1;

let cluster: FaultCluster;
const disks = new Map<number, SmallDisk>();

async function start(minFreeBytes = MIN_FREE_BYTES, nodes = 3): Promise<Database> {
  disks.clear();
  cluster = await FaultCluster.start({
    nodes,
    args: ["--min-free-bytes", `${minFreeBytes}`],
    onDirectory: (id, dir) => disks.set(id, new SmallDisk(dir, DISK_BYTES)),
    onStopped: () => {
      for (const disk of disks.values()) disk.unmount();
    },
    directConnections: true,
  });
  const db = cluster.connect({ deadlineMs: 30_000 });
  await db.exec("CREATE TABLE item (id INTEGER PRIMARY KEY, content BLOB NOT NULL)");
  return db;
}

afterEach((context) => cluster?.finish(context));

function disk(id: number): SmallDisk {
  const found = disks.get(id);
  if (found === undefined) throw new Error(`node ${id} has no disk`);
  return found;
}

/** Writes rows and tracks which ones were acknowledged. */
class Items {
  readonly #db: Database;
  readonly acknowledged: number[] = [];
  #last = 0;

  constructor(db: Database) {
    this.#db = db;
  }

  async write(count: number, bytes = 1_000): Promise<void> {
    for (let at = 0; at < count; at += 1) {
      this.#last += 1;
      const content = Buffer.alloc(bytes, this.#last);
      await this.#db.prepare("INSERT INTO item VALUES (?, ?)").run(this.#last, content);
      this.acknowledged.push(this.#last);
    }
  }

  async expectAll(): Promise<void> {
    const rows = await this.#db.prepare("SELECT id FROM item ORDER BY id").all();
    const found = new Set(rows.map(({ id }) => Number(id)));
    expect(this.acknowledged.filter((id) => !found.has(id))).toEqual([]);
  }
}

/** Checks that no node was restarted and that all nodes have the same content. */
async function expectRecovered(pids: readonly (number | null)[], items: Items): Promise<void> {
  await cluster.recovered(LIMIT_MS);
  await items.write(20);
  await cluster.caughtUp(LIMIT_MS);
  expect(cluster.ids.map((id) => cluster.pidOf(id))).toEqual(pids);
  await items.expectAll();
  const [first, ...others] = await cluster.contents();
  for (const other of others) expect(other).toBe(first);
}

describe("a full disk", { tags: ["root"], timeout: 300_000 }, () => {
  it("a follower with a full disk does not delay writes, and catches up later", async () => {
    const items = new Items(await start());
    await items.write(20);
    const pids = cluster.ids.map((id) => cluster.pidOf(id));
    const [full] = (await cluster.followers()) as [number, number];
    disk(full).fill();
    // Write more than the follower's remaining log segments can hold.
    await items.write(36, MIB);
    await cluster.until("the node's disk did not fill", LIMIT_MS, async () => {
      const log = cluster.logOf(full);
      const isPausing = log.includes("the writer ran out of disk space");
      return isPausing && log.includes("cannot create the next log segment") ? true : null;
    });
    await items.write(20);
    expect(cluster.isRunning(full)).toBe(true);
    disk(full).empty();
    await expectRecovered(pids, items);
  });

  it("killed nodes can restart on full disks and then drop a table", async () => {
    const db = await start(MIN_FREE_BYTES, NODES);
    await new Items(db).write(20);
    await cluster.caughtUp(LIMIT_MS);
    await cluster.kill(...cluster.ids);
    for (const each of disks.values()) each.fill();
    await cluster.restart(...cluster.ids);
    await db.exec("DROP TABLE item", { deadlineMs: LIMIT_MS });
  });

  it("a leader with a full disk transfers leadership, and writes fail only while all disks are full", async () => {
    const db = await start();
    const items = new Items(db);
    await items.write(20);
    const pids = cluster.ids.map((id) => cluster.pidOf(id));
    const full = await cluster.leader();
    disk(full).fill();
    await cluster.until("the leadership did not move", LIMIT_MS, async () => {
      return (await cluster.leader()) !== full ? true : null;
    });
    await items.write(50);

    for (const each of disks.values()) each.fill();
    const impatient = db.with({ deadlineMs: 1_000 });
    const insert = impatient.prepare("INSERT INTO item VALUES (?, randomblob(1000))");
    let id = 1_000_000;
    await cluster.until("writes were not refused", LIMIT_MS, async () => {
      id += 1;
      const error = await insert.run(id).then(
        () => null,
        (thrown: unknown) => thrown,
      );
      if (error === null) items.acknowledged.push(id);
      const isRefused = error instanceof BalsaError && error.code === "NO_SPACE";
      if (isRefused) expect(error.outcome).toBe("not-applied");
      return isRefused ? true : null;
    });
    const count = "SELECT count(*) AS n FROM item";
    expect(await impatient.with({ consistency: "stale" }).prepare(count).get()).toBeDefined();
    // The last entry may be uncommitted, in which case the read fails and reports the full disks.
    const read = await impatient
      .prepare(count)
      .get()
      .catch((thrown: unknown) => thrown);
    if (read instanceof Error) expect(read.message).toMatch(/the disk is full/);
    const [one, ...others] = cluster.ids as [number, ...number[]];
    for (const other of others) disk(other).empty();
    await items.write(30);
    disk(one).empty();
    await expectRecovered(pids, items);
  });

  if (!isSoak) return;

  it("a node that was killed during writes can restart on a full disk", async () => {
    const items = new Items(await start());
    await items.write(20);
    const [full] = (await cluster.followers()) as [number, number];
    const writing = items.write(100, 20_000);
    await cluster.until("nothing was written", LIMIT_MS, async () => {
      return items.acknowledged.length > 60 ? true : null;
    });
    await cluster.kill(full);
    disk(full).fill();
    await cluster.restart(full);
    await writing;
    await cluster.recovered(LIMIT_MS);
    expect(disk(full).freeBytes).toBeLessThan(MIN_FREE_BYTES);
    const pids = cluster.ids.map((id) => cluster.pidOf(id));
    await items.write(20);
    disk(full).empty();
    await expectRecovered(pids, items);
  });
});

/** These tests follow the runbook and use the default minimum of free space. */
describe("recovering from full disks", { tags: ["root"], timeout: 600_000 }, () => {
  const DEFAULT_MIN_BYTES = 64 * MIB;
  /** Inserts about `mib` MiB of small rows, so that a DELETE has to visit every page. */
  const insert = (db: Database, mib: number) =>
    db.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${mib * 1024})
      INSERT INTO item (content) SELECT zeroblob(950) FROM n`);
  const command = (name: string) =>
    balsa(name, "--endpoints", cluster.clients.endpoints(cluster.ids).join(","));
  const untilStatus = (check: (out: string, exitCode: number) => boolean) =>
    cluster.until("the status did not change", LIMIT_MS, async () => {
      const { out, exitCode } = await command("status");
      return check(out, exitCode) || null;
    });
  const untilReported = () =>
    untilStatus((out, exitCode) => exitCode !== 0 && /disk of node/.test(out));
  const untilHealthy = () => untilStatus((_, exitCode) => exitCode === 0);

  /**
   * Waits until all WALs are truncated, so that none of them frees space after the disk has been
   * filled.
   */
  async function untilSettled(): Promise<void> {
    await cluster.caughtUp(LIMIT_MS);
    await cluster.until("a WAL was not truncated", LIMIT_MS, async () => {
      const sizes = cluster.ids.map(
        (id) => statSync(`${cluster.dirOf(id)}/databases/1.db-wal`).size,
      );
      return sizes.every((bytes) => bytes <= 4 * MIB) || null;
    });
  }

  /** Resolves to false if the disks have no space for the write. */
  const fits = (write: Promise<unknown>) =>
    write.then(
      () => true,
      (error: unknown) => {
        expect(error).toMatchObject({ code: "NO_SPACE", outcome: "not-applied" });
        return false;
      },
    );

  async function fillWithRows(db: Database): Promise<void> {
    for (let round = 0; await fits(insert(db, 2)); round += 1) expect(round).toBeLessThan(200);
    await untilReported();
  }

  async function deleteInParts(db: Database, rows: number): Promise<void> {
    const part = db.prepare(
      "DELETE FROM item WHERE rowid IN (SELECT rowid FROM item WHERE id > 1000 LIMIT ?)",
    );
    for (let round = 0; (await part.run(rows)).changes > 0; round += 1)
      expect(round).toBeLessThan(200);
  }

  it("disks filled with rows accept writes again after large deletions", async () => {
    const db = (await start(DEFAULT_MIN_BYTES, NODES)).with({ deadlineMs: LIMIT_MS });
    const pids = cluster.ids.map((id) => cluster.pidOf(id));
    expect(await fits(insert(db, 80))).toBe(false);
    await fillWithRows(db);
    await expect(db.exec("DELETE FROM item WHERE id > 1000")).rejects.toThrow(
      /fewer rows at a time/,
    );
    await deleteInParts(db, 24_000);
    await untilHealthy();
    // The next test also empties a table on a full disk.
    if (isSoak) await fillWithRows(db);
    await db.exec("DELETE FROM item");
    await untilHealthy();
    // A single node cannot be vacuumed while it is running.
    if (NODES > 1) {
      expect((await command("vacuum")).exitCode).toBe(0);
      for (const each of disks.values())
        expect(each.freeBytes).toBeGreaterThan(2 * DEFAULT_MIN_BYTES);
    }
    await expectRecovered(pids, new Items(db));
  });

  it("deletions succeed even when another program repeatedly fills every disk completely", async () => {
    const db = (await start(DEFAULT_MIN_BYTES, NODES)).with({ deadlineMs: LIMIT_MS });
    const pids = cluster.ids.map((id) => cluster.pidOf(id));
    for (let round = 0; round < 15; round += 1) await insert(db, 2);
    await db.exec("CREATE TABLE old AS SELECT * FROM item LIMIT 10000");
    await untilSettled();
    for (const each of disks.values()) each.fill();
    await untilReported();
    expect(await fits(insert(db, 1))).toBe(false);
    await deleteInParts(db, 6_000);
    await insert(db, 1);
    await untilSettled();
    for (const each of disks.values()) each.fill();
    await db.exec("DROP TABLE old; DELETE FROM item");
    for (const each of disks.values()) each.empty();
    await untilHealthy();
    await db.exec("DELETE FROM item");
    await expectRecovered(pids, new Items(db));
  });
});
