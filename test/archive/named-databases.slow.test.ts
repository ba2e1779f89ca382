/**
 * Tests that every database can be restored to every entry, across drops, replacements and packs
 * that were made under load.
 */

import { readFileSync } from "node:fs";
import Database from "better-sqlite3";
import { expect, onTestFinished, test, vi } from "vitest";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { copyOne, packDatabases } from "../../src/engine/shared/copies/copy-databases.ts";
import { extractDatabase } from "../../src/engine/shared/copies/export-database.ts";
import { contentCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { MetaTable } from "../../src/engine/shared/tables/meta-table.ts";
import { ContentSnapshot } from "../../src/engine/worker/content-snapshot.ts";
import { RollForward } from "../../src/engine/worker/roll-forward.ts";
import { FIRST_NAMED_ID, MAIN_ID } from "../../src/model/databases.ts";
import { freshPath, openFaultyCore } from "../engine/support/engine-harness.ts";
import {
  change,
  contentsOf,
  filesOf,
  leaderWith,
  load,
  loggedDigests,
  on,
} from "../engine/support/named-harness.ts";
import { ArchivingCluster } from "./harness.ts";

const DAY_MS = 86_400_000;

test("a restore to any entry or time has exactly the databases of that moment", async () => {
  const cluster = await ArchivingCluster.open();
  onTestFinished(() => cluster.close());
  const { writer } = cluster;
  const moments: { index: number; timeMs: number; contents: ReturnType<typeof contentsOf> }[] = [];
  const step = (run: () => unknown) => {
    cluster.nowMs += 1_000;
    writer.timeMs = cluster.nowMs;
    run();
    writer.commit();
    const index = writer.log.length;
    moments.push({ index, timeMs: cluster.nowMs, contents: contentsOf(writer.path) });
    cluster.node(1).applied = index;
  };
  const write = (name: string) =>
    step(() =>
      writer.script("CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (random())", on(name)),
    );
  const propose = (check: Parameters<typeof contentCodec.encode>[0]) => {
    const payload = contentCodec.encode(check);
    writer.log.push({ index: writer.log.length + 1, term: 1, kind: "command", payload });
    writer.commit();
  };
  const checkContent = () => {
    propose({ index: 0, digest: "", from: 0 });
    const snapshot = new ContentSnapshot(writer.path, [], 0);
    const { index } = snapshot.open();
    propose({ index, digest: loggedDigests(snapshot), from: 0 });
    snapshot.close();
  };

  write("main");
  await cluster.pass(2_000);
  for (const name of ["a", "b", "c"]) {
    step(() => change(writer, "create", name));
    write(name);
  }
  const earlier = freshPath();
  const earlierMain = freshPath();
  await copyOne(writer.path, "a", earlier);
  await copyOne(writer.path, "main", earlierMain);
  await cluster.pass(2_000);

  // These entries commit after the snapshots of the catalog and main were taken, and before the
  // other files are copied.
  cluster.makeCopy = (from, to) => {
    cluster.makeCopy = packDatabases;
    const packing = packDatabases(from, to);
    write("a");
    step(checkContent);
    for (const name of ["main", "b", "c"]) write(name);
    step(() => change(writer, "drop", "c"));
    write("a");
    return packing;
  };
  cluster.nowMs += DAY_MS;
  write("b");
  await cluster.pass(5_000);
  // Those entries have used up that time.
  await cluster.pass(5_000);
  expect((await cluster.bases()).map(({ through }) => through?.index)).toEqual([
    undefined,
    writer.log.length,
  ]);

  step(() => load(writer, "replace", "a", readFileSync(earlier)));
  step(() => change(writer, "create", "c"));
  for (const name of ["a", "c"]) write(name);
  step(checkContent);
  step(() => load(writer, "replace", "main", readFileSync(earlierMain)));
  for (const name of ["main", "a"]) write(name);
  await cluster.pass(5_000);

  for (const [at, { index, timeMs, contents }] of moments.entries()) {
    const target =
      at % 3 === 2 ? ({ kind: "time", timeMs } as const) : ({ kind: "index", index } as const);
    const { path } = await cluster.restore(target);
    expect(contentsOf(path), JSON.stringify(target)).toEqual(contents);
    for (const { name, digest } of (moments.length - at) % 5 === 1 ? contents.slice(0, -1) : []) {
      const alone = await cluster.restore(target, { database: name });
      expect(readFileContent(filesOf(alone.path).get(name) ?? "").digest, `${name} ${index}`).toBe(
        digest,
      );
    }
  }
});

test("a copy that is begun between the commits of main and of the catalog has both at the same entry", async () => {
  const leader = leaderWith("main");
  const { commit } = MetaTable.prototype;
  let packing: ReturnType<typeof packDatabases> | undefined;
  leader.run("INSERT INTO t VALUES (1)");
  const spy = vi.spyOn(MetaTable.prototype, "commit").mockImplementation(function (
    this: MetaTable,
    ...args
  ) {
    commit.apply(this, args);
    packing ??= packDatabases(leader.path, freshPath());
  });
  onTestFinished(() => spy.mockRestore());
  leader.commit();
  leader.run("INSERT INTO t VALUES (2)");
  leader.commit();
  expect(await packing).toMatchObject({ index: leader.log.length });
  expect(await packing).not.toHaveProperty("through");
});

test("the export of a quarantined main says which writes it lacks", async () => {
  const leader = leaderWith("main");
  const path = freshPath();
  const follower = openFaultyCore({ path });
  follower.apply(leader.log);
  follower.quarantine([{ id: MAIN_ID, cause: "changed", reason: "injected" }]);
  for (const n of [1, 2]) leader.run("INSERT INTO t VALUES (?)", [n]);
  leader.commit();
  follower.apply(leader.log.slice(1));
  expect((await copyOne(path, "main", freshPath())).problem).toMatch(
    /^it is quarantined: injected. The file lacks the writes since .*: 2 log entries between 2 and 3$/,
  );
});

test("an extracted database has the commits that a reader kept in its WAL", () => {
  const leader = leaderWith("a");
  const reader = new Database(filesOf(leader.path).get("a"), { readonly: true });
  reader.exec("BEGIN; SELECT * FROM t");
  leader.run("INSERT INTO t VALUES (1)", [], on("a"));
  leader.commit();
  leader.core.close();
  reader.close();
  extractDatabase(leader.path, "a");
  const rows = withDatabaseFile(leader.path, {}, (file) => file.prepare("SELECT n FROM t").all());
  expect(rows).toEqual([{ n: 1 }]);
});

test("a database counts as verified only by the round of a content check that covers it", () => {
  const leader = leaderWith("a");
  const rollForward = new RollForward(freshPath());
  onTestFinished(() => rollForward.close());
  const check = (from: number | undefined) => {
    const snapshot = new ContentSnapshot(leader.path, [], from);
    const index = snapshot.open().index + 1;
    for (const step of [
      { index: 0, digest: "", from },
      { index, digest: loggedDigests(snapshot) },
    ]) {
      const payload = contentCodec.encode(step);
      leader.log.push({ index: leader.log.length + 1, term: 1, kind: "command", payload });
    }
    snapshot.close();
    leader.commit();
    rollForward.apply(leader.log.slice(rollForward.at.index));
    return ["main", "a", undefined].map((name) => rollForward.checkedIndex(name));
  };
  expect(check(FIRST_NAMED_ID)).toEqual([null, 2, null]);
  expect(check(undefined)).toEqual([4, 4, 4]);
});
