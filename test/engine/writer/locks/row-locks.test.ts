/** Tests transactions that lock rows against a leader's state machine. */

import fc from "fast-check";
import { beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { LockTable } from "../../../../src/engine/writer/locks/lock-table.ts";
import type { ProcedureFunction } from "../../../../src/engine/writer/procedure/procedure-run.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { commitTimeOf, decodeCommand } from "../../../../src/wire/log-codec.ts";
import { encodeCall } from "../../../../src/wire/procedure-codec.ts";
import { decodeBatchResult } from "../../../../src/wire/result-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { contextOf, encodeReplay } from "../../../../src/wire/transaction-codec.ts";
import { cases } from "../../../support/runner/cases.ts";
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

/** How far both clocks advance with each reading, and so how long a step seems to take. */
let tickMs: { wall: number; cpu: number };

beforeEach(() => {
  tickMs = { wall: 0, cpu: 0 };
  const nowMs = { wall: 0, cpu: 0 };
  const tick = (clock: keyof typeof nowMs) => {
    nowMs[clock] += tickMs[clock];
    return nowMs[clock];
  };
  const spies = [
    vi.spyOn(performance, "now").mockImplementation(() => tick("wall")),
    vi
      .spyOn(process, "cpuUsage")
      .mockImplementation(() => ({ user: 1e3 * tick("cpu"), system: 0 })),
  ];
  return () => {
    for (const spy of spies) spy.mockRestore();
  };
});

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

test("a deadlock aborts the transaction whose result changes, and names the table and statements", () => {
  const leader = leaderWith(ACCOUNTS);
  const [first, second] = [new RowClient(leader), new RowClient(leader)];
  first.run(READ, 1);
  first.run(ADD, 1);
  second.run(ADD, 2);
  const blocked = "UPDATE account SET balance = 1234 WHERE id = 2";
  expect(first.send(blocked).kind).toBe("blocked");
  second.run(ADD, 1);
  expect(second.commit().kind).toBe("proposal");
  const message = expect.stringContaining('deadlock on the table "account"');
  expect(first.send(blocked)).toMatchObject({
    failure: {
      code: "TRANSACTION_ABORTED",
      message,
      facts: { reason: "deadlock", table: "account" },
    },
    statements: {
      waiting: [ADD.replace("1", "?"), "UPDATE account SET balance = ? WHERE id = ?"],
      changed: READ,
    },
  });
});

/** Sends the transactions' statements alternately, and expects all of them to commit. */
function expectAllCommit(leader: TestLeader, ...plans: Plan[]): void {
  for (const first of plans.keys()) {
    const turns = Array.from({ length: 1_000 }, (_, turn) => first + turn).values();
    expect(interleave(leader, plans, turns)).toHaveLength(plans.length);
  }
}

const PRICES = `${ACCOUNTS} CREATE TABLE price (id INTEGER PRIMARY KEY, cents); INSERT INTO price VALUES (1, 5), (2, 7);`;
const PRICE = "SELECT cents FROM price WHERE id = ?";
const REPRICE = "UPDATE price SET cents = cents + 1 WHERE id = ?";

// biome-ignore format: one transaction a line
test.for<[string, Plan, Plan]>([
  ["read rows in opposite orders",
    [[PRICE, 1], [PRICE, 2], [NOTE, 1]],
    [[PRICE, 2], [PRICE, 1], [NOTE, 2]]],
  ["scan tables in opposite orders",
    [["SELECT ? FROM price", 1], ["SELECT ? FROM account", 1], [NOTE, 1]],
    [["SELECT ? FROM account", 1], ["SELECT ? FROM price", 1], [NOTE, 2]]],
  ["read a row before and after they read and update another",
    [[PRICE, 1], [NOTE, 1], [READ, 1], [ADD, 1]],
    [[READ, 1], [ADD, 1], [PRICE, 1]]],
  ["read a row before and between their read and their update of another",
    [[READ, 2], [ADD, 2], [PRICE, 1], [READ, 1], [ADD, 1]],
    [[READ, 3], [ADD, 3], [READ, 1], [PRICE, 1], [ADD, 1]]],
  ["read and update rows in opposite orders, one doing each",
    [[PRICE, 2], [PRICE, 1], [NOTE, 1]],
    [[REPRICE, 1], [REPRICE, 2]]],
  ["update rows in opposite orders without reading them",
    [[ADD, 1], [ADD, 2]],
    [[ADD, 2], [ADD, 1]]],
])("two transactions that %s both commit", ([, ...plans]) => {
  const leader = leaderWith(PRICES);
  expectAllCommit(leader, ...plans);
  expectAgreement(leader);
});

const FALLBACK = { kind: "needsDatabase", reason: "fallback" };
const beginsWith = (leader: TestLeader, batch: Uint8Array) =>
  leader.transact({ kind: "rows", step: "begin", batch }, { lockOwner: 99 });
const FIRST_STEP = encodeBatch([{ sql: READ, args: [3] }]);

test("new transactions lock the database for a while once they only take turns", () => {
  const leader = leaderWith(ACCOUNTS);
  const [open, unused] = [new RowClient(leader), new RowClient(leader)];
  const waiters = Array.from({ length: 40 }, () => new RowClient(leader));
  open.run(READ, 1);
  for (let round = 0; round < 3; round += 1) for (const each of waiters) each.send(READ, 1);
  expect([beginsWith(leader, FIRST_STEP), unused.send(READ, 2)]).toEqual([FALLBACK, FALLBACK]);
  const replay = encodeReplay({ seed: new Uint8Array(0), stepTimesMs: [], stepRowids: [] });
  expect([open.send(ADD, 1).kind, new RowClient(leader, {}, replay).send(READ, 2).kind]).toEqual([
    "provisional",
    "provisional",
  ]);
  leader.timeMs += 2_000;
  expect(beginsWith(leader, FIRST_STEP).kind).toBe("provisional");
});

test("a transaction locks the database if 1,000 others are open", () => {
  const leader = leaderWith(ACCOUNTS);
  for (let count = 0; count < 1_000; count += 1) new RowClient(leader);
  expect(beginsWith(leader, FIRST_STEP)).toEqual({ kind: "needsDatabase", reason: "count" });
});

test("transactions keep their row locks while several of them run, however many others wait", () => {
  const leader = leaderWith(ACCOUNTS);
  for (const id of [1, 2]) new RowClient(leader).run(READ, id);
  for (let count = 0; count < 500; count += 1) new RowClient(leader).send(READ, 1);
  expect(beginsWith(leader, FIRST_STEP).kind).toBe("provisional");
});

test("new transactions lock the database after earlier ones have escalated, but not after one", () => {
  const leader = leaderWith(ACCOUNTS);
  const counts = [1, 2, 3].map(() => {
    const transaction = new RowClient(leader);
    let count = 0;
    while (count < 100 && transaction.send(NOTE, 1).kind === "provisional") count += 1;
    transaction.unlock();
    return count;
  });
  expect(counts).toEqual([50, 50, 0]);
});

test("new transactions lock the database if many writes wait for a blocked one of their session", () => {
  const leader = leaderWith(ACCOUNTS);
  const session = leader.openSession();
  new RowClient(leader).run(READ, 1);
  for (let sequence = 1; sequence < 100; sequence += 1)
    leader.batch([{ sql: ADD, args: [1] }], { session, sequence, follows: sequence - 1 });
  expect(beginsWith(leader, FIRST_STEP)).toEqual(FALLBACK);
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
  ["creates a table", 1, "CREATE TABLE other(x)", "statement"],
  ["creates a temporary table", 1, "CREATE TEMP TABLE other(x)", "statement"],
  ["analyzes", 1, "ANALYZE", "statement"],
  ["sends a full-text command", 1, "INSERT INTO f(f) VALUES ('optimize')", "statement"],
  ["has too many steps", 50, "DELETE FROM a", "size"],
  ["is too large", 1, `DELETE FROM a -- ${"x".repeat(300_000)}`, "size"],
])("a transaction that %s continues with the database's lock", (_what, count, sql, reason) => {
  const leader = leaderWith(ACCOUNTS, TEXTS);
  const transaction = new RowClient(leader);
  for (let at = 0; at < count; at += 1) transaction.run(NOTE, at);
  expect(transaction.send(sql)).toEqual({ kind: "needsDatabase", reason });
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

test.each([true, false])(
  "a transaction that escalates goes before those that wait for it, whichever asks first (%s)",
  (isWaiterFirst) => {
    const leader = leaderWith(ACCOUNTS);
    const [long, waiter] = [new RowClient(leader), new RowClient(leader)];
    const count = "SELECT count(*) AS count FROM history";
    long.run(count);
    waiter.run(NOTE.replace("history (note)", "account (balance)"), 0);
    if (!isWaiterFirst) expect(long.escalate().kind).toBe("blocked");
    expect([waiter.send(count).kind, long.escalate().kind]).toEqual(["blocked", "answer"]);
    leader.step(NOTE, [1]);
    // A batch of this size is otherwise not analyzed.
    leader.step("INSERT INTO account (balance) VALUES (?)", ["x".repeat(300_000)]);
    leader.transact("commit");
    expect([waiter.run(count).rows, waiter.commit().kind]).toEqual([[{ count: 1 }], "proposal"]);
  },
);

test("a deadlock over the database's lock names the table whose row has changed", () => {
  const leader = leaderWith(ACCOUNTS);
  const [first, second] = [new RowClient(leader), new RowClient(leader)];
  first.run(READ, 1);
  second.run(NOTE, 1);
  expect([first.escalate().kind, second.escalate().kind]).toEqual(["blocked", "answer"]);
  leader.step(ADD, [1]);
  leader.transact("commit");
  expect(first.escalate()).toMatchObject({
    failure: { facts: { reason: "deadlock", table: "account" } },
    statements: { changed: READ },
  });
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
  [40, 40, 2],
  [2, 2, 6],
  [40, 0, 50],
])("with repetitions of %i ms and %i ms of CPU time, %i steps lock rows", (wall, cpu, count) => {
  const transaction = new RowClient(leaderWith(ACCOUNTS));
  tickMs = { wall, cpu };
  let steps = 0;
  while (steps < 100 && transaction.send(ADD, 1).kind === "provisional") {
    steps += 1;
    tickMs.wall = 0;
  }
  expect(steps).toBe(count);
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
  if (outcome.kind === "stepFailed") return outcome.failure.message;
  if (!("result" in outcome)) return failureOf(outcome).message;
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
    if (outcome.kind === "provisional" || outcome.kind === "stepFailed")
      one.seen.push(seenIn(outcome));
    else if (outcome.kind === "blocked") {
      for (const other of open) if (outcome.wake === other.client.id) other.by = 0;
      one.by = outcome.by;
    } else {
      if (outcome.kind === "failure") expect(reasonOf(outcome)).toMatch(/conflict|deadlock/);
      else if (outcome.kind !== "needsDatabase") committed.push(one);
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
