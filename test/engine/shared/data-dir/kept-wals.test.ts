/** Tests the databases that the writer closes without a checkpoint. */

import { execFileSync } from "node:child_process";
import { existsSync, rmSync } from "node:fs";
import { expect, test } from "vitest";
import { fileSize } from "../../../../src/std/files.ts";
import { TestLeader } from "../../support/engine-harness.ts";
import {
  change,
  contentsOf,
  faultsOf,
  filesOf,
  on,
  readersOf,
} from "../../support/named-harness.ts";

/** Writes to each database in turn, with room for one open file. */
function written(names: string, keptWals = 10) {
  const leader = new TestLeader({ openLimit: { count: 1, keptWals } });
  const write = (name: string) => {
    const outcome = leader.script(
      "CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (1)",
      on(name),
    );
    leader.commit();
    return outcome;
  };
  for (const name of names) change(leader, "create", name);
  for (const name of names) write(name);
  const files = filesOf(leader.path);
  const fileOf = (name: string) => files.get(name) as string;
  const withWal = () => [...names].filter((name) => existsSync(`${fileOf(name)}-wal`)).join("");
  return { leader, write, fileOf, withWal };
}

/**
 * Runs SQL as the sqlite3 shell would. It needs its own process, because locks belong to a process.
 */
function runOutside(path: string, sql: string): void {
  const program = 'require("better-sqlite3")(process.argv[1]).exec(process.argv[2]).close()';
  execFileSync(process.execPath, ["--eval", program, path, sql]);
}

test("the number and the size of kept WALs are bounded, and no write is lost", () => {
  const { leader, write, fileOf, withWal } = written("abcd", 2);
  expect(withWal()).toBe("abd");
  const sizes = Array.from({ length: 60 }, () => {
    for (const name of "ab") write(name);
    return fileSize(`${fileOf("a")}-wal`);
  });
  expect(Math.max(...sizes) / 1024).toSatisfy((kib: number) => kib > 200 && kib <= 256);
  expect(readersOf(leader.path).read("a")).toHaveLength(61);
  expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
});

test("kept WALs are checkpointed in the background, and at a shutdown", () => {
  const { leader, withWal } = written("abcdefg");
  expect(faultsOf(leader.core)).toBe("");
  expect(withWal()).toBe("efg");
  leader.core.shutDown();
  expect([withWal(), leader.core.health.quarantined]).toEqual(["", []]);
});

test("a program that reads a database with a kept WAL does not take it out of service", () => {
  const { leader, write, fileOf } = written("ab");
  runOutside(fileOf("a"), "SELECT * FROM t");
  expect([write("a").kind, faultsOf(leader.core)]).toEqual(["proposal", ""]);
});

const CHANGES = {
  writes: (path: string) => runOutside(path, "DELETE FROM t"),
  "removes the WAL": (path: string) => rmSync(`${path}-wal`),
};

test.for(
  (["writes", "removes the WAL"] as const).flatMap((how) =>
    (["write", "check", "shutdown"] as const).map((next) => [how, next] as const),
  ),
)("a program that %s while it is kept is detected by the next %s", ([how, next]) => {
  const { leader, write, fileOf } = written("ab");
  CHANGES[how](fileOf("a"));
  if (next === "write") write("a");
  else if (next === "check") leader.core.detectChange();
  else leader.core.shutDown();
  expect(leader.core.health.quarantined).toMatchObject([
    { name: "a", reason: expect.stringContaining("another program") },
  ]);
});

test("dropping a database releases its kept WAL", () => {
  const { leader, withWal } = written("ab");
  change(leader, "drop", "a");
  leader.commit();
  leader.core.checkpoint();
  expect([withWal(), leader.core.namedUsage()?.keptWals]).toEqual(["b", 0]);
});
