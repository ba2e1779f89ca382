/** Tests transactions that begin before SQLite has committed the preceding writes. */

import fc from "fast-check";
import { expect, test } from "vitest";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { cases } from "../../../support/runner/cases.ts";
import { expectAgreement, leaderWith } from "../../support/agreement.ts";
import type { TestLeader } from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance >= 0));
  INSERT INTO account VALUES (1, 3), (2, 3), (3, 3);
`;
const SHORT = [
  "SELECT balance FROM account WHERE id = 1",
  "UPDATE account SET balance = balance - 1 WHERE id = 1",
  "UPDATE account SET balance = balance - 1 WHERE id = 2",
  "INSERT INTO a(v) VALUES (random())",
];
const LONG = [
  "SELECT count(*) FROM account",
  "SELECT sum(balance), last_insert_rowid(), changes() FROM account",
  "UPDATE account SET balance = balance + 1 WHERE balance < 3",
  "CREATE TABLE IF NOT EXISTS other(x)",
];
const first = (sql = "") => encodeBatch([{ sql }]);

/**
 * Creates a leader that has already executed each statement, because only then can it classify a
 * statement as short.
 */
function leaderThatKnows(): TestLeader {
  const leader = leaderWith(SCHEMA);
  for (const sql of [...SHORT, ...SHORT, LONG[0] as string]) leader.run(sql);
  leader.commit();
  return leader;
}

test("only potentially slow steps wait for SQLite to commit the writes that precede the transaction", () => {
  const leader = leaderThatKnows();
  leader.run("INSERT INTO a(v) VALUES (1)");
  leader.begin(first(SHORT[0]));
  for (const sql of SHORT) leader.step(sql);
  expect(leader.blockedSteps).toBe(0);
  for (const sql of LONG) {
    leader.step(sql);
    expect(leader.blockedSteps).toBe(1);
  }
  expect(leader.transact("commit").kind).toBe("proposal");
  leader.begin(first(LONG[1]));
  expect(leader.blockedSteps).toBe(2);
  leader.transact("rollback");
  expectAgreement(leader);
});

test.each([
  ["x UNIQUE", "INSERT", 0],
  ["x UNIQUE", "INSERT OR ROLLBACK", 1],
  ["x UNIQUE ON CONFLICT ROLLBACK", "INSERT", 1],
])(
  "a step waits for the preceding writes only if it could end the transaction: (%s), %s",
  (column, verb, blocked) => {
    const leader = leaderWith(`CREATE TABLE u(${column})`);
    const sql = `${verb} INTO u VALUES (?)`;
    for (const value of [1, 2]) leader.run(sql, [value]);
    leader.begin(encodeBatch([{ sql, args: [3] }]));
    expect(leader.blockedSteps).toBe(blocked);
  },
);

test("an empty step waits for SQLite to commit the preceding writes, and logs nothing", () => {
  const leader = leaderThatKnows();
  leader.run("INSERT INTO a(v) VALUES (1)");
  leader.begin(first(SHORT[0]));
  expect(leader.transact({ kind: "run", batch: new Uint8Array(0) }).kind).toBe("answer");
  expect(leader.blockedSteps).toBe(1);
  expect(leader.transact("commit").kind).toBe("answer");
});

test("a transaction with many results waits for SQLite to commit the preceding writes", () => {
  const leader = leaderThatKnows();
  leader.run("INSERT INTO a(v) VALUES (1)");
  leader.begin(first(SHORT[0]));
  for (let at = 0; at < 100; at += 1) leader.step(SHORT[0] as string);
  expect(leader.blockedSteps).toBe(0);
  for (let at = 0; at < 1_000; at += 1) leader.step(SHORT[0] as string);
  expect(leader.blockedSteps).toBe(1);
  leader.transact("rollback");
});

test("the WAL can be checkpointed at each commit, even if a transaction is always open", () => {
  const leader = leaderThatKnows();
  leader.run("INSERT INTO a(v) VALUES (1)");
  leader.begin(first(SHORT[0]));
  const complete: unknown[] = [];
  const last = { index: leader.log.length, term: 1 };
  leader.core.commit(last, () => complete.push(leader.core.checkpoint()?.complete));
  expect(complete).toEqual([true]);
  expect(leader.transact("rollback").kind).toBe("answer");
});

const statement = fc.oneof(
  { weight: 4, arbitrary: fc.constantFrom(...SHORT) },
  { weight: 1, arbitrary: fc.constantFrom(...LONG) },
);
const transaction = fc.record({
  steps: fc.array(statement, { minLength: 1, maxLength: 6 }),
  /** Number of steps after which SQLite commits the preceding writes. */
  commitAfter: fc.nat(8),
  end: fc.constantFrom("commit", "rollback"),
  write: fc.boolean(),
});

test("a transaction has the same results and effects whether it begins before or after a commit", () => {
  let interrupted = 0;
  fc.assert(
    fc.property(fc.array(transaction, { minLength: 1, maxLength: 6 }), (transactions) => {
      const [early, clean] = [leaderThatKnows(), leaderThatKnows()];
      for (const { steps, commitAfter, end, write } of transactions) {
        if (write) for (const leader of [early, clean]) leader.run("INSERT INTO n DEFAULT VALUES");
        clean.commit();
        const blocked = early.blockedSteps;
        const results = [early, clean].map((leader): ExecuteOutcome[] => {
          const begun = leader.begin(first(steps[0]));
          const rest = "result" in begun && begun.result.length > 0 ? steps.slice(1) : steps;
          const answers = rest.map((sql, at) => {
            if (leader === early && early.blockedSteps === blocked && write && at === commitAfter) {
              interrupted += 1;
              early.commit();
              // From here on, the preceding writes are committed.
              early.blockedSteps += 1;
            }
            return leader.step(sql);
          });
          return [begun, ...answers, leader.transact(end)];
        });
        expect(results[0]).toEqual(results[1]);
      }
      expectAgreement(early);
    }),
    { numRuns: cases(300) },
  );
  expect(interrupted).toBeGreaterThan(0);
});
