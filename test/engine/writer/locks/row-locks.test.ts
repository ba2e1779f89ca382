/** Tests transactions that lock rows against a leader's state machine. */

import fc from "fast-check";
import { expect, onTestFinished, test, vi } from "vitest";
import { LockTable } from "../../../../src/engine/writer/locks/lock-table.ts";
import type { ProcedureFunction } from "../../../../src/engine/writer/procedure/procedure-run.ts";
import { NEEDS_DATABASE, stepFailureOf } from "../../../../src/model/transaction-ends.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { commitTimeOf, decodeCommand } from "../../../../src/wire/log-codec.ts";
import { encodeCall } from "../../../../src/wire/procedure-codec.ts";
import { decodeBatchResult } from "../../../../src/wire/result-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { contextOf, encodeReplay } from "../../../../src/wire/transaction-codec.ts";
import { cases } from "../../../support/cases.ts";
import { DEFERRED, expectAgreement, leaderWith, TEXTS } from "../../support/agreement.ts";
import { failureOf, TestLeader } from "../../support/engine-harness.ts";
import { RowClient } from "../../support/row-client.ts";

const ACCOUNTS = `
  CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
  INSERT INTO account VALUES (1, 100), (2, 100), (3, 100);
  CREATE TABLE history(id INTEGER PRIMARY KEY, note);
`;
const READ = "SELECT balance FROM account WHERE id = ?";
const ADD = "UPDATE account SET balance = balance + 1 WHERE id = ?";
const NOTE = "INSERT INTO history (note) VALUES (?)";

const reasonOf = (outcome: ExecuteOutcome) => failureOf(outcome).facts["reason"];

/** Lets every request run at once, as if all of its locks had been missed. */
function missAllLocks(): void {
  const { prototype } = LockTable;
  const spies = [
    vi.spyOn(prototype, "acquire").mockReturnValue(null),
    vi.spyOn(prototype, "check").mockReturnValue(null),
  ];
  onTestFinished(() => {
    for (const spy of spies) spy.mockRestore();
  });
}

test("a transaction waits for the row that another has read, and then sees its write", () => {
  const leader = leaderWith(ACCOUNTS);
  const [first, second] = [new RowClient(leader), new RowClient(leader)];
  first.run(READ, 1);
  expect(second.send(READ, 1)).toMatchObject({ kind: "blocked", by: first.id });
  first.run(ADD, 1);
  expect(leader.all(READ, [1])).toEqual([{ balance: 100 }]);
  expect(first.commit().kind).toBe("proposal");
  expect(second.run(READ, 1).rows).toEqual([{ balance: 101 }]);
  expectAgreement(leader);
});

test("a lock holder queues behind a transaction that has waited for half a second", () => {
  const leader = leaderWith(ACCOUNTS);
  const [first, waiter, late] = [
    new RowClient(leader),
    new RowClient(leader),
    new RowClient(leader),
  ];
  first.run(ADD, 1);
  waiter.send(ADD, 1);
  late.run(ADD, 2);
  leader.timeMs += 500;
  expect(late.send(ADD, 1)).toMatchObject({ kind: "blocked", by: waiter.id });
});

test("a deadlock aborts the transaction that causes it, and the other continues", () => {
  const leader = leaderWith(ACCOUNTS);
  const [first, second] = [new RowClient(leader), new RowClient(leader)];
  first.run(ADD, 1);
  second.run(ADD, 2);
  expect(first.send(ADD, 2).kind).toBe("blocked");
  expect(reasonOf(second.send(ADD, 1))).toBe("deadlock");
  second.unlock();
  first.run(ADD, 2);
  expect([first.commit().kind, second.commit().kind]).toEqual(["proposal", "failure"]);
});

test.each(["run", "commit", "rollback", "escalate"] as const)(
  "a missed lock aborts the transaction at its next request, which is %s",
  (next) => {
    const leader = leaderWith(ACCOUNTS);
    missAllLocks();
    const transaction = new RowClient(leader);
    transaction.run(READ, 1);
    leader.run(ADD, [1]);
    const batch = next === "run" ? encodeBatch([{ sql: ADD, args: [1] }]) : undefined;
    const outcome = next === "escalate" ? transaction.escalate() : transaction.step(next, batch);
    expect(reasonOf(outcome)).toBe("conflict");
    expect(leader.all(READ, [1])).toEqual([{ balance: 101 }]);
  },
);

test("a transaction aborts instead of replacing a row that has taken its reserved rowid", () => {
  const leader = leaderWith(ACCOUNTS);
  const transaction = new RowClient(leader);
  transaction.run("REPLACE INTO history (note) VALUES ('mine')");
  missAllLocks();
  leader.run("INSERT INTO history VALUES (1, 'theirs')");
  expect(reasonOf(transaction.commit())).toBe("conflict");
});

test("a procedure waits without effect, and its inserts avoid reserved rowids", () => {
  const deposit: ProcedureFunction = (tx) => {
    const { lastInsertRowid } = tx.prepare(NOTE).run("procedure");
    try {
      tx.prepare(ADD).run(1);
    } catch {}
    return lastInsertRowid;
  };
  const leader = new TestLeader({ procedures: () => new Map([["deposit", deposit]]) });
  leader.exec(ACCOUNTS);
  const [reader, inserter] = [new RowClient(leader), new RowClient(leader)];
  reader.run(READ, 1);
  inserter.run(NOTE, "transaction");
  const call = () => leader.execute(encodeCall("deposit", [], Infinity), { id: 7 });
  expect(call()).toMatchObject({ kind: "blocked", by: reader.id });
  reader.commit();
  expect([call().kind, inserter.commit().kind]).toEqual(["proposal", "proposal"]);
  expect(leader.all("SELECT note FROM history")).toEqual([
    { note: "transaction" },
    { note: "procedure" },
  ]);
  expectAgreement(leader);
});

test("a transaction that locks the database waits for the open ones, and later ones wait for it", () => {
  const leader = leaderWith(ACCOUNTS);
  const open = new RowClient(leader);
  open.run(READ, 1);
  expect(leader.transact("begin", { id: 7 })).toMatchObject({ kind: "blocked", by: open.id });
  expect(new RowClient(leader).send(READ, 2)).toMatchObject({ kind: "blocked", by: 7 });
  open.commit();
  expect(leader.transact("begin", { id: 7 }).kind).toBe("answer");
});

test.each([
  ["creates a table", 1, "CREATE TABLE other(x)"],
  ["creates a temporary table", 1, "CREATE TEMP TABLE other(x)"],
  ["analyzes", 1, "ANALYZE"],
  ["sends a full-text command", 1, "INSERT INTO f(f) VALUES ('optimize')"],
  ["has too many steps", 50, "DELETE FROM a"],
  ["is too large", 1, `DELETE FROM a -- ${"x".repeat(300_000)}`],
])("a transaction that %s continues with the database's lock", (_what, count, sql) => {
  const leader = leaderWith(ACCOUNTS, TEXTS);
  const transaction = new RowClient(leader);
  for (let at = 0; at < count; at += 1) transaction.run(NOTE, at);
  expect(failureOf(transaction.send(sql))).toEqual(NEEDS_DATABASE);
  expect(transaction.escalate().kind).toBe("answer");
  expect([leader.step(sql).kind, leader.transact("commit").kind]).toEqual(["answer", "proposal"]);
  expect(leader.all("SELECT count(*) AS count FROM history")).toEqual([{ count }]);
  expectAgreement(leader);
});

test("two transactions that both need the database's lock commit, and keep their rowids", () => {
  const leader = leaderWith(ACCOUNTS);
  const [first, second] = [new RowClient(leader), new RowClient(leader)];
  second.run(NOTE, "second");
  first.run(NOTE, "first");
  second.run("INSERT INTO account (balance) VALUES (0)");
  expect([first.escalate().kind, second.escalate().kind]).toEqual(["blocked", "answer"]);
  leader.step(NOTE, ["later"]);
  leader.transact("commit");
  expect([first.escalate().kind, leader.transact("commit").kind]).toEqual(["answer", "proposal"]);
  const notes = leader.all("SELECT note FROM history").map(({ note }) => note);
  expect(notes).toEqual(["second", "first", "later"]);
  expectAgreement(leader);
});

test("a step keeps its time and random values, also in a replay, and its entry has the commit's time", () => {
  const leader = leaderWith();
  const sql = "INSERT INTO n (c) VALUES (1) RETURNING r, at";
  const lost = new RowClient(leader);
  const outcome = lost.send(sql);
  const result = "result" in outcome ? outcome.result : expect.unreachable();
  const { timeMs, seed } = contextOf(result) ?? expect.unreachable();
  lost.unlock();
  leader.timeMs += 5_000;
  leader.run("UPDATE a SET v = unixepoch() + (SELECT 0) RETURNING 1");
  const replay = new RowClient(
    leader,
    {},
    encodeReplay({ seed, stepTimesMs: [timeMs], stepRowids: [] }),
  );
  const { rows } = replay.run(sql);
  expect(rows).toEqual(decodeBatchResult(result, "auto")[0]?.rows);
  leader.timeMs += 5_000;
  leader.run("INSERT INTO n (c) VALUES (2)");
  expect(replay.commit().kind).toBe("proposal");
  expect(leader.all("SELECT r, at FROM n WHERE c = 1")).toEqual(rows);
  expect(commitTimeOf(decodeCommand(leader.log.at(-1)?.payload as Uint8Array))).toBe(leader.timeMs);
  expectAgreement(leader);
});

test.each([
  ["that are free", "history", 2, [1, 2]],
  ["beyond the last row", "a", 9, [8, 9]],
  ["that a row has", "history", 3, [6, 7]],
  ["that another transaction has reserved", "history", 5, [6, 7]],
  ["that AUTOINCREMENT may have used", "a", 2, [4, 5]],
])("a replay that asks for rowids %s in %s, up to %i, gets %j", (_what, table, rowid, ids) => {
  const leader = leaderWith(ACCOUNTS);
  leader.run(`INSERT INTO ${table} (id) VALUES (3)`);
  new RowClient(leader).run("INSERT INTO history (id) VALUES (5)");
  const replay = encodeReplay({ seed: new Uint8Array(0), stepTimesMs: [], stepRowids: [rowid] });
  const sql = `INSERT INTO ${table} (id) VALUES (NULL), (NULL) RETURNING id`;
  expect(new RowClient(leader, {}, replay).run(sql).rows.map(({ id }) => id)).toEqual(ids);
});

test("a transaction continues after a failed statement, a savepoint and another write's ROLLBACK", () => {
  const leader = leaderWith(ACCOUNTS);
  const transaction = new RowClient(leader);
  transaction.run(ADD, 1);
  expect(() => transaction.run("INSERT INTO account VALUES (1, 0)")).toThrow("UNIQUE");
  transaction.step("savepoint");
  transaction.run(ADD, 1);
  transaction.step("rollbackTo");
  expect(leader.script("INSERT OR ROLLBACK INTO account VALUES (9, NULL)").kind).toBe("broken");
  expect(transaction.commit().kind).toBe("proposal");
  expect(leader.all(READ, [1])).toEqual([{ balance: 101 }]);
  expectAgreement(leader);
});

test.each([
  [300, "failure"],
  [100, "provisional"],
])("after a long step with %i ms of CPU time, the next one's outcome is a %s", (cpuMs, kind) => {
  const transaction = new RowClient(leaderWith(ACCOUNTS));
  let nowMs = performance.now();
  const spies = [
    vi.spyOn(performance, "now").mockImplementation(() => (nowMs += 300)),
    vi.spyOn(process, "cpuUsage").mockReturnValue({ user: cpuMs * 1_000, system: 0 }),
  ];
  try {
    transaction.run(ADD, 1);
  } finally {
    for (const spy of spies) spy.mockRestore();
  }
  expect(transaction.send(ADD, 2).kind).toBe(kind);
});

test("a step that is sent again after an interrupt takes effect once", () => {
  const leader = leaderWith(ACCOUNTS);
  const transaction = new RowClient(leader);
  for (const id of [7, 7]) transaction.step("run", encodeBatch([{ sql: ADD, args: [1] }]), { id });
  transaction.commit();
  expect(leader.all(READ, [1])).toEqual([{ balance: 101 }]);
});

test("a commit fails after a lookup of its outcome, and with a violated deferred foreign key", () => {
  const leader = leaderWith(ACCOUNTS, DEFERRED);
  const numbers = { session: leader.openSession(), sequence: 1 };
  const [excluded, orphan] = [new RowClient(leader, numbers), new RowClient(leader)];
  excluded.run(ADD, 1);
  orphan.run("INSERT INTO child VALUES (1)");
  leader.transact("resolveTransaction", numbers);
  const codes = [excluded, orphan].map((each) => failureOf(each.commit()).code);
  expect(codes).toEqual(["SEQUENCE_EXPIRED", "SQLITE_CONSTRAINT_FOREIGNKEY"]);
});

const SHOP = `
  CREATE TABLE item (id INTEGER PRIMARY KEY, code UNIQUE, v);
  CREATE TABLE part (item REFERENCES item (code) ON DELETE CASCADE ON UPDATE CASCADE);
  CREATE TABLE total (id INTEGER PRIMARY KEY, n);
  CREATE TRIGGER counted AFTER DELETE ON item BEGIN UPDATE total SET n = n + old.v; END;
  INSERT INTO total VALUES (1, 0);
  INSERT INTO item VALUES (1, 0, 1), (2, 1, 2);
`;
/** Their results do not depend on rowids, which a serial execution would choose differently. */
const STATEMENTS = [
  "SELECT v FROM item WHERE code = ?",
  "UPDATE item SET v = v * 2 + 1 WHERE code = ? RETURNING v",
  "UPDATE item SET code = 3 WHERE code = ?",
  "INSERT INTO item (code, v) VALUES (?, 5)",
  "INSERT INTO item (code, v) VALUES (?, 7) ON CONFLICT DO UPDATE SET v = v + 1 RETURNING v",
  "REPLACE INTO item (code, v) VALUES (?, 9)",
  "DELETE FROM item WHERE code = ?",
  "SELECT count(*), sum(v) FROM item WHERE code >= ?",
  "INSERT INTO part VALUES (?)",
  "SELECT count(*) FROM part WHERE item = ?",
  "SELECT n + ? FROM total WHERE id = 1",
];
const STATE = `SELECT (SELECT group_concat(code || ':' || v ORDER BY code) FROM item) AS items,
  (SELECT group_concat(item ORDER BY item) FROM part) AS parts, n FROM total`;

function seenIn(outcome: ExecuteOutcome): unknown {
  if (!("result" in outcome)) return failureOf(outcome).message;
  const error = stepFailureOf(outcome.result);
  if (error !== null) return error.message;
  return decodeBatchResult(outcome.result, "auto").map(({ rows, changes }) => [rows, changes]);
}

type Plan = readonly (readonly [sql: string, value: number])[];

/** Runs the plans in a random interleaving. @returns those that committed, in that order */
function interleave(leader: TestLeader, plans: readonly Plan[], choices: Iterator<number>) {
  const open = plans.map((plan) => ({
    plan,
    seen: [] as unknown[],
    client: new RowClient(leader),
    by: 0,
  }));
  const committed: typeof open = [];
  for (let turn = 0; open.length > 0; turn += 1) {
    const ready = open.filter(({ by }) => !open.some(({ client }) => client.id === by));
    expect([ready.length > 0, turn < 1_000]).toEqual([true, true]);
    const one = ready[Number(choices.next().value) % ready.length] as (typeof open)[number];
    const step = one.plan[one.seen.length];
    const outcome = step === undefined ? one.client.commit() : one.client.send(...step);
    if (outcome.kind === "provisional") one.seen.push(seenIn(outcome));
    else if (outcome.kind === "blocked") {
      for (const other of open) if (outcome.wake.includes(other.client.id)) other.by = 0;
      one.by = outcome.by;
    } else {
      if (outcome.kind === "failure") expect(reasonOf(outcome)).toMatch(/conflict|deadlock/);
      else committed.push(one);
      one.client.unlock();
      open.splice(open.indexOf(one), 1);
    }
  }
  return committed;
}

test.each(["with", "without"])(
  "concurrent transactions have the results of a serial execution in commit order, %s their locks",
  (locks) => {
    if (locks === "without") missAllLocks();
    const step = fc.tuple(fc.constantFrom(...STATEMENTS), fc.nat(3));
    const plans = fc.array(fc.array(step, { minLength: 1, maxLength: 4 }), {
      minLength: 3,
      maxLength: 6,
    });
    const check = fc.property(plans, fc.infiniteStream(fc.nat()), (all, choices) => {
      const [leader, serial] = [leaderWith(SHOP), leaderWith(SHOP)];
      for (const { plan, seen } of interleave(leader, all, choices)) {
        serial.transact("begin");
        expect(plan.map(([sql, value]) => seenIn(serial.step(sql, [value])))).toEqual(seen);
        serial.transact("commit");
      }
      expect(leader.all(STATE)).toEqual(serial.all(STATE));
      leader.follower();
    });
    fc.assert(check, { numRuns: cases(40) });
  },
  60_000,
);
