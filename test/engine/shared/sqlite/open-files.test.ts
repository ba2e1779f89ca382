import { existsSync } from "node:fs";
import { expect, test } from "vitest";
import { IDLE_OPEN_MAX, OpenFiles } from "../../../../src/engine/shared/sqlite/open-files.ts";
import { openCore, TestLeader } from "../../support/engine-harness.ts";
import { change, filesOf, on } from "../../support/named-harness.ts";

test.for([
  [0, 6],
  [2_000_000, 2],
])("with %i bytes in each database, a writer with 6 MB keeps %i of six open", ([bytes, open]) => {
  const leader = new TestLeader();
  for (const name of "abcdef") {
    change(leader, "create", name);
    leader.script(`CREATE TABLE t AS SELECT zeroblob(${bytes})`, on(name));
    leader.commit();
  }
  leader.reopen((options) => openCore({ ...options, openLimit: { bytes: 6_000_000 } }));
  for (const name of "abcdef") {
    leader.run("INSERT INTO t VALUES (1)", [], on(name));
    leader.commit();
  }
  leader.core.detectChange();
  const files = [...filesOf(leader.path).values()].slice(1);
  expect(files.filter((file) => existsSync(`${file}-wal`))).toHaveLength(open ?? 0);
});

test("a connection that has compiled for too long is closed at its next commit, but not during a transaction", () => {
  const leader = new TestLeader({ openLimit: { compileMs: 0 } });
  change(leader, "create", "a");
  leader.transact("begin", on("a"));
  leader.step("CREATE TABLE t (a)");
  leader.commit();
  expect(leader.transact("commit").kind).toBe("proposal");
  leader.commit();
  expect(existsSync(`${filesOf(leader.path).get("a")}-wal`)).toBe(false);
  expect(leader.run("INSERT INTO t VALUES (1)", [], on("a")).changes).toBe(1);
});

test("an unused database is closed after ten minutes, but only while many are open", () => {
  const files = new OpenFiles("reader", { count: 1_000 });
  const empty = { size: () => ({ fileBytes: 0, statements: 0 }) };
  for (let id = 0; id <= IDLE_OPEN_MAX; id += 1) files.used(id, empty);
  for (let second = 0; second <= 600; second += 1) files.tick();
  files.used(0, empty);
  expect([files.isSurplus(0), files.isSurplus(1)]).toEqual([false, true]);
  files.closed(1);
  expect(files.isSurplus(2)).toBe(false);
});
