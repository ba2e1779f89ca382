/** What the change feed records, and how it is read, on one state machine. */

import { copyFileSync } from "node:fs";
import { expect, test } from "vitest";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import { failureOf, freshPath, TestLeader } from "../../support/engine-harness.ts";
import { FeedConsumer } from "../../support/feed-consumer.ts";
import { change, on } from "../../support/named-harness.ts";
import { GeneratedWrites } from "./generated-writes.ts";

const SERIES = (count: number) =>
  `WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ${count})`;

/** Returns a leader that follows every table, and a consumer that has its rows. */
function following(schema: string) {
  const leader = new TestLeader();
  leader.exec(`${schema}; PRAGMA follow_changes('*')`);
  leader.commit();
  const consumer = new FeedConsumer(leader.path);
  const write = (sql?: string) => {
    if (sql !== undefined) leader.exec(sql);
    leader.commit();
    return consumer.catchUp();
  };
  const changesOf = (sql: string) => write(sql).flatMap(({ changes }) => changes);
  write();
  return { leader, consumer, write, changesOf };
}

test.for([
  ["a column", "(u)", "'a'"],
  ["a collation", "(u COLLATE NOCASE)", "'A'"],
  ["an expression", "(trim(u) DESC)", "' a'"],
  ["a partial index", "(u) WHERE id < 5", "'a'"],
])("the row that REPLACE deletes because of %s is reported", ([, index, value]) => {
  const { changesOf } = following(`CREATE TABLE t (id INTEGER PRIMARY KEY, u);
    CREATE UNIQUE INDEX i ON t ${index}; INSERT INTO t VALUES (1, 'a'), (9, 'z')`);
  expect(changesOf(`REPLACE INTO t VALUES (2, ${value})`)).toMatchObject([
    { operation: "delete", key: ["id"], old: { id: 1n, u: "a" }, new: null },
    { operation: "insert", old: null, new: { id: 2n } },
  ]);
});

test.for([
  [
    "u NOT NULL DEFAULT 1 UNIQUE",
    "INSERT INTO t (u) VALUES (1)",
    "REPLACE INTO t (u) VALUES (NULL)",
  ],
  ["v, u AS (id > 0) UNIQUE", "INSERT INTO t (v) VALUES (1)", "REPLACE INTO t (v) VALUES (2)"],
  ["u", "INSERT INTO t VALUES (1, 1)", "REPLACE INTO t VALUES (random(), 2)"],
])(
  "a REPLACE whose key is not known in advance is refused, with %s",
  ([columns, first, second]) => {
    const { leader, write } = following(`CREATE TABLE t (id INTEGER PRIMARY KEY, ${columns})`);
    write(first);
    expect(leader.fail(second as string)).toMatchObject({ code: "REFUSED", facts: { table: "t" } });
    expect(write()).toEqual([]);
  },
);

test("values keep their exact types, and a table without a primary key shows its rowid", () => {
  const { changesOf } = following(`CREATE TABLE t (a, b, c, d, e, "__proto__")`);
  const [change] = changesOf(
    "INSERT INTO t VALUES (-9223372036854775808, 1.0, 'a' || char(0) || 'é', x'', NULL, 7)",
  );
  expect(change).toMatchObject({ key: ["rowid"] });
  const values = [1n, -(2n ** 63n), 1, "a\0é", Buffer.alloc(0), null, 7n];
  expect(Object.values((change as { new: object }).new)).toEqual(values);
});

test("each transaction is one batch, without the steps that were rolled back", () => {
  const { leader, write } = following("CREATE TABLE t (id INTEGER PRIMARY KEY)");
  leader.transact("begin");
  leader.step("INSERT INTO t VALUES (1)");
  expect(leader.step("INSERT INTO t VALUES (2), (1)").kind).toBe("failure");
  leader.transact("savepoint");
  leader.step("INSERT INTO t VALUES (3)");
  leader.transact("rollbackTo");
  leader.step("DELETE FROM t");
  leader.transact("commit");
  const batches = write("INSERT INTO t VALUES (4)");
  expect(batches.map(({ changes }) => changes.map(({ operation }) => operation))).toEqual([
    ["insert", "delete"],
    ["insert"],
  ]);
});

test("a large transaction arrives in marked parts, and a large row arrives whole", () => {
  const { consumer, write } = following("CREATE TABLE t (id INTEGER PRIMARY KEY, v)");
  const batches = write(`INSERT INTO t ${SERIES(3000)} SELECT i, zeroblob(500) FROM n`);
  expect(batches.map(({ isPartial }) => isPartial)).toEqual([true, true, false]);
  write("UPDATE t SET id = -id WHERE id % 2; UPDATE t SET v = randomblob(2000000) WHERE id = 2");
  consumer.expectCopyOf(["t"]);
});

test.for([
  "k INTEGER PRIMARY KEY, a, pad)",
  "k TEXT COLLATE NOCASE PRIMARY KEY, a, pad) WITHOUT ROWID",
  "k, a, pad, PRIMARY KEY (a DESC, k COLLATE RTRIM))",
  "k, a, pad)",
])("a consumer that begins with the rows of (%s gets each change once", (columns) => {
  const writes = new GeneratedWrites(1);
  const leader = new TestLeader();
  const key = () =>
    `${writes.pick("'a' || ", "'B' || ", "", "")}${Math.floor(writes.random() * 30)}`;
  const row = () => `(${key()}, ${writes.pick("NULL", "1", "'x'")}, zeroblob(100000))`;
  leader.exec(`CREATE TABLE s (${columns}; CREATE TABLE t (${columns}; PRAGMA follow_changes('*')`);
  const table = () => writes.pick("s", "t");
  for (let count = 0; count < 120; count += 1)
    leader.script(`REPLACE INTO ${table()} VALUES ${row()}`);
  const consumer = new FeedConsumer(leader.path);
  let pages = 0;
  for (; !consumer.isLast; pages += 1) {
    leader.script(`REPLACE INTO ${table()} VALUES ${row()}`);
    leader.script(`UPDATE OR REPLACE ${table()} SET k = ${key()} WHERE k = ${key()}`);
    leader.script(`DELETE FROM ${table()} WHERE k = ${key()}`);
    if (pages === 2) leader.exec("ALTER TABLE s RENAME pad TO other");
    leader.commit();
    consumer.page();
  }
  expect(pages).toBeGreaterThan(5);
  consumer.expectCopyOf(["s", "t"]);
});

test("schema changes are events, and a rebuilt table's rows follow again", () => {
  const { changesOf } = following(
    "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)",
  );
  expect(changesOf("ALTER TABLE t ADD v REAL DEFAULT '2'; CREATE UNIQUE INDEX i ON t (v)")).toEqual(
    [{ table: "t", operation: "addColumns", columns: ["id", "v"], key: ["id"], added: { v: 2 } }],
  );
  expect(changesOf("ALTER TABLE t ALTER COLUMN v TO v TEXT")).toMatchObject([
    { table: "t", operation: "reset", hasRows: true },
    { operation: "insert", new: { id: 1n, v: "2.0" } },
  ]);
  expect(changesOf("PRAGMA unfollow_changes(T); DELETE FROM t")).toEqual([
    { table: "t", operation: "drop" },
  ]);
});

test("the copy in a large rebuild does not enter the feed", () => {
  const { leader, consumer } = following("CREATE TABLE t (id INTEGER PRIMARY KEY)");
  leader.exec(`CREATE TABLE copy (id INTEGER PRIMARY KEY);
    INSERT INTO copy ${SERIES(100_001)} SELECT i FROM n; DROP TABLE t; ALTER TABLE copy RENAME TO t`);
  leader.commit();
  const size = "SELECT max(position) FROM balsa_change";
  const bytes = withDatabaseFile(leader.path, { readonly: true }, (file) =>
    file.prepare(size).pluck().get(),
  );
  expect(Number(bytes)).toBeLessThan(1000);
  consumer.page();
  expect([...consumer.copy.tables.keys()]).toEqual(["t"]);
  expect(consumer.copy.count).toBeGreaterThan(10_000);
});

test.for(["words", "words_data", "names", "missing"])(
  "following %s is refused by name",
  (table) => {
    const { leader, consumer } = following(`CREATE VIRTUAL TABLE words USING fts5 (text);
    CREATE TABLE words_notes (a); CREATE VIEW names AS SELECT 1`);
    expect(leader.fail(`PRAGMA follow_changes(${table})`)).toMatchObject({ facts: { table } });
    consumer.expectCopyOf(["words_notes"]);
  },
);

test("changes expire by age and by size, and only a cursor before them is lost", () => {
  const { leader, consumer, write } = following("CREATE TABLE t (v)");
  const cursors = [consumer.cursor];
  leader.exec("PRAGMA change_retention_ms = 1000");
  for (const value of [1, 2, 3]) {
    leader.timeMs += 600;
    cursors.push(write(`INSERT INTO t VALUES (${value})`)[0]?.cursor ?? null);
  }
  const remaining = (sql: string) => {
    write(sql);
    return cursors.map((cursor) => {
      const other = Object.assign(new FeedConsumer(leader.path), { cursor });
      other.copy.tables.set("t", new Map());
      try {
        return other.catchUp().length;
      } catch (error) {
        return (error as { facts: { reason: string } }).facts.reason;
      }
    });
  };
  expect(remaining("PRAGMA expire_changes(1000000)")).toEqual(["expired", 2, 1, 0]);
  expect(remaining("PRAGMA expire_changes(150)")).toEqual(["expired", "expired", 1, 0]);
  expect(remaining("PRAGMA expire_changes(0)")).toEqual(["expired", "expired", "expired", 0]);
});

test("a cursor from another history is lost, even at the same position", () => {
  const [one, other] = [following("CREATE TABLE t (v)"), following("CREATE TABLE t (v)")];
  one.write("INSERT INTO t VALUES (1)");
  other.write("INSERT INTO t VALUES (2)");
  other.consumer.cursor = one.consumer.cursor;
  expect(() => other.consumer.page()).toThrow("not part of the database's history");
});

test("a client's SQL cannot see the feed, and a plain copy does not have it", () => {
  const { leader, write } = following("CREATE TABLE t (v)");
  write("INSERT INTO t VALUES (1)");
  expect(leader.all("SELECT name FROM sqlite_schema")).toEqual([{ name: "t" }]);
  expect(leader.fail("DELETE FROM 'balsa_change'").code).toBe("REFUSED");
  const copy = freshPath();
  copyFileSync(leader.follower(), copy);
  makePlain(copy);
  const names = withDatabaseFile(copy, {}, (file) =>
    file.prepare("SELECT name FROM sqlite_schema").all(),
  );
  expect(names).toEqual([{ name: "t" }]);
});

test("following is refused while a member runs 0.4.0", () => {
  const leader = new TestLeader();
  leader.core.allowChecksums(false);
  change(leader, "create", "old");
  leader.commit();
  const follow = () => leader.script("PRAGMA follow_changes('*')", on("old"));
  expect(failureOf(follow()).message).toContain("finish the upgrade");
  leader.core.allowChecksums(true);
  expect(follow().kind).toBe("proposal");
});

test("a REPLACE elsewhere in the schema does not keep a statement from choosing its key late", () => {
  const { changesOf } =
    following(`CREATE TABLE t (id INTEGER PRIMARY KEY, code AS ('I' || id) UNIQUE);
    CREATE TABLE s (a UNIQUE ON CONFLICT REPLACE, b); CREATE TABLE r (a UNIQUE, b); CREATE TABLE q (a);
    CREATE TRIGGER copied AFTER INSERT ON q BEGIN REPLACE INTO r VALUES (NEW.a, 2); END;
    INSERT INTO s VALUES (1, 1); INSERT INTO r VALUES (1, 1)`);
  expect(changesOf("INSERT INTO t DEFAULT VALUES; INSERT INTO t VALUES (random())")).toHaveLength(
    2,
  );
  const changes = changesOf("INSERT INTO s VALUES (1, 2); INSERT INTO q VALUES (1)");
  const deleted = changes.filter(({ operation }) => operation === "delete");
  expect(deleted.map(({ table }) => table)).toEqual(["s", "r"]);
});

test("tables whose names differ only in the case of a letter beyond ASCII are sent separately", () => {
  const { leader } =
    following(`CREATE TABLE "Ä" (id INTEGER PRIMARY KEY, v); CREATE TABLE "ä" (id INTEGER PRIMARY KEY, v);
    INSERT INTO "Ä" ${SERIES(20)} SELECT i, zeroblob(100000) FROM n; INSERT INTO "ä" VALUES (1, 1)`);
  const consumer = new FeedConsumer(leader.path);
  consumer.page();
  leader.exec(`UPDATE "ä" SET v = 2`);
  leader.commit();
  consumer.expectCopyOf(["Ä", "ä"]);
});
