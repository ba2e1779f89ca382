/**
 * Cluster settings are log entries. They have the same effect on the leader, followers and readers,
 * and survive a restart.
 */

import { expect, test } from "vitest";
import { BATCH } from "../../../../src/wire/generated/tags.ts";
import { decodeCommand, encodeCommand } from "../../../../src/wire/log-codec.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import {
  failureOf,
  freshPath,
  onlyResult,
  openCore,
  openReader,
  readAll,
  TestLeader,
} from "../../support/engine-harness.ts";

const OFF = "PRAGMA foreign_keys = OFF";
const ON = "PRAGMA foreign_keys = ON";
const KEYS_OFF = ["foreign_keys", "off"] as const;
const KEYS_ON = ["foreign_keys", "on"] as const;
const ORPHAN = "INSERT INTO child VALUES (99)";

function family(): TestLeader {
  const leader = new TestLeader();
  leader.exec(
    "CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p REFERENCES parent(id))",
  );
  return leader;
}

function count(path: string): unknown {
  return readAll(openReader(path), "SELECT count(*) AS n FROM child")[0];
}

test("foreign keys can be turned off and on for the whole cluster", () => {
  const leader = family();
  expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  expect(onlyResult(leader.set(...KEYS_OFF))).toMatchObject({ changes: 0, rows: [] });
  leader.run(ORPHAN);
  expect(leader.all("PRAGMA foreign_keys")).toStrictEqual([{ foreign_keys: 0 }]);
  leader.set(...KEYS_ON);
  expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
  leader.commit();
  // Apply the entries in batches of different sizes.
  for (const size of [1, 100, 2, 3]) expect(count(leader.follower(() => size))).toEqual({ n: 1 });
});

test("a settings change is written as a separate log entry between transactions", () => {
  const leader = family();
  leader.set(...KEYS_OFF);
  const command = decodeCommand(leader.log.at(-1)?.payload ?? new Uint8Array(0));
  const setting = { name: "foreign_keys", value: "off" };
  expect(command.action).toEqual({ kind: "setting", setting });
  // SQLite has committed the earlier writes, but has not committed the setting yet.
  expect(leader.core.state.appliedIndex).toBe(1);
  expect(leader.core.state.settings.foreignKeys).toBe(true);
  leader.commit();
  expect(leader.core.state.settings.foreignKeys).toBe(false);
});

test("an uncommitted setting is lost when the leader fails", () => {
  const leader = family();
  leader.set(...KEYS_OFF);
  leader.core.close();
  leader.log.pop();
  leader.core = openCore({ path: leader.path });
  leader.core.apply(leader.log.slice(leader.core.state.appliedIndex));
  expect(leader.core.state.settings.foreignKeys).toBe(true);
  expect(leader.fail(ORPHAN).code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
});

test("the next writer reads the settings from the file", () => {
  const leader = family();
  leader.set(...KEYS_OFF);
  leader.commit();
  leader.reopen();
  leader.run(ORPHAN);
  leader.set("recursive_triggers", "on");
  leader.commit();
  leader.reopen();
  expect(leader.all("PRAGMA recursive_triggers")).toStrictEqual([{ recursive_triggers: 1 }]);
});

test("by default, a trigger can update its own table and REPLACE does not fire delete triggers", () => {
  const leader = new TestLeader();
  leader.exec(`
    CREATE TABLE t (id INTEGER PRIMARY KEY, v, edits DEFAULT 0);
    CREATE TABLE gone (id);
    CREATE TRIGGER edited AFTER UPDATE ON t BEGIN UPDATE t SET edits = edits + 1 WHERE id = new.id; END;
    CREATE TRIGGER deleted AFTER DELETE ON t BEGIN INSERT INTO gone VALUES (old.id); END;
    INSERT INTO t (id) VALUES (1);
    REPLACE INTO t (id) VALUES (1);
    UPDATE t SET v = 1;
  `);
  expect(leader.all("SELECT edits, (SELECT count(*) FROM gone) AS gone FROM t")).toStrictEqual([
    { edits: 1, gone: 0 },
  ]);
});

test("the recursive_triggers setting controls whether triggers recurse", () => {
  const leader = new TestLeader();
  leader.exec(`
    CREATE TABLE t (n);
    CREATE TRIGGER tr AFTER INSERT ON t WHEN new.n < 3 BEGIN INSERT INTO t VALUES (new.n + 1); END;
  `);
  leader.run("INSERT INTO t VALUES (1)");
  expect(leader.all("SELECT count(*) AS n FROM t")).toStrictEqual([{ n: 2 }]);
  leader.set("recursive_triggers", "on");
  leader.run("INSERT INTO t VALUES (1)");
  expect(leader.all("SELECT count(*) AS n FROM t")).toStrictEqual([{ n: 5 }]);
  leader.commit();
  const reader = openReader(leader.follower(() => 100));
  expect(readAll(reader, "SELECT count(*) AS n FROM t")).toStrictEqual([{ n: 5 }]);
});

test("a reader that was opened before a setting changed sees the new value once it releases its snapshot", () => {
  const leader = family();
  leader.commit();
  const reader = openReader(leader.path);
  expect(readAll(reader, "PRAGMA foreign_keys")).toStrictEqual([{ foreign_keys: 1 }]);
  reader.hold();
  readAll(reader, "SELECT * FROM parent");
  leader.set(...KEYS_OFF);
  leader.commit();
  expect(readAll(reader, "PRAGMA foreign_keys")).toStrictEqual([{ foreign_keys: 1 }]);
  reader.release();
  expect(readAll(reader, "PRAGMA foreign_keys")).toStrictEqual([{ foreign_keys: 0 }]);
  expect(readAll(reader, "PRAGMA recursive_triggers")).toStrictEqual([{ recursive_triggers: 0 }]);
  expect(() => readAll(reader, "SELECT * FROM pragma_foreign_keys")).toThrow(/PRAGMA foreign_keys/);
  expect(() => readAll(reader, OFF)).toThrow(/is not read-only/);
});

test.each(["PRAGMA foreign_keys = of", "PRAGMA foreign_keys = 2", "PRAGMA foreign_keys = -1"])(
  "%s is rejected because SQLite would treat it as OFF",
  (sql) => {
    const leader = family();
    expect(leader.fail(sql)).toMatchObject({
      code: "REFUSED",
      message: expect.stringMatching(/accepts only ON and OFF/),
    });
  },
);

test("EXPLAIN is rejected for a PRAGMA that changes a setting, because SQLite would apply the change", () => {
  const leader = family();
  leader.commit();
  expect(leader.fail(`EXPLAIN ${OFF}`)).toMatchObject({ code: "REFUSED" });
  expect(leader.all("PRAGMA foreign_keys")).toStrictEqual([{ foreign_keys: 1 }]);
});

test("assigning a setting its current value does not create a log entry", () => {
  const leader = family();
  expect(leader.batch([{ sql: ON }]).kind).toBe("answer");
  expect(leader.log).toHaveLength(1);
});

test("a node stops at an unknown setting and keeps the entries before it", () => {
  const leader = family();
  leader.run("INSERT INTO parent VALUES (1)");
  leader.set(...KEYS_OFF);
  const entry = leader.log.at(-1);
  const command = decodeCommand(entry?.payload ?? new Uint8Array(0));
  const strange = encodeCommand({
    ...command,
    action: { kind: "setting", setting: { name: "page_colour", value: "blue" } },
  });
  const log = [
    ...leader.log.slice(0, -1),
    { index: 3, term: 1, kind: "command", payload: strange },
  ];
  const core = openCore({ path: freshPath() });
  const { last, mismatch } = core.apply(log as typeof leader.log);
  expect(last.index).toBe(2);
  expect(mismatch).toMatchObject({
    index: 3,
    isUnknown: true,
    detail: expect.stringMatching(/page_colour.*upgrade Balsa/),
  });
});

test("a node stops at a log entry with an unknown version", () => {
  const leader = family();
  const payload = Buffer.from(leader.log[0]?.payload ?? []);
  // The version is field 1, which comes first.
  expect([payload[0], payload[1]]).toStrictEqual([8, 6]);
  payload[1] = 99;
  const log = [...leader.log, { index: 2, term: 1, kind: "command" as const, payload }];
  const core = openCore({ path: freshPath() });
  const { last, mismatch } = core.apply(log);
  expect(last.index).toBe(1);
  expect(mismatch).toMatchObject({
    index: 2,
    isUnknown: true,
    detail: expect.stringMatching(/version 99.*upgrade Balsa/),
  });
});

test("user_version and application_id are rolled back with their statement, savepoint or transaction", () => {
  const leader = family();
  const statements = [
    { sql: "PRAGMA user_version = 3" },
    { sql: ORPHAN },
    { sql: "PRAGMA application_id = 4" },
  ];
  leader.execute(encodeBatch(statements, undefined, "continue"));
  leader.commit();
  leader.transact("begin");
  leader.step("PRAGMA user_version = 5");
  leader.transact("savepoint");
  leader.step("PRAGMA user_version = 6");
  leader.step("PRAGMA application_id = 7");
  leader.transact("rollbackTo");
  leader.transact("commit");
  leader.commit();
  leader.transact("begin");
  leader.step("PRAGMA user_version = 8");
  leader.transact("rollback");
  expect(leader.batch([{ sql: "PRAGMA user_version = 9" }, { sql: ORPHAN }]).kind).toBe("failure");
  leader.run("INSERT INTO parent VALUES (1)");
  leader.commit();
  for (const path of [leader.path, leader.follower(() => 1), leader.follower(() => 100)]) {
    const reader = openReader(path);
    expect(readAll(reader, "PRAGMA user_version")).toStrictEqual([{ user_version: 5 }]);
    expect(readAll(reader, "PRAGMA application_id")).toStrictEqual([{ application_id: 4 }]);
  }
});

test("a writer with a different engine version rejects requests, but applies entries and can change the version", () => {
  const leader = family();
  leader.set("engine_version", "engine 1");
  leader.run("INSERT INTO parent VALUES (1)");
  leader.commit();
  leader.core.close();
  leader.core = openCore({ path: leader.path, engineVersion: "engine 2" });
  expect(leader.core.state.settings.engineVersion).toBe("engine 1");
  expect(leader.fail("INSERT INTO parent VALUES (2)")).toMatchObject({
    code: "NO_LEADER",
    outcome: "not-applied",
    message: expect.stringContaining("engine 2, but the cluster runs engine 1"),
  });
  expect(failureOf(leader.transact("begin")).code).toBe("NO_LEADER");
  leader.set("engine_version", "engine 2");
  leader.run("INSERT INTO parent VALUES (2)");
  leader.commit();
  expect(leader.core.state.settings.engineVersion).toBe("engine 2");
  const follower = openCore({ path: freshPath(), engineVersion: "engine 1" });
  expect(follower.apply(leader.log)).toMatchObject({ mismatch: null });
  expect(follower.state.settings.engineVersion).toBe("engine 2");
});

test("a node stops at an unknown enum value in a batch, but skips an unknown optional field", () => {
  const leader = family();
  leader.run("INSERT INTO parent VALUES (1)");
  const entry = leader.log.at(-1)!;
  const apply = (payload: Uint8Array) => {
    return openCore({ path: freshPath() }).apply([
      ...leader.log.slice(0, -1),
      { ...entry, payload },
    ]);
  };
  const emptyField30 = Buffer.from("f20100", "hex");
  expect(apply(Buffer.concat([entry.payload, emptyField30])).mismatch).toBeNull();

  const batch = Buffer.from([BATCH.onError, 99]);
  const action = { kind: "batch", batch, failed: [] } as const;
  expect(apply(encodeCommand({ ...decodeCommand(entry.payload), action })).mismatch).toMatchObject({
    isUnknown: true,
    detail: expect.stringMatching(/OnError.*upgrade Balsa/),
  });
});
