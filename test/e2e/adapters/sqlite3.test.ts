/**
 * Tests that the callback API of balsa/sqlite3 behaves on a cluster as the `sqlite3` package does
 * on a file.
 */

import { readdirSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import sqlite3, { type Database } from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { clear } from "../../compat/clear.ts";
import { compileExtension } from "../../support/data/extension.ts";
import { originals } from "./drivers.ts";
import { sequelizeOn } from "./tools.ts";

/** Creates a callback that records its label, its error and its results. */
type Note = (label: string) => (error?: unknown, ...results: unknown[]) => void;
type Program = (db: Database, note: Note) => void;

const SETUP = `CREATE TABLE t (id INTEGER PRIMARY KEY, name UNIQUE, boss REFERENCES t);
  INSERT INTO t (name) VALUES ('a'), ('b'), ('c')`;

const PROGRAMS: Record<string, Program> = {
  "parameters are bound by position, number and name"(db, note) {
    db.get("SELECT ?, ? AS b", 1, "x", note("spread"));
    db.get("SELECT ? AS a, ? AS b", [1], note("too few"));
    db.get("SELECT ? AS a", [1, 2], note("too many"));
    db.get("SELECT 1 AS a", undefined, note("undefined"));
    db.get("SELECT ?2, ?1, ?2 AS again", [1, 2], note("numbered"));
    db.get("SELECT ?3 AS c", { 3: "x" }, note("by number"));
    db.get("SELECT $a, $b, $a AS again", { $b: 2, $a: 1 }, note("named"));
    db.get("SELECT $2 AS a, $1 AS b", ["x", "y"], note("named, by position"));
    db.get("SELECT :a AS a, @a AS b, ? AS c", { ":a": 1, "@a": 2, 3: 3 }, note("mixed"));
    db.get("SELECT $a AS a", { a: 1 }, note("without prefix"));
    db.get("SELECT ? AS a, ? AS b, ? AS c", /x/g, {}, new Uint8Array([1]), note("objects"));
  },
  "get, all and map return rows"(db, note) {
    db.get("SELECT * FROM t WHERE id = 9", note("no row"));
    db.all("DELETE FROM t WHERE id = 9", note("a write"));
    db.all("SELECT 1 AS a; DELETE FROM t", note("two statements"));
    db.each("SELECT * FROM nowhere", note("row"), note("complete"));
    db.map("SELECT name, id FROM t", note("values"));
    db.map("SELECT * FROM t", note("rows"));
  },
  "a prepared statement keeps its parameters and its position"(db, note) {
    const select = db.prepare("SELECT name FROM t WHERE id > ?", 1, note("prepared"));
    select.get(note("first")).get(note("second")).get(note("end")).get(note("still the end"));
    select
      .reset()
      .get(note("again"))
      .bind(2)
      .all(note("bound"))
      .all(0, note("given"))
      .finalize(note("final"));
    db.prepare("SELECT FROM t", note("syntax"));
    db.prepare("INSERT INTO nowhere VALUES (?)", note("table"));
  },
  "a finalized statement fails"(db, note) {
    const select = db.prepare("SELECT 1");
    select.finalize(() => select.get(note("late")));
  },
  "an error is emitted if there is no callback"(db, note) {
    db.prepare("INSERT INTO t (name) VALUES ('a')").on("error", note("statement")).run().finalize();
    db.on("error", note("database")).exec("DROP TABLE nowhere");
  },
  "lastID and changes belong to the connection"(db, note) {
    const writes = [
      "INSERT INTO t (name) VALUES ('d'), ('e')",
      "SELECT 1",
      "UPDATE t SET boss = 1",
      "CREATE TABLE u (a)",
    ];
    for (const sql of [...writes, "BEGIN", "INSERT INTO t (name) VALUES ('f')", "COMMIT"]) {
      db.run(sql, function (error) {
        note(sql)(error, this.lastID, this.changes, this.sql);
      });
    }
  },
  "foreign keys are off until a pragma turns them on"(db, note) {
    db.get("PRAGMA foreign_keys", note("default"));
    db.run("INSERT INTO t (boss) VALUES (99)", note("off"));
    db.run("PRAGMA foreign_keys = ON").run("INSERT INTO t (boss) VALUES (98)", note("on"));
  },
  "a script stops at an error without undoing earlier statements"(db, note) {
    db.exec(
      "DELETE FROM t WHERE id = 1; BEGIN; DELETE FROM t; ROLLBACK; SELECT x; DELETE FROM t",
      note("script"),
    );
    db.all("SELECT name FROM t", note("left"));
  },
  "calls in a callback run before a close that was called earlier"(db, note) {
    db.parallelize(() => {
      db.get("SELECT 1", () =>
        db.run("DELETE FROM t", () => db.all("SELECT * FROM t", note("left"))),
      );
    });
  },
  "a script may use a temporary table, even in a transaction"(db, note) {
    const copy = `CREATE TEMP TABLE copy AS SELECT name FROM t;
      INSERT INTO t (name) SELECT name || (SELECT count(*) FROM t) FROM copy; DROP TABLE copy`;
    db.exec(
      `PRAGMA foreign_keys = OFF; BEGIN; ${copy}; COMMIT; PRAGMA foreign_keys = ON`,
      note("alone"),
    );
    db.run("INSERT INTO t (boss) VALUES (99)", note("keys"));
    db.run("BEGIN").exec(copy, note("in a transaction")).run("COMMIT");
    db.run("BEGIN").exec(`${copy}; COMMIT; BEGIN`, note("with a COMMIT")).run("ROLLBACK");
    db.all("SELECT name FROM t", note("rows"));
  },
  "a name in double quotes is a string wherever it is not a column"(db, note) {
    db.run(`INSERT INTO t ("name") VALUES ("name"), ("it's")`, note("insert"));
    db.all(
      `SELECT "name", "x", "x" || 'x', "it's" FROM t UNION ALL SELECT "name", 1, 2, 3`,
      note("scopes"),
    );
    db.each('SELECT "y" AS "y"', note("streamed"));
    db.get('SELECT t."x" FROM t', note("qualified"));
    db.exec(
      `BEGIN; CREATE TABLE u (a CHECK ("a" <> "bad")); CREATE VIEW v AS SELECT "a" || "!" AS b FROM u; COMMIT;
       CREATE TRIGGER r AFTER UPDATE OF boss ON "t" BEGIN INSERT INTO u VALUES ("fired"); END; UPDATE t SET boss = 1`,
      note("schema"),
    );
    db.all("SELECT b FROM v", note("view"));
  },
  "calls in the callback of exec or wait run before queued calls"(db, note) {
    const append = (text: string) => `UPDATE t SET name = name || '${text}'`;
    db.exec(append("1"), () => db.run(append("2")));
    db.wait(() => db.exec(append("3")));
    db.run(append("4")).wait(() => db.all("SELECT name FROM t", note("order")));
  },
  "code that awaits a statement continues after a queued exec has begun"(db, note) {
    db.parallelize(() => {
      void new Promise((resolve) => db.get("SELECT 1", resolve)).then(() => note("continued")());
      db.wait(note("queued"));
    });
  },
};

let cluster: TestCluster;
let original: typeof sqlite3;

// The first run compiles the sqlite3 package.
beforeAll(async () => {
  original = (await originals())("sqlite3");
  cluster = await TestCluster.start({ nodes: 1 });
  await cluster.ready();
  sqlite3.useCluster("app.db", { endpoints: cluster.endpoints });
}, 600_000);
beforeEach(() => clear(cluster.connect()));
afterAll(() => cluster?.stop());

async function report(db: Database, program: Program): Promise<unknown[]> {
  const notes: unknown[] = [];
  const note: Note =
    (label) =>
    (error, ...results) => {
      const shape = error instanceof Error ? { ...error, message: error.message } : error;
      notes.push([label, shape, ...results]);
    };
  await new Promise((resolve) => db.exec(SETUP, resolve));
  db.serialize(() => program(db, note));
  const error = await new Promise((resolve) => db.close(resolve));
  await new Promise((resolve) => db.run("SELECT 1", (late) => resolve(note("closed")(late))));
  return [...notes, error, db.open];
}

test.each(Object.keys(PROGRAMS))(
  "balsa/sqlite3 behaves like the sqlite3 package: %s",
  async (name) => {
    const program = PROGRAMS[name] as Program;
    const expected = await report(new original.Database(join(cluster.dir, `${name}.db`)), program);
    expect(await report(new sqlite3.Database("app.db"), program)).toEqual(expected);
  },
);

test("calls made in the open callback run before queued calls and before close", async () => {
  const observe = ({ Database }: typeof sqlite3, file: string) =>
    new Promise((resolve) => {
      const seen: unknown[] = [];
      const db: Database = new Database(file, () => db.exec(`${SETUP}; PRAGMA foreign_keys = ON`));
      db.run("INSERT INTO t (boss) VALUES (9)", (error: Error | null) => seen.push(error?.message));
      db.exec("SELECT 1", () => db.exec("DELETE FROM t", (error) => seen.push(error)));
      db.close(() => resolve([...seen]));
    });
  expect(await observe(sqlite3, "app.db")).toEqual(await observe(original, ":memory:"));
});

// The package delivers rows and traces from another thread, so their order relative to other
// callbacks varies.
test("each() delivers the rows and then the row count, and trace events include parameter values", async () => {
  const observe = async (db: Database) => {
    await new Promise((resolve) => db.exec(SETUP, resolve));
    const traced = new Promise((resolve) => db.on("trace", resolve));
    const rows: unknown[] = [];
    const count = await new Promise((resolve) => {
      db.each(
        "SELECT id FROM t WHERE id > ? AND name <> ?",
        1,
        "it's",
        (_, row) => rows.push(row),
        (_, n) => resolve(n),
      );
    });
    const sql = await traced;
    await new Promise((resolve) => db.close(resolve));
    return { rows, count, sql };
  };
  expect(await observe(new sqlite3.Database("app.db"))).toEqual(
    await observe(new original.Database(":memory:")),
  );
});

test("close rolls back an open transaction, and a read-only database rejects writes", async () => {
  const db = new sqlite3.Database("app.db");
  await new Promise((resolve) => db.exec(`${SETUP}; BEGIN; DELETE FROM t`).close(resolve));
  const reader = new sqlite3.Database("app.db", sqlite3.OPEN_READONLY);
  expect(await new Promise((resolve) => reader.run("DELETE FROM t", resolve))).toMatchObject({
    code: "SQLITE_READONLY",
  });
  expect(
    await new Promise((resolve) =>
      reader.all("SELECT * FROM t", (_, rows) => resolve(rows)).close(),
    ),
  ).toHaveLength(3);
});

test("unregistered file names and file-only features fail with an actionable error", async () => {
  const opened = await new Promise((resolve) => new sqlite3.Database(":memory:", resolve));
  expect(opened).toMatchObject({
    code: "SQLITE_CANTOPEN",
    message: expect.stringContaining("useCluster"),
  });
  const db = new sqlite3.Database("app.db");
  for (const call of [
    () => db.interrupt(),
    () => db.on("change", () => {}),
    () => db.configure("limit"),
  ]) {
    expect(call).toThrow("does not work on a cluster");
  }
  expect(await new Promise((resolve) => db.loadExtension("x", resolve).close())).toMatchObject({
    code: "REFUSED",
  });
});

test("backup() writes a plain copy that has the earlier writes, and reports a failure later", async () => {
  const db = new sqlite3.Database("app.db");
  await new Promise((resolve) => db.exec(SETUP, resolve));
  const path = join(cluster.dir, "copy.db");
  const backup = db.run("INSERT INTO t (name) VALUES ('d')").backup(path).step(-1).finish();
  const failing = db.backup(join(cluster.dir, "missing/copy.db"));
  const error = new Promise((resolve) => failing.step(5, resolve));
  await new Promise((resolve) => db.close(resolve));
  const copy = new Sqlite(path);
  const pageCount = copy.pragma("page_count", { simple: true });
  expect(backup).toMatchObject({ completed: true, failed: false, idle: true, pageCount });
  expect(copy.prepare("SELECT group_concat(name) FROM t").pluck().get()).toBe("a,b,c,d");
  expect(copy.prepare("SELECT DISTINCT tbl_name FROM sqlite_schema").pluck().all()).toEqual(["t"]);
  copy.close();
  expect(readdirSync(cluster.dir).filter((name) => name.startsWith("copy"))).toEqual(["copy.db"]);
  expect([await error, failing.failed]).toMatchObject([{ code: "ENOENT" }, true]);
});

test("loadExtension() accepts an extension that the nodes have loaded", async () => {
  const args = ["--extension", compileExtension(cluster.dir, "example")];
  await using own = await TestCluster.start({ nodes: 1, args });
  sqlite3.useCluster("extended.db", own.url);
  const db = new sqlite3.Database("extended.db");
  const load = (path: string) => new Promise((resolve) => db.loadExtension(path, resolve));
  expect([await load("/usr/lib/example.so"), await load("./example")]).toEqual([null, null]);
  expect(await load("exam.so")).toMatchObject({ code: "REFUSED" });
  await new Promise((resolve) => db.close(resolve));
});

test("Sequelize's rebuilds keep the child rows with foreign keys on, and its dropTable fails", async () => {
  const sequelize = await sequelizeOn(cluster.url);
  const db = cluster.connect();
  await db.exec(`CREATE TABLE post (id INTEGER PRIMARY KEY, title TEXT, old TEXT);
    CREATE TABLE tag (post REFERENCES post (id) ON DELETE CASCADE);
    INSERT INTO post VALUES (1, 'a', 'b'); INSERT INTO tag VALUES (1)`);
  const schema = sequelize.getQueryInterface();
  await schema.changeColumn("post", "title", { type: "TEXT", allowNull: false });
  await schema.renameColumn("post", "title", "name");
  await schema.removeColumn("post", "old");
  await expect(schema.dropTable("post")).rejects.toThrow("FOREIGN KEY");
  const rows = await db.prepare("SELECT post.* FROM tag JOIN post ON post.id = tag.post").all();
  expect(rows).toEqual([{ id: 1, name: "a" }]);
}, 600_000);
