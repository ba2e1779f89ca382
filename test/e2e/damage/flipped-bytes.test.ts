/** Flips bytes in random pages of the files and WALs of leaders and followers, under load. */

import { createHash } from "node:crypto";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { fileSize } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { flipByte } from "../../support/faults/damage.ts";
import { cases, seed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";

const ROWS = 200;
const WAIT_MS = 90_000;
const FLIPS_PER_FILE = 12;

interface Row {
  id: number;
  version: number;
  tag: string;
  body: string;
}

/** Every value follows from the id and the version. Some rows have overflow pages. */
function rowOf(id: number, version: number): Row {
  const tag = createHash("sha256").update(`${id} ${version}`).digest("hex");
  return { id, version, tag, body: tag.repeat(1 + (id % 100)) };
}

/** Writes to and reads from one database, and records everything that is wrong. */
class Workload {
  readonly faults: unknown[] = [];
  readonly versions = Array.from({ length: ROWS }, () => 0);
  calls = 0;
  isRunning = true;
  readonly #db: Database;
  readonly #random = randomOf(seed);

  constructor(db: Database) {
    this.#db = db;
  }

  async fill(): Promise<void> {
    await this.#db.exec("CREATE TABLE item (id INTEGER PRIMARY KEY, version, tag UNIQUE, body)");
    const insert = this.#db.prepare("INSERT INTO item VALUES (:id, :version, :tag, :body)");
    await Promise.all(this.versions.map((_, id) => insert.run({ ...rowOf(id, 0) })));
  }

  async run(): Promise<void> {
    const stale = this.#db.with({ consistency: "stale" });
    const steps = [() => this.#write(), () => this.#read(this.#db), () => this.#read(stale)];
    await Promise.all(
      steps.map(async (step) => {
        for (; this.isRunning; this.calls += 1)
          await step().catch((error) => this.faults.push(error));
      }),
    );
  }

  /** The new values are computed from the stored ones, so a write against damage would keep it. */
  async #write(): Promise<void> {
    const id = Math.floor(this.#random() * ROWS);
    const [old, next] = [rowOf(id, this.versions[id]!), rowOf(id, this.versions[id]! + 1)];
    const { changes } = await this.#db.sql`UPDATE item SET version = version + 1, tag = ${next.tag},
      body = replace(body, tag, ${next.tag}) WHERE tag = ${old.tag}`.run();
    if (changes !== 1) this.faults.push(`the update of row ${id} changed ${changes} rows`);
    this.versions[id] = next.version;
  }

  async #read(db: Database): Promise<void> {
    const from = Math.floor(this.#random() * (ROWS - 20));
    const rows = await db.sql<Row>`SELECT * FROM item WHERE id >= ${from} LIMIT 20`.all();
    const expected = Array.from({ length: 20 }, (_, at) =>
      rowOf(from + at, rows[at]?.version ?? 0),
    );
    if (JSON.stringify(rows) !== JSON.stringify(expected)) this.faults.push(rows);
  }
}

test("no client gets a wrong value or an error from flipped bytes, and every node is repaired", {
  timeout: 1_800_000,
}, async () => {
  const cluster = await TestCluster.start({ directConnections: true });
  onTestFinished(() => cluster.stop());
  const db = cluster.connect({ deadlineMs: WAIT_MS });
  await db.databases.create("shop");
  const databases = [db, db.database("shop")];
  const loads = databases.map((one) => new Workload(one));
  for (const load of loads) await load.fill();
  await cluster.caughtUp();
  const running = Promise.all(loads.map((load) => load.run()));
  onTestFinished(() => {
    for (const load of loads) load.isRunning = false;
  });
  const awaitCalls = async () => {
    const goals = loads.map(({ calls }) => calls + 100);
    await cluster.until("the load made no progress", WAIT_MS, async () => {
      return loads.every(({ calls }, at) => calls >= goals[at]!) || null;
    });
  };

  const random = randomOf(seed);
  const endpoints = ["--endpoints", cluster.endpoints.join()];
  for (let round = 0; round < cases(30, 6); round += 1) {
    await awaitCalls();
    const leader = await cluster.leader();
    const { dir } = round % 2 === 0 ? leader : cluster.node((leader.id % 3) + 1);
    const names = readdirSync(join(dir, "databases")).map((name) => join("databases", name));
    // A node may fetch its catalog only three times an hour.
    const isOfCatalog = round === 4 || round === 5;
    const suffixes = isOfCatalog
      ? /\.db(-wal)?$/
      : round < 2 || random() < 0.5
        ? /\.db-wal$/
        : /\.db$/;
    const files = (isOfCatalog ? ["catalog.db", "catalog.db-wal"] : names).filter((name) =>
      suffixes.test(name),
    );
    for (const path of files.map((name) => join(dir, name)))
      for (let flip = 0; flip < FLIPS_PER_FILE; flip += 1)
        flipByte(path, Math.floor(random() * fileSize(path)), 1 + Math.floor(random() * 255));
    await awaitCalls();
    // The comparison reads the pages that the load has not.
    await cluster.until(`the nodes were not repaired after round ${round}`, WAIT_MS, async () => {
      const isSame = (await balsa("verify", "--deep", ...endpoints)).code === 0;
      return (isSame && (await cluster.status()).problems.length === 0) || null;
    });
    expect(loads.flatMap(({ faults }) => faults)).toEqual([]);
  }

  for (const load of loads) load.isRunning = false;
  await running;
  await cluster.caughtUp();
  for (const { id } of cluster.nodes) {
    const own = cluster.connectTo(id).with({ consistency: "stale", deadlineMs: WAIT_MS });
    for (const [at, one] of [own, own.database("shop")].entries())
      await expect
        .poll(() => one.prepare("SELECT * FROM item").all())
        .toEqual(loads[at]!.versions.map((version, row) => rowOf(row, version)));
  }
  expect(loads.flatMap(({ faults }) => faults)).toEqual([]);
  expect(cluster.logTail(100_000)).toContain("does not match its checksum");
});
