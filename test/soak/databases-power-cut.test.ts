/**
 * Tests power cuts with named databases. Each file loses a different part of its commits, and the
 * log is compacted between the cuts.
 */

import { afterEach, expect, test } from "vitest";
import type { CopyProgress } from "../../src/client/index.ts";
import { FaultCluster } from "../support/clusters/cluster.ts";
import { untilDropped } from "../support/clusters/log-compaction.ts";
import { cases, seed } from "../support/runner/cases.ts";
import { gate } from "../support/runner/gate.ts";

const NAMES = ["main", "a", "b", "c", "d"];
const PARTS = 200;

let cluster: FaultCluster;

afterEach((context) => cluster?.finish(context));

test("no database loses an acknowledged write when the power fails", {
  tags: ["power-cut"],
  timeout: 600_000,
}, async () => {
  // A single node has nobody to be repaired from, so its own files and log must suffice.
  const args = ["--log-tail-entries", "10", "--log-level", "debug"];
  // With this limit, a transaction is logged in parts of 1,000 bytes.
  args.push("--max-transaction-bytes", "256000");
  cluster = await FaultCluster.start({ nodes: 1, powerCut: { realSync: false }, args });
  const db = cluster.connect({ deadlineMs: 60_000 });
  for (const name of NAMES) {
    if (name !== "main") await db.databases.create(name);
    await db.database(name).exec("CREATE TABLE t (n)");
  }
  const count = async (name: string) =>
    (await db.database(name).prepare("SELECT count(*) AS n FROM t").get())?.["n"];
  let written = 0;
  const write = async (rows: number) => {
    for (const end = written + rows; written < end; written += 1) {
      await Promise.all(
        NAMES.map((name) => db.database(name).sql`INSERT INTO t VALUES (${written})`),
      );
    }
    return db.seenIndex;
  };
  await db.database("a").exec("CREATE TABLE large (round, text)");
  const writeLarge = (round: number, beforeCommit = () => {}, signal?: AbortSignal) =>
    db.database("a").transaction(
      async (tx) => {
        const insert = tx.prepare("INSERT INTO large VALUES (?, ?)");
        await Promise.all(Array.from({ length: PARTS }, () => insert.run(round, "x".repeat(900))));
        beforeCommit();
      },
      { signal },
    );
  const rowsOf = async (round: number) =>
    (await db.database("a").prepare("SELECT 1 FROM large WHERE round = ?").all(round)).length;
  for (let round = 0; round < cases(12, 2); round += 1) {
    const index = await write(20);
    await write(10);
    // A busy node checkpoints rarely, and drops no entries until it does.
    await untilDropped(index, () => cluster.logOf(1));
    await write(20);
    await writeLarge(2 * round);
    // The power fails while another large transaction is being logged.
    const [committing, giveUp] = [gate(), new AbortController()];
    const interrupted = writeLarge(2 * round + 1, committing.open, giveUp.signal).then(
      () => [PARTS],
      () => [0, PARTS],
    );
    await committing.opened;
    await cluster.cutPower({ seed: seed + round, ...(round % 3 === 1 ? { keep: 0.5 } : {}) });
    giveUp.abort();
    await cluster.restart(1);
    await cluster.recovered();
    expect(await Promise.all(NAMES.map(count))).toEqual(NAMES.map(() => written));
    expect(await rowsOf(2 * round)).toBe(PARTS);
    expect(await interrupted).toContain(await rowsOf(2 * round + 1));
  }
});

test("a fork is complete or absent after a power cut, and keeps its acknowledged writes", {
  tags: ["power-cut"],
  timeout: 600_000,
}, async () => {
  cluster = await FaultCluster.start({ nodes: 3, powerCut: { realSync: false } });
  const db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec("CREATE TABLE t (n); CREATE TABLE pad AS SELECT randomblob(5e6)");
  const valuesIn = async (name: string) =>
    (await db.database(name).sql`SELECT n FROM t`.raw()).flat();
  const source: number[] = [];
  for (let round = 0; round < cases(12, 3); round += 1) {
    const [name, interrupted] = [`fork-${round}`, `interrupted-${round}`];
    await db.databases.create(name, { from: "main" });
    const expected = [...source];
    // The source must not lend this row to a fork that is redone.
    await db.sql`INSERT INTO t VALUES (${source.push(source.length + 1)})`;
    if (round % 3 > 0) {
      // This is enough for a checkpoint, which changes the image itself.
      await db
        .database(name)
        .exec('INSERT INTO t VALUES (-1); UPDATE pad SET "randomblob(5e6)" = randomblob(5e6)');
      expected.push(-1);
    }
    const [copying, giveUp] = [gate(), new AbortController()];
    const onCopyProgress = ({ bytes, totalBytes }: CopyProgress) =>
      bytes === totalBytes && copying.open();
    const forked = db.databases
      .create(interrupted, { from: "main", onCopyProgress, signal: giveUp.signal })
      .then(
        () => true,
        () => false,
      );
    await copying.opened;
    await cluster.cutPower({ seed: seed + round, ...(round % 2 === 1 ? { keep: 0.5 } : {}) });
    giveUp.abort();
    for (const id of [1, 2, 3]) await cluster.restart(id);
    await cluster.recovered();
    expect(await valuesIn(name)).toEqual(expected);
    if ((await forked) || (await db.databases.list()).includes(interrupted))
      expect(await valuesIn(interrupted)).toEqual(source);
  }
});
