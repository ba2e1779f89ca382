import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { stampOf } from "../../../../src/engine/shared/data-dir/file-stamps.ts";
import { compactFile, writeBack } from "../../../../src/engine/worker/vacuum-jobs.ts";
import { freshPath, TestLeader } from "../../support/engine-harness.ts";
import {
  contentsOf,
  faultsOf,
  filesOf,
  leaderWith,
  load,
  on,
  readersOf,
} from "../../support/named-harness.ts";

const MIB = 1024 * 1024;
const FILL =
  "CREATE TABLE big AS SELECT zeroblob(6e6); INSERT INTO t (rowid, n) VALUES (7, zeroblob(1e5))";

async function expectShrinking(leader: TestLeader): Promise<void> {
  leader.script("DELETE FROM big", on("a"));
  leader.commit();
  const check = () => faultsOf(leader.core) || stampOf(filesOf(leader.path).get("a") ?? "")[0];
  await expect.poll(check, { timeout: 20_000 }).toBeLessThan(2 * MIB);
  leader.script("CREATE TABLE u AS SELECT rowid AS id FROM t", on("a"));
  leader.commit();
  expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
}

test("a named database shrinks after a deletion, and has the same content as on a node where it has not", async () => {
  const leader = leaderWith("a");
  leader.script(FILL, on("a"));
  await expectShrinking(leader);
});

test("a fork of main shrinks once it has been vacuumed, even if a reader had it open", async () => {
  const [source, before] = [leaderWith("main"), leaderWith()];
  source.exec(FILL.replace("6e6", "3e6"));
  source.commit();
  source.core.close();
  load(before, "create", "a", readFileSync(source.path));
  before.core.close();
  const { read } = readersOf(before.path);
  expect(read("a", "PRAGMA auto_vacuum")).toEqual([0]);
  const job = { path: filesOf(before.path).get("a") ?? "", to: freshPath() };
  compactFile(job);
  await writeBack(job);
  const leader = new TestLeader({ path: before.path });
  leader.log.push(...before.log);
  await expectShrinking(leader);
  expect(read("a", "SELECT rowid FROM t")).toEqual([7]);
  expect(read("a", "PRAGMA integrity_check")).toEqual(["ok"]);
});

test("the writer lists the largest databases only if its disk is low on space", () => {
  const leader = leaderWith("main", "a", "b", "c");
  for (const [at, name] of ["a", "main", "c"].entries())
    leader.run("INSERT INTO t VALUES (zeroblob(?))", [(at + 1) * 2e5], on(name));
  leader.commit();
  expect(leader.core.namedUsage()?.largest).toBeUndefined();
  leader.core.close();
  const { core } = new TestLeader({ path: leader.path, minFreeBytes: 2 ** 40 });
  expect(core.namedUsage()?.largest?.map(({ name }) => name)).toEqual(["c", "main", "a"]);
});
