/**
 * Tests interactive transactions and batches that continue on error. Followers execute each from a
 * single log entry and must end up with the same content and stored responses. Steps that failed or
 * were rolled back leave no changes.
 */

import fc from "fast-check";
import { describe, expect, test } from "vitest";
import type { StatementWithArgs } from "../../../../src/model/statement.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import type { LoggedStep } from "../../../../src/wire/generated/messages.ts";
import { decodeCommand, encodeCommand } from "../../../../src/wire/log-codec.ts";
import { NOT_APPLIED } from "../../../../src/wire/result-codec.ts";
import { encodeBatch, encodeScript } from "../../../../src/wire/statement-codec.ts";
import { cases } from "../../../support/runner/cases.ts";
import { DEFERRED, expectAgreement, leaderWith, TEXTS } from "../../support/agreement.ts";
import {
  actionOf,
  divergenceIn,
  failureOf,
  onlyResult,
  resultsOf,
  type TestLeader,
  TIME_MS,
} from "../../support/engine-harness.ts";

function expectDone(outcome: ExecuteOutcome): void {
  expect(outcome.kind, JSON.stringify(outcome)).toMatch(/^(answer|proposal)$/);
}

describe("a transaction", () => {
  test("a transaction sees its own writes and becomes a single log entry", () => {
    const leader = leaderWith();
    const before = leader.log.length;
    expectDone(leader.transact("begin"));
    expectDone(leader.step("INSERT INTO a(k) VALUES (?)", ["x"]));
    expect(onlyResult(leader.step("SELECT k FROM a")).rows).toEqual([{ k: "x" }]);
    expectDone(leader.step("UPDATE a SET v = 1"));
    expect(leader.log).toHaveLength(before);
    expect(leader.transact("commit").kind).toBe("proposal");
    expect(leader.log).toHaveLength(before + 1);
    const { steps } = actionOf(leader.log.at(-1), "transaction");
    expect(steps.map(({ kind }) => kind)).toEqual(["run", "run"]);
    expectAgreement(leader);
  });

  test("a transaction that is rolled back leaves no changes", () => {
    const leader = leaderWith();
    const before = leader.log.length;
    leader.transact("begin");
    leader.step("INSERT INTO a(k) VALUES (1)");
    expectDone(leader.transact("rollback"));
    expect(leader.all("SELECT * FROM a")).toEqual([]);
    leader.run("INSERT INTO a(k) VALUES (1)");
    expect(leader.log).toHaveLength(before + 1);
    expectAgreement(leader);
  });

  test.each(["COMMIT", "ROLLBACK", "BEGIN"])(
    "%s is rejected in a transaction, and the error explains how to end the transaction",
    (sql) => {
      const leader = leaderWith();
      leader.transact("begin");
      expect(failureOf(leader.step(sql))).toMatchObject({
        code: "REFUSED",
        message: expect.stringContaining("commits when its function returns"),
      });
    },
  );

  test("a transaction that wrote nothing has no log entry", () => {
    const leader = leaderWith();
    leader.transact("begin");
    leader.step("SELECT * FROM a");
    leader.step("INSERT INTO a(k) VALUES (1), (1)");
    expect(leader.transact("commit").kind).toBe("answer");
    expectAgreement(leader);
  });

  test("a transaction continues after a failed statement, and that statement also fails on followers", () => {
    const leader = leaderWith(TEXTS);
    leader.transact("begin");
    leader.step("INSERT INTO f VALUES ('one')");
    leader.step("INSERT INTO a(k) VALUES ('x')");
    expect(failureOf(leader.step("INSERT INTO a(k) VALUES ('y'), ('x')")).code).toBe(
      "SQLITE_CONSTRAINT_UNIQUE",
    );
    expect(failureOf(leader.step("INSERT INTO f VALUES (?)")).code).toBe("INVALID_ARGUMENT");
    expect(failureOf(leader.step("VACUUM temp")).code).toBe("REFUSED");
    leader.step("INSERT INTO f VALUES ('two')");
    leader.transact("commit");
    const { steps } = actionOf(leader.log.at(-1), "transaction");
    const failed = steps.map((step) => (step.kind === "run" ? step.failed : ""));
    expect(failed).toEqual(["", "", "SQLITE_CONSTRAINT_UNIQUE", "INVALID_ARGUMENT", "REFUSED", ""]);
    expectAgreement(leader);
  });

  test("each statement in a transaction gets the timestamp of its step and its own random numbers", () => {
    const leader = leaderWith();
    leader.transact("begin");
    const read = onlyResult(leader.step("SELECT random() AS r")).rows[0]?.["r"];
    leader.timeMs += 5_000;
    leader.step("INSERT INTO n DEFAULT VALUES");
    leader.step("INSERT INTO n DEFAULT VALUES");
    leader.transact("commit");
    const rows = leader.all("SELECT r, at FROM n");
    const expected = new Date(TIME_MS + 5_000).toISOString().slice(0, 19).replace("T", " ");
    expect(rows.map(({ at }) => at)).toEqual([expected, expected]);
    expect(new Set([read, ...rows.map(({ r }) => r)]).size).toBe(3);
    expectAgreement(leader);
  });

  test("last_insert_rowid() and changes() have no value until a transaction has set them", () => {
    const leader = leaderWith();
    leader.run("INSERT INTO a(k) VALUES (1), (2), (3)");
    leader.transact("begin");
    const state = "SELECT last_insert_rowid() AS l, changes() AS c";
    expect(failureOf(leader.step(state)).code).toBe("REFUSED");
    leader.step("INSERT INTO a(k) VALUES (4), (5)");
    leader.step("SELECT 1; ");
    expect(onlyResult(leader.step(state)).rows).toEqual([{ l: 5, c: 2 }]);
    leader.step("INSERT INTO a(k) VALUES (6), (5)");
    leader.step("INSERT INTO n(c) SELECT last_insert_rowid() * 10 + changes()");
    expect(failureOf(leader.step("INSERT INTO n(c) VALUES (?)")).code).toBe("INVALID_ARGUMENT");
    leader.step("INSERT INTO n(c) SELECT last_insert_rowid() * 10 + changes()");
    leader.transact("commit");
    expect(leader.all("SELECT c FROM n")).toEqual([{ c: 60 }, { c: 11 }]);
    expectAgreement(leader);
  });

  test("a transaction checks deferred foreign keys at its end", () => {
    const leader = leaderWith(DEFERRED);
    leader.transact("begin");
    expectDone(leader.step("INSERT INTO child VALUES (7)"));
    expectDone(leader.step("INSERT INTO parent VALUES (7)"));
    expect(leader.transact("commit").kind).toBe("proposal");
    leader.transact("begin");
    leader.step("INSERT INTO child VALUES (8)");
    const failure = failureOf(leader.transact("commit"));
    expect(failure.code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    expect(leader.all("SELECT p FROM child")).toEqual([{ p: 7 }]);
    expectAgreement(leader);
  });

  test("a transaction can execute a script that changes the schema", () => {
    const leader = leaderWith();
    leader.transact("begin");
    const script = "CREATE TABLE z (x); INSERT INTO z VALUES (1); CREATE INDEX zx ON z(x); ANALYZE";
    expectDone(leader.transact({ kind: "run", batch: encodeScript(script) }));
    expectDone(leader.step("INSERT INTO z VALUES (2)"));
    leader.transact("commit");
    expectAgreement(leader);
  });
});

describe("a schema change that is rolled back", () => {
  const CHANGES = [
    "CREATE TABLE z (x UNIQUE); INSERT INTO z VALUES (1), (2)",
    "CREATE VIRTUAL TABLE z USING fts5(x); INSERT INTO z VALUES ('one'), ('two')",
    "CREATE VIRTUAL TABLE z USING rtree(id, low, high); INSERT INTO z VALUES (1, 0, 1)",
    "INSERT INTO f VALUES ('late'); DROP TABLE f",
    "ALTER TABLE a RENAME COLUMN k TO z; INSERT INTO a(z) VALUES (7)",
    "ALTER TABLE a ADD COLUMN z DEFAULT 5; UPDATE a SET z = 6",
    "DROP TABLE a; CREATE TABLE a (z)",
    "CREATE INDEX av ON a(v); INSERT INTO a(k) VALUES (8); ANALYZE",
    "CREATE TRIGGER z AFTER INSERT ON a BEGIN INSERT INTO n(c) VALUES (new.k); END",
    "INSERT INTO a(k) VALUES (9); ANALYZE",
    "ANALYZE nosuch",
    "DROP TABLE child",
  ];
  /** After the rollback, these statements must work as before. */
  const USE = [
    "INSERT INTO a(k, v) VALUES (abs(random()), 1) RETURNING *",
    "UPDATE a SET v = v + 1",
    "INSERT INTO f VALUES ('more words')",
    "INSERT INTO n(c) SELECT count(*) FROM sqlite_schema",
  ];

  function used(changes: string) {
    const leader = leaderWith(TEXTS, DEFERRED);
    // Open a session that is never used again.
    leader.openSession();
    const session = leader.openSession();
    for (const sql of USE) leader.run(sql);
    const script = encodeScript(changes);
    return { leader, request: { session, sequence: 1 }, script };
  }

  test.each(CHANGES)(
    "rolling back a nested transaction undoes only its schema change (%s)",
    (sql) => {
      const { leader, request, script } = used(sql);
      leader.transact("begin", request);
      leader.step("INSERT INTO a(k) VALUES (-1)");
      leader.transact("savepoint");
      leader.transact("savepoint");
      leader.transact({ kind: "run", batch: script });
      for (const text of USE) leader.step(text);
      expectDone(leader.transact("release"));
      expectDone(leader.transact("rollbackTo"));
      for (const text of USE) expectDone(leader.step(text));
      expect(leader.transact("commit").kind).toBe("proposal");
      expect(leader.fail("INSERT INTO child VALUES (7)").code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
      expect(leader.all("SELECT name FROM sqlite_schema WHERE name IN ('z', 'av')")).toEqual([]);
      for (const text of USE) leader.run(text);
      expectAgreement(leader);
    },
  );

  test.each(CHANGES)("rolling back a transaction undoes its schema change (%s)", (sql) => {
    const { leader, request, script } = used(sql);
    leader.transact("begin", request);
    leader.transact({ kind: "run", batch: script });
    for (const text of USE) leader.step(text);
    expectDone(leader.transact("rollback"));
    expect(leader.fail("INSERT INTO child VALUES (7)").code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    for (const text of USE) leader.run(text);
    expectAgreement(leader);
  });
});

test("a transaction continues after a schema change that fails", () => {
  const leader = leaderWith();
  leader.run("INSERT INTO n(c) VALUES (1), (1)");
  leader.transact("begin");
  leader.step("INSERT INTO a(k) VALUES (1)");
  const outcome = leader.step("CREATE UNIQUE INDEX nc ON n(c)");
  expect(outcome).toMatchObject({ kind: "failure", failure: { code: "SQLITE_CONSTRAINT_UNIQUE" } });
  expectDone(leader.step("CREATE INDEX nc ON n(c)"));
  expect(leader.transact("commit").kind).toBe("proposal");
  expectAgreement(leader);
});

test("a rollback after a rejected BEGIN does nothing", () => {
  const leader = leaderWith();
  const request = { session: 9, sequence: 1 };
  expect(failureOf(leader.transact("begin", request)).code).toBe("SESSION_EXPIRED");
  expectDone(leader.transact("rollback"));
  leader.run("INSERT INTO a(k) VALUES (1)");
  expectAgreement(leader);
});

describe("errors that invalidate the writer", () => {
  test("a statement that ends SQLite's transaction invalidates the writer", () => {
    const leader = leaderWith();
    leader.transact("begin");
    leader.step("INSERT INTO a(k) VALUES (1)");
    expect(leader.step("INSERT OR ROLLBACK INTO a(k) VALUES (1)").kind).toBe("broken");
    leader.reopen();
    expectAgreement(leader);
  });
});

describe("nested transactions", () => {
  test("rolling back a nested transaction keeps the outer transaction's changes, including on followers", () => {
    const leader = leaderWith(TEXTS);
    leader.transact("begin");
    leader.step("INSERT INTO f VALUES ('kept')");
    leader.transact("savepoint");
    leader.step("INSERT INTO f VALUES ('lost')");
    leader.step("INSERT INTO a(k) VALUES (1)");
    leader.transact("savepoint");
    leader.step("INSERT INTO a(k) VALUES (2)");
    leader.transact("release");
    leader.transact("rollbackTo");
    leader.transact("savepoint");
    leader.step("INSERT INTO a(k) VALUES (3)");
    leader.transact("release");
    expect(leader.transact("commit").kind).toBe("proposal");
    expect(leader.all("SELECT k FROM a")).toEqual([{ k: 3 }]);
    expect(leader.all("SELECT text FROM f")).toEqual([{ text: "kept" }]);
    expectAgreement(leader);
  });

  test("committing with a nested transaction open is rejected, as is releasing one that was never opened", () => {
    const leader = leaderWith();
    leader.transact("begin");
    expect(failureOf(leader.transact("release")).code).toBe("INVALID_ARGUMENT");
    leader.step("INSERT INTO a(k) VALUES (1)");
    leader.transact("savepoint");
    expect(failureOf(leader.transact("commit")).code).toBe("INVALID_ARGUMENT");
    expect(leader.all("SELECT * FROM a")).toEqual([]);
    expectAgreement(leader);
  });
});

describe("exactly once", () => {
  test("a client can query the outcome of a committed transaction", () => {
    const leader = leaderWith();
    const session = leader.openSession();
    const request = { session, sequence: 1 };
    leader.transact("begin", request);
    leader.step("INSERT INTO a(k) VALUES (1)");
    leader.transact("commit");
    const index = leader.log.length;
    leader.commit();
    const answer = { kind: "answer", result: Buffer.alloc(0), index };
    expect(leader.transact("resolveTransaction", request)).toMatchObject(answer);
    expect(failureOf(leader.transact("begin", request)).code).toBe("SEQUENCE_EXPIRED");
    expectAgreement(leader);
  });

  test("a transaction cannot be committed after its outcome has been queried", () => {
    const leader = leaderWith();
    const session = leader.openSession();
    const request = { session, sequence: 1 };
    const asked = leader.transact("resolveTransaction", request);
    expect(asked).toMatchObject({ kind: "proposal", result: NOT_APPLIED });
    const again = leader.transact("resolveTransaction", request);
    expect(again.kind === "answer" && Buffer.from(again.result)).toEqual(Buffer.from(NOT_APPLIED));
    expect(leader.transact("begin", request).kind).toBe("failure");
    expectAgreement(leader);
  });

  test("a transaction cannot begin in an expired session", () => {
    const leader = leaderWith();
    const failure = failureOf(leader.transact("begin", { session: 9, sequence: 1 }));
    expect(failure.code).toBe("SESSION_EXPIRED");
    expect(failureOf(leader.transact("resolveTransaction", { session: 9, sequence: 1 })).code).toBe(
      "SESSION_EXPIRED",
    );
  });
});

test("a follower reports a divergence if a step of a transaction has a different result", () => {
  const leader = leaderWith();
  leader.transact("begin");
  leader.step("INSERT INTO a(k) VALUES (1)");
  leader.step("INSERT INTO a(k) VALUES (1)");
  leader.transact("commit");
  const entry = leader.log.at(-1);
  const command = decodeCommand(entry?.payload ?? new Uint8Array());
  const action = actionOf(entry, "transaction");
  const steps = action.steps;
  const empty = { batch: new Uint8Array(0), statement: 0, failed: "", timeMs: 0 };
  const others = [
    steps.map(() => steps[0] as LoggedStep),
    steps.map((step) => ({ ...step, batch: empty.batch, failed: "SQLITE_ERROR" })),
    steps.slice(0, 1),
    [{ ...empty, kind: "savepoint" as const }, ...steps, { ...empty, kind: "release" as const }],
  ];
  for (const other of others) {
    const payload = encodeCommand({ ...command, action: { ...action, steps: other } });
    const forged = { index: leader.log.length, term: 1, kind: "command", payload } as const;
    expect(divergenceIn([...leader.log.slice(0, -1), forged]).index).toBe(forged.index);
  }
});

describe("a batch that continues after an error", () => {
  const continuing = (statements: readonly StatementWithArgs[]) =>
    encodeBatch(statements, undefined, "continue");

  test("a batch that continues on error keeps its successful statements, including on followers", () => {
    const leader = leaderWith(TEXTS);
    const session = leader.openSession();
    const batch = continuing([
      { sql: "INSERT INTO a(k) VALUES (1) RETURNING id" },
      { sql: "INSERT INTO a(k) VALUES (2), (1)" },
      { sql: "INSERT INTO f VALUES (?)" },
      { sql: "INSERT INTO f VALUES ('x')" },
      { sql: "DROP DATABASE" },
      { sql: "ATTACH 'x' AS y" },
      { sql: "INSERT INTO n(c) SELECT count(*) + changes() FROM a" },
    ]);
    const outcome = leader.execute(batch, { session, sequence: 1 });
    expect(outcome.kind).toBe("proposal");
    const results = resultsOf(outcome) as readonly { failure?: { code: string } }[];
    expect(results.map(({ failure }) => failure?.code ?? "")).toEqual([
      "",
      "SQLITE_CONSTRAINT_UNIQUE",
      "INVALID_ARGUMENT",
      "",
      "SQLITE_ERROR",
      "REFUSED",
      "",
    ]);
    expect(leader.all("SELECT count(*) AS n FROM a")).toEqual([{ n: 1 }]);
    const { failed } = actionOf(leader.log.at(-1), "batch");
    expect(failed.map(({ index }) => index)).toEqual([1, 2, 4, 5]);
    expectAgreement(leader);
  });

  test.each([
    ["a deferred foreign key", "INSERT INTO child VALUES (8)", "FOREIGN KEY"],
    ["OR ROLLBACK", "INSERT OR ROLLBACK INTO a(k) VALUES (1), (1)", "UNIQUE"],
  ])("a batch that fails because of %s reports an earlier refusal", (_, sql, reason) => {
    const run = (first: string) =>
      failureOf(
        leaderWith(DEFERRED).execute(continuing([{ sql: "SELECT 1" }, { sql: first }, { sql }])),
      );
    expect(run("INSERT INTO a(k) VALUES (total_changes())")).toMatchObject({
      code: "REFUSED",
      statementIndex: 1,
      message: expect.stringMatching(new RegExp(`total_changes.*rolled back: ${reason}`)),
    });
    expect(run("SELECT missing").code).toMatch(/^SQLITE_CONSTRAINT/);
  });

  test("a batch that continues on error has no log entry if it wrote nothing", () => {
    const leader = leaderWith();
    const before = leader.log.length;
    const outcome = leader.execute(
      continuing([{ sql: "INSERT INTO no VALUES (1)" }, { sql: "SELECT 1" }]),
    );
    expect(outcome.kind).toBe("answer");
    expect(leader.log).toHaveLength(before);
  });

  test("a deferred foreign key violation in a dropped column is detected before COMMIT", () => {
    const dropped =
      "INSERT INTO child VALUES (8); ALTER TABLE child ADD COLUMN b; ALTER TABLE child DROP COLUMN p";
    const leader = leaderWith(DEFERRED);
    expect(failureOf(leader.script(dropped)).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    leader.transact("begin");
    for (const sql of dropped.split("; ")) expect(leader.step(sql).kind).toBe("answer");
    expect(failureOf(leader.transact("commit")).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    leader.reopen();
    expectAgreement(leader);
  });

  test("a batch that continues on error fails as a whole if the error cannot be attributed to one statement", () => {
    const leader = leaderWith(DEFERRED);
    const mixed = continuing([
      { sql: "INSERT INTO a(k) VALUES (1)" },
      { sql: "PRAGMA page_count" },
    ]);
    expect(failureOf(leader.execute(mixed)).code).toBe("REFUSED");
    const deferred = continuing([{ sql: "INSERT INTO child VALUES (8)" }]);
    expect(failureOf(leader.execute(deferred)).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    expect(failureOf(leader.execute(continuing([]))).code).toBe("INVALID_ARGUMENT");
    expect(leader.all("SELECT * FROM a")).toEqual([]);
    expectAgreement(leader);
  });
});

const STEP = fc.oneof(
  {
    weight: 8,
    arbitrary: fc.constantFrom<StatementWithArgs>(
      { sql: "INSERT INTO a(k, v) VALUES (abs(random()) % 7, changes())" },
      { sql: "INSERT OR FAIL INTO a(k) VALUES (100 + abs(random()) % 9), (3), (4)" },
      { sql: "INSERT OR REPLACE INTO a(k) VALUES (2) RETURNING *" },
      { sql: "INSERT INTO n(c) SELECT last_insert_rowid() * 100 + changes()" },
      { sql: "UPDATE a SET v = random() WHERE k < 4" },
      { sql: "DELETE FROM a WHERE k = abs(random()) % 5" },
      { sql: "INSERT INTO f VALUES (hex(randomblob(3)) || ' word')" },
      { sql: "DELETE FROM f WHERE rowid % 3 = 1" },
      { sql: "INSERT INTO child VALUES (1)" },
      { sql: "INSERT OR IGNORE INTO parent VALUES (1)" },
      { sql: "SELECT * FROM f WHERE f MATCH 'word'" },
      { sql: "INSERT INTO a(k) VALUES (?)" },
      { sql: "ANALYZE a" },
      { sql: "CREATE TABLE IF NOT EXISTS z (x)" },
      { sql: "INSERT INTO z VALUES (random())" },
      { sql: "DROP TABLE IF EXISTS z" },
      { sql: "CREATE INDEX IF NOT EXISTS av ON a(v)" },
      { sql: "DROP INDEX IF EXISTS av" },
      { sql: "CREATE TABLE y AS SELECT abs(-9223372036854775808)" },
      { sql: "INSERT OR ROLLBACK INTO a(k) VALUES (2), (2)" },
      { sql: "INSERT INTO f(f, rank) VALUES ('secure-delete', 1)" },
      { sql: "PRAGMA page_count" },
      { sql: "nonsense" },
    ),
  },
  { weight: 3, arbitrary: fc.constantFrom("savepoint", "release", "rollbackTo") },
);

test("followers have the same content after random transactions", () => {
  const seen = { proposal: 0, answer: 0, failure: 0, broken: 0 };
  const ends = fc.constantFrom("commit", "commit", "commit", "rollback");
  const one = fc.tuple(fc.array(STEP, { maxLength: 14 }), ends, fc.boolean());
  fc.assert(
    fc.property(
      fc.array(one, { minLength: 1, maxLength: 5 }),
      fc.constantFrom([], [TEXTS], [DEFERRED]),
      (all, extras) => {
        const leader = leaderWith(...extras);
        const session = leader.openSession();
        let sequence = 0;
        for (const [steps, end, asBatch] of all) {
          sequence += 1;
          let outcome: ExecuteOutcome | null = null;
          const request = { session, sequence, acknowledgedThrough: Math.max(0, sequence - 3) };
          if (asBatch) {
            const batch = steps.filter((step) => typeof step !== "string");
            outcome = leader.execute(encodeBatch(batch, undefined, "continue"), request);
          } else {
            outcome = runTransaction(leader, request, steps, end);
          }
          const { kind } = outcome;
          expect(seen).toHaveProperty(kind);
          seen[kind as keyof typeof seen] += 1;
          if (outcome.kind === "broken" && outcome.scope !== "database") leader.reopen();
          leader.run("INSERT INTO n(c) SELECT count(*) FROM a");
        }
        expectAgreement(leader);
      },
    ),
    // With a new seed, fewer than 60 runs do not always produce every outcome.
    { numRuns: cases(60, 20) },
  );
  for (const count of Object.values(seen)) expect(count).toBeGreaterThan(0);
}, 60_000);

function runTransaction(
  leader: TestLeader,
  request: { session: number; sequence: number; acknowledgedThrough: number },
  steps: readonly (StatementWithArgs | string)[],
  end: string,
): ExecuteOutcome {
  leader.transact("begin", request);
  let depth = 0;
  for (const step of steps) {
    const outcome =
      typeof step === "string"
        ? leader.transact(step as "savepoint")
        : leader.step(step.sql, step.args ?? []);
    if (outcome.kind === "broken") return outcome;
    if (typeof step === "string" && outcome.kind === "answer")
      depth += step === "savepoint" ? 1 : -1;
  }
  for (; depth > 0; depth--) leader.transact("release");
  return leader.transact(end as "commit");
}
