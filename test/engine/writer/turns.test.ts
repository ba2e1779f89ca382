import { expect, test } from "vitest";
import { DatabaseTurns } from "../../../src/engine/writer/turns.ts";
import type { ExecuteJob, ExecuteOutcome } from "../../../src/ports/engine.ts";
import { encodeScript } from "../../../src/wire/statement-codec.ts";

const ANSWER = { kind: "answer" } as ExecuteOutcome;
const job = (kind: string, database = "a") =>
  ({ action: { kind }, writeOptions: { database } }) as ExecuteJob;
const refusals = (turns: DatabaseTurns) =>
  ["a", "b"].map((name) => turns.refusal(job("batch", name))?.kind);

test("a long transaction ends only its own database's turn, even if others have committed in between", () => {
  const turns = new DatabaseTurns();
  for (const kind of ["begin", "run", "run", "commit"]) {
    turns.committed();
    turns.record(job(kind), ANSWER, 50);
  }
  expect(refusals(turns)).toEqual(["turnOver", undefined]);
  turns.committed();
  expect(refusals(turns)).toEqual([undefined, undefined]);
});

test.for(["interrupted", "needsOwnTransaction"] as const)(
  "no write overtakes one of its database with the outcome %s",
  (kind) => {
    const turns = new DatabaseTurns();
    turns.record(job("batch"), { kind }, 1);
    expect(refusals(turns)).toEqual(["needsCommit", undefined]);
  },
);

test("transactions and uncommitted writes cannot keep more databases open than the writer has descriptors for", () => {
  const turns = new DatabaseTurns(4);
  const begins = [1, 2].map((held) => turns.refusal(job("begin"), held));
  expect(begins).toMatchObject([null, { failure: { facts: { limit: "openTransactions" } } }]);
  expect(turns.refusal(job("begin", "main"), 2)).toBeNull();
  for (const name of ["a", "c"]) turns.record(job("openSession", name), ANSWER, 1);
  expect(refusals(turns)).toEqual([undefined, "needsCommit"]);
  turns.committed();
  expect(refusals(turns)).toEqual([undefined, undefined]);
});

test("after an interrupt, the same statement in other databases waits for the commit, and others run", () => {
  const turns = new DatabaseTurns();
  const sending = (sql: string, database: string, kind = "batch") =>
    ({ ...job(kind, database), action: { kind, batch: encodeScript(sql) } }) as ExecuteJob;
  const refusalOf = (...given: Parameters<typeof sending>) =>
    turns.refusal(sending(...given))?.kind;
  turns.record(sending("UPDATE t SET n = 1", "a"), { kind: "interrupted" }, 150);
  expect(refusalOf("UPDATE t SET n = 2", "b")).toBe("needsCommit");
  expect(refusalOf("DELETE FROM t", "b")).toBe("needsCommit");
  expect(refusalOf("UPDATE t SET n = 3", "c", "run")).toBe("needsCommit");
  expect(refusalOf("DELETE FROM t", "d")).toBeUndefined();
  turns.committed();
  expect(refusalOf("UPDATE t SET n = 2", "b")).toBeUndefined();
});
