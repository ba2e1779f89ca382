/**
 * Tests that interactive transactions in different databases are open at the same time, and fail
 * alone.
 */

import { describe, expect, test, vi } from "vitest";
import { encodeCatalogChange, limitsChange } from "../../../../src/wire/catalog-codec.ts";
import { commitTimeOf, decodeCommand } from "../../../../src/wire/log-codec.ts";
import { failureOf, onlyResult, TestLeader } from "../../support/engine-harness.ts";
import { change, contentsOf, on, readersOf } from "../../support/named-harness.ts";

const INSERT = "INSERT INTO t VALUES (?)";

/** Returns a leader that keeps one named database open, and whose jobs each take 7 ms. */
function start() {
  const watch = {
    isInterrupted: false,
    start: vi.fn(),
    finish: () => watch.isInterrupted,
    elapsedMs: () => 7,
  };
  const leader = new TestLeader({ watch, openLimit: { count: 1 } });
  for (const name of ["a", "b", "c", "main"]) {
    if (name !== "main") change(leader, "create", name);
    leader.script("CREATE TABLE t (n UNIQUE)", on(name));
    leader.commit();
  }
  const hold = (name: string, n: number) => {
    leader.transact("begin", on(name));
    onlyResult(leader.step(INSERT, [n], on(name)));
  };
  const finish = (name: string) => {
    expect(leader.transact("commit", on(name)).kind).toBe("proposal");
    leader.commit();
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
  };
  return { leader, watch, hold, finish, read: readersOf(leader.path).read };
}

describe.each([
  ["a", "main"],
  ["main", "a"],
])("with a transaction open in %s, and writes to %s", (held, other) => {
  test("the other databases commit and reach the disk, and the transaction stays invisible", () => {
    const { leader, hold, finish, read } = start();
    hold(held, 1);
    for (const name of [other, "b", "c"]) {
      leader.run(INSERT, [2], on(name));
      leader.commit();
    }
    expect([read(held), read(other)]).toEqual([[], [2]]);
    expect(leader.core.checkpoint()).toEqual({ complete: true });
    expect(leader.core.state.floor).toBe(leader.log.length);
    finish(held);
    expect(read(held)).toEqual([1]);
    expect(leader.core.state.floor).toBe(leader.log.length - 1);
  });

  test("OR ROLLBACK keeps the transaction, and the uncommitted writes and sessions of its own database", () => {
    const { leader, hold, finish, read } = start();
    hold(held, 1);
    leader.transact("openSession", on(other, { seed: 0 }));
    const numbered = on(other, { session: 1, sequence: 1 });
    const first = leader.run("INSERT INTO t VALUES (random() % 1000) RETURNING n", [], numbered);
    const broken = leader.script(
      "INSERT INTO t VALUES (5000); INSERT OR ROLLBACK INTO t SELECT * FROM t",
      on(other),
    );
    expect(broken).toMatchObject({ kind: "broken", scope: "database" });
    expect(leader.run(INSERT, [6000], numbered)).toEqual(first);
    finish(held);
    expect([read(held), read(other)]).toEqual([[1], [first.rows[0]?.["n"]]]);
  });

  test("an interrupted write has no effect, even if it has finished", () => {
    const { leader, watch, hold, finish, read } = start();
    hold(held, 1);
    leader.run(INSERT, [2], on(other));
    watch.isInterrupted = true;
    expect(leader.batch([{ sql: INSERT, args: [3] }], on(other)).kind).toBe("interrupted");
    watch.isInterrupted = false;
    finish(held);
    expect([read(held), read(other)]).toEqual([[1], [2]]);
  });

  test("the steps behind one that has rolled back are not executed", () => {
    const { leader, hold, finish, read } = start();
    hold(held, 1);
    hold(other, 2);
    expect(leader.step("INSERT OR ROLLBACK INTO t VALUES (2)").kind).toBe("broken");
    expect([leader.step(INSERT, [3]).kind, leader.transact("commit").kind]).toEqual([
      "aborted",
      "aborted",
    ]);
    finish(held);
    expect(read(other)).toEqual([]);
  });

  test("the transaction's entry has its running time, and a commit time after the entries that overtook it", () => {
    const { leader, hold, finish } = start();
    hold(held, 1);
    leader.run(INSERT, [2], on(other, { timeMs: leader.timeMs + 9_000 }));
    finish(held);
    const command = decodeCommand(leader.log.at(-1)?.payload ?? Buffer.alloc(0));
    expect([commitTimeOf(command), command.runMs]).toEqual([leader.timeMs + 9_000, 21]);
  });

  test("a step that may be slow waits until the other database's write is committed", () => {
    const { leader, hold, read } = start();
    hold(held, 1);
    leader.run(INSERT, [2], on(other));
    leader.step("UPDATE t SET n = n + 1");
    expect([leader.blockedSteps, read(other)]).toEqual([1, [2]]);
  });
});

test("a transaction cannot commit after its database has been dropped and created again", () => {
  const { leader, hold } = start();
  hold("a", 1);
  for (const verb of ["drop", "create"] as const) change(leader, verb, "a");
  expect(leader.transact("commit").kind).toBe("aborted");
});

test("a transaction cannot commit after its user has lost the write role", () => {
  const { leader, read } = start();
  const request = on("a", { user: "app" });
  leader.set("user.app", "write");
  leader.transact("begin", request);
  onlyResult(leader.step(INSERT, [1], request));
  leader.set("user.app", "read");
  expect(failureOf(leader.transact("commit", request)).code).toBe("PERMISSION_DENIED");
  leader.run(INSERT, [2], on("a"));
  leader.commit();
  expect(read("a")).toEqual([2]);
});

test("a step that will be rerun around a commit gets half of the time limit", () => {
  const { leader, watch, hold } = start();
  leader.execute(encodeCatalogChange(limitsChange("a", { writeMs: 1_000 })));
  leader.run(INSERT, [1], on("a"));
  hold("a", 2);
  expect(watch.start.mock.lastCall?.slice(2)).toEqual([1_000, 507]);
  leader.commit();
  leader.step(INSERT, [3], on("a"));
  expect(watch.start.mock.lastCall?.slice(2)).toEqual([1_000, 14]);
});
