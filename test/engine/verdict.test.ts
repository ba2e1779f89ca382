/** Tests entries covered by a majority verdict. A node whose effects differ from the majority's stops. */

import Database from "better-sqlite3";
import { beforeEach, describe, expect, test } from "vitest";
import type { StateMachine } from "../../src/engine/state-machine/state-machine.ts";
import type { Verdict } from "../../src/ports/engine.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { encodeNodeAction } from "../../src/wire/log-codec.ts";
import { freshPath, openCore, TestLeader } from "./support/engine-harness.ts";

describe("a leader whose database was changed", () => {
  let log: Entry[];
  let leader: TestLeader;
  let verdict: Verdict;

  /**
   * Entry 3 is the first one that the leader executed on modified data, entry 4 fails on other nodes, and entry 6 is the verdict.
   */
  beforeEach(() => {
    leader = new TestLeader();
    leader.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER UNIQUE)");
    leader.run("INSERT INTO t VALUES (1, 10), (2, 30)");
    leader.commit();
    leader.core.close();
    const file = new Database(leader.path);
    file.exec("UPDATE t SET n = 20 WHERE id = 1; DELETE FROM t WHERE id = 2");
    file.close();
    leader.core = openCore({ path: leader.path });
    leader.run("UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n");
    leader.run("INSERT INTO t VALUES (2, 40)");
    leader.run("INSERT INTO t VALUES (3, 50)");
    leader.commit();
    const follower = openCore({ path: freshPath() });
    const { mismatch } = follower.apply(leader.log);
    if (mismatch === null) throw new Error("entry 3 differs");
    const { index, found: digest, detail } = mismatch;
    expect(index).toBe(3);
    verdict = { index, digest, detail, at: 6 };
    const payload = encodeNodeAction({ kind: "verdict", verdict });
    log = [...leader.log, { index: 6, term: 2, kind: "command", payload }];
  });

  const rowsOf = (path: string) => {
    const file = new Database(path, { readonly: true });
    const rows = file.prepare("SELECT id, n FROM t ORDER BY id").raw(true).all();
    file.close();
    return rows;
  };
  const EXPECTED = [
    [1, 11],
    [2, 30],
    [3, 50],
  ];

  test("the leader's digests are ignored up to the verdict, and entries that fail leave no changes", () => {
    const path = freshPath();
    const core = openCore({ path });
    core.apply(log.slice(0, 2));
    core.settle(verdict);
    expect(core.apply(log.slice(2))).toEqual({ last: { index: 6, term: 2 }, mismatch: null });
    expect(rowsOf(path)).toEqual(EXPECTED);
    expect(core.state.settled).toEqual(verdict);
  });

  test.each([3, 4, 5])("restarting after entry %i results in the same content", (at) => {
    const path = freshPath();
    let core: StateMachine = openCore({ path });
    core.settle(verdict);
    core.apply(log.slice(0, at));
    core.close();
    core = openCore({ path });
    expect(core.state).toMatchObject({ appliedIndex: at, settled: verdict });
    core.settle(verdict);
    expect(core.apply(log.slice(at)).mismatch).toBeNull();
    expect(rowsOf(path)).toEqual(EXPECTED);
  });

  test("a node that had the same effects as the diverged leader stops at the verdict", () => {
    const known = leader.core.apply([log[5] as Entry]);
    expect(known.last.index).toBe(5);
    expect(known.mismatch).toMatchObject({ index: 6, detail: expect.stringMatching(/majority/) });
    const path = freshPath();
    const core = openCore({ path });
    core.apply(log.slice(0, 2));
    core.settle({ ...verdict, index: 2 });
    expect(core.apply(log.slice(2)).mismatch).toMatchObject({ index: 3 });
  });

  test("a node whose effects differ from the leader's and the majority's stops at the verdict", () => {
    const core = openCore({ path: freshPath() });
    core.apply(log.slice(0, 2));
    core.settle({ ...verdict, digest: verdict.digest + 1 });
    const { last, mismatch } = core.apply(log.slice(2));
    expect(last.index).toBe(2);
    expect(mismatch).toMatchObject({ index: 3, expected: verdict.digest + 1 });
  });
});
