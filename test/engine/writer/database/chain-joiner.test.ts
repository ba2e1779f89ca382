/** Tests transactions that are logged as a chain of entries, in the state machine. */

import { rmSync } from "node:fs";
import { describe, expect, test } from "vitest";
import { copyOne } from "../../../../src/engine/shared/copies/copy-databases.ts";
import type { StateMachineOptions } from "../../../../src/engine/writer/state-machine/state-machine-options.ts";
import { DEFAULT_LIMITS, withMemoryLimits } from "../../../../src/model/limits.ts";
import { withoutForeignKeys } from "../../../../src/model/write-action.ts";
import type { Entry } from "../../../../src/raft/entry.ts";
import { isPart } from "../../../../src/wire/log-codec.ts";
import { expectAgreement } from "../../support/agreement.ts";
import {
  actionOf,
  divergenceIn,
  failureOf,
  freshPath,
  openCore,
  openFaultyCore,
  type Request,
  TestLeader,
} from "../../support/engine-harness.ts";
import {
  catchUp,
  change,
  contentsOf,
  crashAtCommit,
  filesOf,
  on,
  readersOf,
  recover,
  saved,
} from "../../support/named-harness.ts";

const MIB = 1024 * 1024;
/** Each step is a part of its own. */
const limits = { ...DEFAULT_LIMITS, requestBytes: 2_000, transactionBytes: 20_000 };
const INSERT = "INSERT INTO t VALUES (random(), ?)";
const TEXT = "x".repeat(100);
const KEYS_OFF = { writeOptions: withoutForeignKeys({ database: "a" }) };

function leaderWithTables(options: Partial<StateMachineOptions> = {}): TestLeader {
  const leader = new TestLeader({ limits, ...options });
  change(leader, "create", "a");
  for (const name of ["main", "a"]) leader.script("CREATE TABLE t (n, text)", on(name));
  leader.commit();
  return leader;
}

/** Runs a transaction of five steps, which becomes five entries. */
function transact(leader: TestLeader, request: Request = {}): void {
  leader.transact("begin", request);
  for (let step = 0; step < 5; step += 1) leader.step(INSERT, [TEXT]);
  expect(leader.transact("commit")).toMatchObject({ kind: "proposal", parts: { length: 4 } });
}

const rowsIn = (path: string, name = "main") => readersOf(path).read(name).length;

describe("a large transaction", () => {
  test("it exceeds the size of a request, and has the same effects on all nodes", () => {
    const leader = leaderWithTables();
    const session = leader.openSession();
    leader.transact("begin", { session, sequence: 1 });
    for (let round = 0; round < 10; round += 1) {
      leader.timeMs += 1_000;
      leader.step("INSERT INTO t VALUES (unixepoch(), ?)", [TEXT]);
      leader.transact("savepoint");
      leader.step(INSERT, [TEXT]);
      leader.step("INSERT INTO missing VALUES (1)");
      leader.transact(round % 2 === 0 ? "release" : "rollbackTo");
    }
    leader.transact("commit");
    expect(actionOf(leader.log.at(-1), "transaction").parts).toBeGreaterThan(20);
    expectAgreement(leader);
    expect(rowsIn(leader.path)).toBe(15);
    const again = leader.transact("resolveTransaction", { session, sequence: 1 });
    expect(again).toMatchObject({ kind: "answer", index: leader.log.length });
  });

  test("a step that exceeds transactionBytes fails alone", () => {
    const leader = leaderWithTables();
    leader.transact("begin");
    for (let step = 0; step < 10; step += 1) leader.step(INSERT, ["x".repeat(1_900)]);
    const { facts } = failureOf(leader.step(INSERT, ["x".repeat(1_900)]));
    expect(facts).toEqual({ limit: "transactionBytes", value: "20000" });
    leader.transact("commit");
    expectAgreement(leader);
    expect(rowsIn(leader.path)).toBe(10);
  });

  test("if several exceed the limit together, the largest continues", () => {
    const leader = leaderWithTables();
    const step = (name: string) => leader.step(INSERT, ["x".repeat(1_900)], on(name));
    for (const name of ["main", "a"]) leader.transact("begin", on(name));
    for (let count = 0; count < 11; count += 1) step(count < 8 ? "main" : "a");
    expect(step("main").kind).toBe("answer");
    expect(step("a")).toMatchObject({ kind: "aborted", failure: { code: "TRANSACTION_ABORTED" } });
    expect(leader.transact("commit", on("main")).kind).toBe("proposal");
  });

  test("the leader repeats it if a later write loses the open SQLite transaction", () => {
    let isInterrupted = false;
    const watch = { start() {}, finish: () => isInterrupted, elapsedMs: () => 0 };
    const leader = leaderWithTables({ watch });
    transact(leader);
    isInterrupted = true;
    for (const _ of [1, 2])
      expect(leader.batch([{ sql: INSERT, args: [""] }]).kind).toBe("interrupted");
    expectAgreement(leader);
    expect(rowsIn(leader.path)).toBe(5);
  });

  test("the default limit follows the memory, and a higher limit raises the memory", () => {
    const of = (given: object, hostMib: number) => {
      const { transactionBytes = 0, memoryBytes = 0 } = withMemoryLimits(given, hostMib * MIB);
      return [transactionBytes / MIB, memoryBytes / MIB];
    };
    expect([of({}, 512), of({}, 224), of({}, 128)]).toEqual([
      [256, 512],
      [64, 224],
      [8, 128],
    ]);
    expect(of({ transactionBytes: 1024 * MIB }, 512)).toEqual([1024, 1664]);
    expect(of({ memoryBytes: 224 * MIB }, 512)).toEqual([64, 224]);
  });
});

describe("a chain", () => {
  test("a follower stays before it until its last entry, although the frames are reused", () => {
    const leader = leaderWithTables();
    const [path, before] = [leader.follower(), leader.log.length];
    transact(leader);
    const core = openCore({ path });
    const indexes = leader.log.slice(before).map((entry) => {
      const payload = Uint8Array.from(entry.payload);
      const { last } = core.apply([{ ...entry, payload }]);
      payload.fill(0);
      return [last.index - before, core.state.appliedIndex - before, rowsIn(path)];
    });
    expect(indexes).toEqual([...Array(4).fill([0, 0, 0]), [5, 5, 5]]);
  });

  test("an unfinished one has no effect, even if the transaction is logged again", () => {
    const leader = leaderWithTables();
    const before = leader.log.length;
    transact(leader);
    const [start, chain] = [leader.log.slice(0, before), leader.log.slice(before)];
    const noop: Entry = { index: 0, term: 1, kind: "noop", payload: new Uint8Array(0) };
    const log = [...start, ...chain.slice(0, 4), noop, ...chain].map((entry, at) => ({
      ...entry,
      index: at + 1,
    }));
    const path = freshPath();
    const core = openCore({ path });
    catchUp(core, log.slice(0, -5));
    expect(rowsIn(path)).toBe(0);
    catchUp(core, log);
    expect(rowsIn(path)).toBe(5);
  });

  test("one that lacks a part is not applied", () => {
    const leader = leaderWithTables();
    transact(leader);
    const first = leader.log.findIndex(({ payload }) => isPart(payload));
    const log = leader.log.with(first, { ...(leader.log[first] as Entry), kind: "noop" });
    expect(divergenceIn(log).detail).toBe("its parts are missing");
  });

  test.each([1, 2, 3, 4, 5])("a follower that dies at commit %i applies it once", (count) => {
    const leader = leaderWithTables();
    const [path, before] = [leader.follower(), leader.log.length];
    leader.run(INSERT, [""], on("a"));
    leader.commit();
    transact(leader, KEYS_OFF);
    leader.commit();
    const dying = openFaultyCore({ path });
    const restore = crashAtCommit(count);
    expect(() => dying.apply(leader.log.slice(before))).toThrow("crashed");
    restore();
    dying.close();
    catchUp(openCore({ path }), leader.log);
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });

  test.each([1, 2, 3, 100])("a power cut is redone from %i entries at a time", (size) => {
    const leader = leaderWithTables();
    const path = leader.follower();
    let core = openCore({ path });
    core.checkpoint();
    const cut = saved(filesOf(path).get("a") as string);
    const before = leader.log.length;
    leader.run(INSERT, [""], on("a"));
    leader.commit();
    transact(leader, KEYS_OFF);
    leader.commit();
    for (const entry of leader.log.slice(before)) core.apply([entry]);
    const { floor } = core.state;
    core.close();
    cut();
    core = openCore({ path });
    recover(core, leader.log, floor, size);
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });

  test.each([0, 1, 2, 3])(
    "a quarantine saves it, and a repair that dies at commit %i is resumed",
    async (count) => {
      const leader = leaderWithTables();
      const [path, copy] = [leader.follower(), freshPath()];
      await copyOne(leader.path, "a", copy);
      rmSync(filesOf(path).get("a") as string);
      transact(leader, KEYS_OFF);
      leader.commit();
      let core = openFaultyCore({ path });
      recover(core, leader.log);
      catchUp(core, leader.log);
      const [{ id = 0, generation = 0 } = {}] = core.health.quarantined;
      const restore = crashAtCommit(count);
      try {
        core.repair({ id, generation, attempt: 1, copy });
      } catch (error) {
        expect(String(error)).toMatch("crashed");
      }
      restore();
      core.close();
      core = openFaultyCore({ path });
      core.repair({ id, generation, attempt: 2 });
      expect(core.health.quarantined).toEqual([]);
      expect(contentsOf(path)).toEqual(contentsOf(leader.path));
    },
  );
});
