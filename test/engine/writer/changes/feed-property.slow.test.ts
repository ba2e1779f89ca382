/**
 * For generated schemas and writes, the feed reproduces the tables, and following changes nothing.
 * The control is a leader that follows no table.
 */

import { expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { encodeScript } from "../../../../src/wire/statement-codec.ts";
import { cases, seed } from "../../../support/runner/cases.ts";
import { NEW_CONNECTION, resultsOf, TestLeader } from "../../support/engine-harness.ts";
import { FeedConsumer } from "../../support/feed-consumer.ts";
import { GeneratedWrites, TABLES } from "./generated-writes.ts";

const SEEDS = Array.from({ length: cases(300, 10) }, (_, at) => seed * 10_000 + at);
const REQUESTS = 60;

function summaryOf(outcome: ExecuteOutcome): unknown {
  return "failure" in outcome ? outcome.failure.message : resultsOf(outcome);
}

function feedOf(path: string): unknown[] {
  return withDatabaseFile(path, { readonly: true }, (database) =>
    database.prepare("SELECT * FROM balsa_change").all(),
  );
}

test.for(SEEDS)("the feed of seed %i reproduces the tables, and changes no result", (number) => {
  const writes = new GeneratedWrites(number);
  const [leader, control] = [new TestLeader(), new TestLeader()];
  const history: string[] = [];
  /** @returns false if an open transaction has ended */
  const send = (
    text: string,
    request: (one: TestLeader) => ExecuteOutcome,
    isInTransaction = false,
  ): boolean => {
    history.push(text);
    const outcome = request(leader);
    // The control skips the few uses of REPLACE that a followed table refuses.
    if ("failure" in outcome && outcome.failure.message.includes("cannot tell which rows")) {
      if (isInTransaction) for (const one of [leader, control]) one.transact("rollback");
      return false;
    }
    const expected = request(control);
    expect(summaryOf(outcome), history.join(";\n")).toEqual(summaryOf(expected));
    // The rowid after a failure can differ, so such a transaction takes no further step.
    if (outcome.kind === "failure" && isInTransaction) mark("commit");
    else if (outcome.kind === "broken") for (const one of [leader, control]) one.reopen();
    else return true;
    return false;
  };
  const script = (sql: string) => send(sql, (one) => one.script(sql));
  const step = (sql: string) =>
    send(sql, (one) => one.transact({ kind: "run", batch: encodeScript(sql) }), true);
  const mark = (kind: "begin" | "commit" | "rollback" | "savepoint" | "rollbackTo") =>
    send(kind, (one) => one.transact(kind));

  if (writes.hasRecursiveTriggers)
    send("PRAGMA recursive_triggers = on", (one) => one.set("recursive_triggers", "on"));
  for (const one of [leader, control]) one.connection = NEW_CONNECTION;
  for (const sql of writes.schema()) script(sql);
  for (let count = 0; count < 5; count += 1) script(writes.write());
  const byName = TABLES.map((name) => `PRAGMA follow_changes(${name});`).join("");
  leader.exec(writes.pick(byName, "PRAGMA follow_changes('*')"));
  leader.commit();
  const [eager, lazy] = [new FeedConsumer(leader.path), new FeedConsumer(leader.path)];
  lazy.page();
  const any = () => (writes.random() < 0.08 ? writes.schemaChange() : writes.write());
  for (let count = 0; count < REQUESTS; count += 1) {
    for (const one of [leader, control]) one.timeMs += 1;
    if (writes.random() < 0.3) {
      const { sql, rows } = writes.repeatedInsert();
      for (const args of rows) send(`${sql} -- ${args}`, (one) => one.batch([{ sql, args }]));
    } else if (writes.random() < 0.75) script(any());
    else {
      const nested = () => mark("savepoint") && step(any()) && mark("rollbackTo");
      const isOpen = mark("begin") && step(any()) && (writes.random() < 0.5 || nested());
      if (isOpen && step(any())) mark(writes.pick("commit", "commit", "rollback"));
    }
    if (writes.random() < 0.03) leader.reopen();
    if (writes.random() < 0.5) continue;
    leader.commit();
    try {
      eager.expectCopyOf(TABLES);
    } catch (error) {
      throw new Error(history.join(";\n"), { cause: error });
    }
  }
  for (const one of [leader, control]) one.commit();
  lazy.expectCopyOf(TABLES);
  expect(readFileContent(leader.path), history.join(";\n")).toEqual(readFileContent(control.path));
  expect(feedOf(leader.follower())).toEqual(feedOf(leader.path));
});
