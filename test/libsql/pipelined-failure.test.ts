import { expect, test } from "vitest";
import { PipelinedFailure } from "../../src/libsql/pipelined-failure.ts";

test("after a failed BEGIN, no statement commits on its own until ROLLBACK", () => {
  const failure = new PipelinedFailure();
  const insert = () => failure.check("INSERT INTO t VALUES (1)", false);
  failure.note("SELECT nonsense", false);
  insert();
  failure.note("BEGIN IMMEDIATE", false);
  expect(insert).toThrow("send ROLLBACK");
  failure.check("PRAGMA foreign_keys = ON", false);
  failure.check("ROLLBACK", false);
  insert();
});
