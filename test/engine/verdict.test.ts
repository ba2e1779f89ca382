/** Tests entries covered by a majority verdict on the catalog. A node whose effects differ from the majority's stops. */

import Database from "better-sqlite3";
import { beforeEach, describe, expect, test } from "vitest";
import { catalogOf } from "../../src/engine/snapshot/pack.ts";
import { catalogPath } from "../../src/engine/state-machine/catalog.ts";
import type { StateMachine } from "../../src/engine/state-machine/state-machine.ts";
import { CATALOG } from "../../src/model/databases.ts";
import type { Verdict } from "../../src/ports/engine.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { encodeNodeAction } from "../../src/wire/log-codec.ts";
import { freshPath, openCore, TestLeader } from "./support/engine-harness.ts";
import { change, on } from "./support/named-harness.ts";

describe("a leader whose catalog was changed", () => {
  let log: Entry[];
  let leader: TestLeader;
  let verdict: Verdict;

  /**
   * Entry 3 is the first one that the leader executed on modified data, entry 4 fails on other nodes, and entry 6 is the verdict.
   */
  beforeEach(() => {
    leader = new TestLeader();
    leader.transact("openSession", on(CATALOG, { seed: 0 }));
    change(leader, "create", "a");
    leader.commit();
    leader.core.close();
    const file = new Database(catalogPath(leader.path));
    file.exec("UPDATE balsa_meta SET next_session = next_session + 5");
    file.exec("DELETE FROM balsa_database WHERE name = 'a'");
    file.close();
    leader.core = openCore({ path: leader.path });
    leader.transact("openSession", on(CATALOG));
    for (const name of ["a", "b"]) change(leader, "create", name);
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

  const contentOf = (path: string) => {
    const file = new Database(catalogPath(path), { readonly: true });
    const next = file.prepare("SELECT next_session FROM balsa_meta").pluck().get();
    file.close();
    return {
      next,
      names: catalogOf(path)
        .map(({ name }) => name)
        .sort(),
    };
  };
  const EXPECTED = { next: 3, names: ["a", "b", "main"] };

  test("the leader's digests are ignored up to the verdict, and entries that fail leave no changes", () => {
    const path = freshPath();
    const core = openCore({ path });
    core.apply(log.slice(0, 2));
    core.settle(verdict);
    expect(core.apply(log.slice(2))).toEqual({ last: { index: 6, term: 2 }, mismatch: null });
    expect(contentOf(path)).toEqual(EXPECTED);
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
    expect(contentOf(path)).toEqual(EXPECTED);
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
