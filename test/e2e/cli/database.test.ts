/** `balsa database`, and the other commands with `--database`. */

import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import type { SpaceUsage } from "../../../src/client/database/table-sizes.ts";
import type { Database } from "../../../src/client/index.ts";
import { quoteName } from "../../../src/model/tokenizer.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { killAll, MAIN, RunningCommand } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";
import { Terminal } from "../../cli/terminal.ts";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect({ deadlineMs: 60_000 });
});
beforeEach(async () => {
  await cluster.reset();
  await db.databases.create("acme");
});
afterAll(async () => {
  killAll();
  await cluster.stop();
});

const run = (...argv: string[]) => balsa(...argv, "--url", cluster.url);

function fileWith(name: string, text: string): string {
  const path = join(cluster.dir, name);
  mkdirSync(join(path, ".."), { recursive: true });
  writeFileSync(path, text);
  return path;
}

test("each command acts on the database in --database or in the URL, and not on main", async () => {
  const acme = db.database("acme");
  const inAcme = async (...argv: string[]) => {
    const done = await run(...argv, "--database", "acme");
    expect(done).toMatchObject({ code: 0 });
    return done.out;
  };
  fileWith("one/0001_t.sql", "CREATE TABLE t (n)");
  await inAcme("migrate", "up", "--dir", join(cluster.dir, "one"));
  await inAcme("sql", "INSERT INTO t VALUES (1)");
  await inAcme("sql", "INSERT INTO t VALUES (2)");
  const shell = new RunningCommand(["shell", "--url", `${cluster.url}/acme`], "pipe");
  shell.child.stdin?.end("BEGIN; INSERT INTO t VALUES (3); COMMIT;\n");
  expect(await shell.ended).toMatchObject({ code: 0 });
  await acme.blob.write("logo", Buffer.of(1));
  await new Jobs(acme).add("mail", null);
  expect(await inAcme("blob", "list")).toContain("logo");
  expect(await inAcme("jobs", "list")).toContain("mail");
  expect(await acme.sql`SELECT n FROM t`.raw()).toEqual([[1], [2], [3]]);
  expect(await db.sql`SELECT name FROM sqlite_schema`).toEqual([]);
});

test("balsa database size counts all rows, and attributes every page to its table", async () => {
  const acme = db.database("acme");
  const odd = 'É "x"\n\'%';
  await acme.exec(`
    CREATE TABLE big (id INTEGER PRIMARY KEY AUTOINCREMENT, code TEXT UNIQUE, body);
    CREATE INDEX even ON BIG (code) WHERE id % 2 = 0;
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
    INSERT INTO big SELECT i, printf('%050d', i), zeroblob(iif(i % 100, 10, 50000)) FROM n;
    CREATE TABLE ${quoteName(odd)} (code PRIMARY KEY) WITHOUT ROWID;
    INSERT INTO ${quoteName(odd)} SELECT code FROM big LIMIT 2000;
    CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f SELECT code FROM big LIMIT 10;
    CREATE VIRTUAL TABLE f_x USING rtree(id, a, b);
    CREATE TABLE f_notes (a);
    CREATE TABLE gone AS SELECT zeroblob(100000) AS a; CREATE VIEW broken AS SELECT * FROM gone;
    ANALYZE; DROP TABLE gone`);
  const size: SpaceUsage = JSON.parse((await run("database", "size", "acme", "--json")).out);
  const found = size.tables.map(({ name, kind, rows, parts }) => {
    return [name, kind, rows, parts.map((part) => part.name).sort()];
  });
  expect(found).toEqual([
    ["big", "table", 3_000, ["even", "sqlite_autoindex_big_1"]],
    [odd, "table", 2_000, []],
    ["f", "virtual", null, ["f_config", "f_content", "f_data", "f_docsize", "f_idx"]],
    ["f_x", "virtual", null, ["f_x_node", "f_x_parent", "f_x_rowid"]],
    ["f_notes", "table", 0, []],
  ]);
  expect(size.tables[0]?.parts.map(({ rows }) => rows)).toEqual([3_000, 1_500]);
  const pages = acme.prepare("SELECT sum(pgsize) FROM dbstat WHERE name = ?").pluck();
  for (const { name, bytes } of size.tables.flatMap((table) => [table, ...table.parts]))
    expect(bytes, name).toBe((await pages.get(name)) ?? 0);
  expect(size.freeBytes).toBeGreaterThan(90_000);
  expect(size.internalBytes).toBeGreaterThan(0);
  expect(size.internalBytes).toBeLessThan(64 * 1024);

  const { out } = await run("database", "size", "acme");
  expect(out).toMatch(
    /^NAME +KIND +ROWS +SIZE +TOTAL +SHARE\nbig +table +3,000 .* \d+%\n {2}sqlite_/,
  );
  expect(out.trimEnd().split("\n")).toHaveLength(19);
  expect((await run("database", "size")).out).toMatch(/^NAME.*\n\(Balsa and SQLite\)/);
  expect((await run("database", "size", "missing")).code).not.toBe(0);
});

test("balsa setting changes and shows the setting of one database", async () => {
  const out = "foreign_keys is off in database acme on all nodes\n";
  expect(await run("setting", "foreign_keys", "off", "--database", "acme")).toMatchObject({
    code: 0,
    out,
  });
  expect((await run("setting", "foreign_keys", "--database", "acme")).out).toBe(out);
  expect((await run("setting", "foreign_keys")).out).toBe("foreign_keys is on on all nodes\n");
  const pragma = "PRAGMA recursive_triggers = ON";
  await expect(db.database("acme").exec(pragma)).rejects.toThrow(/ on --database acme$/);
  await expect(db.exec(pragma)).rejects.toThrow(/ on$/);
  const orphan =
    "CREATE TABLE t (id INTEGER PRIMARY KEY, parent REFERENCES t); INSERT INTO t VALUES (1, 2)";
  await db.database("acme").exec(orphan);
  await expect(db.exec(orphan)).rejects.toThrow("FOREIGN KEY");
  const unknown = await run("setting", "foreign_keys", "off", "--database", "beta");
  expect(unknown).toMatchObject({ code: 1, err: expect.stringContaining("NO_SUCH_DATABASE") });
  const user = await run("setting", "user.ana", "off", "--database", "acme");
  expect(user).toMatchObject({ code: 1, err: expect.stringContaining("whole cluster") });
});

test("balsa database limit changes only the given limits, which the next reset removes", async () => {
  await run("database", "limit", "--default", "--max-bytes", "2MiB", "--read-only", "on");
  await run(
    "database",
    "limit",
    "acme",
    "--protected",
    "on",
    "--max-bytes",
    "5",
    "--read-only",
    "off",
  );
  expect((await run("database", "limit", "acme", "--max-bytes", "default")).out).toMatch(
    /max-bytes +2097152 \(default\)\n.*\nread-only +off\nprotected +on\n/,
  );
  expect((await run("database", "drop", "acme", "--yes")).err).toContain("--protected off");
  await expect(db.databases.limits("beta")).rejects.toMatchObject({ code: "NO_SUCH_DATABASE" });
  await run("database", "limit", "acme", "--write-ms", "50");
  const endless =
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n FROM c) SELECT max(n) FROM c";
  await expect(db.database("acme").exec(`CREATE TABLE t AS ${endless}`)).rejects.toMatchObject({
    facts: { limit: "writeMs", value: "50" },
  });
  await cluster.reset();
  expect(await db.databases.limits("*")).toEqual({});
});

test("an imported database keeps its rowids, and can return its free pages", async () => {
  const file = fileWith("plain.db", "");
  new Sqlite(file).exec("CREATE TABLE t (n); INSERT INTO t (rowid) VALUES (7)").close();
  await run("database", "import", "imported", file);
  const { sql } = db.database("imported");
  expect([await sql`SELECT rowid FROM t`.raw(), await sql`PRAGMA auto_vacuum`.raw()]).toEqual([
    [[7]],
    [[2]],
  ]);
});

test("the list has each database's state, size and load, and activity names its database", async () => {
  await db.databases.create("busy");
  await db.database("busy").transaction(async (tx) => {
    await tx.sql`CREATE TABLE t AS SELECT zeroblob(1.2e6)`.run();
    expect((await run("activity")).out).toMatch(/ busy +CREATE TABLE/);
  });
  await db.databases.setLimits("busy", { readOnly: true, maxBytes: 2 ** 22 });
  expect((await run("database", "list", "--long")).out).toMatch(
    /\nacme +ok +\d+ KiB +- .*\nbusy +read-only +[12]\.\d MiB +4.0 MiB .*\n$/,
  );
  const loads = async () =>
    (await db.databases.status({ prefix: "b" })).map((one) => [
      one.readsPerSecond > 0,
      one.writesPerSecond > 0,
    ]);
  expect(await loads()).toEqual([[false, true]]);
  await db.database("busy").sql`SELECT 1`.get();
  expect(await loads()).toEqual([[true, true]]);
});

test("balsa database drop deletes nothing until the user has typed the name", async () => {
  expect(await run("database", "drop", "acme")).toMatchObject({
    code: 2,
    err: expect.stringContaining("--yes"),
  });
  const answer = async (text: string) => {
    const terminal = new Terminal([process.execPath, MAIN, "database", "drop", "acme"], {
      BALSA_URL: cluster.url,
    });
    await terminal.shows(/Type acme to confirm: /);
    terminal.type(text);
    return [await terminal.ended, await db.databases.list()];
  };
  expect(await answer("y\n")).toEqual([1, ["acme"]]);
  expect(await answer("\x04")).toEqual([1, ["acme"]]);
  expect(await answer("acme\n")).toEqual([0, []]);
});

test("balsa migrate --all lists the databases that fail, and resumes", async () => {
  for (const name of ["t-a", "t-b"]) await db.databases.create(name);
  await db.database("t-a").exec("CREATE TABLE t (n)");
  fileWith("all/0001_t.sql", "CREATE TABLE t (n)");
  const flags = ["--all", "--prefix", "t-", "--dir", join(cluster.dir, "all")];
  expect(await run("migrate", ...flags)).toEqual({
    code: 1,
    out: "t-b: 0001_t: applied\ndatabases: 1 migrated, 0 up to date, 1 failed\n",
    err: expect.stringMatching(
      /^t-a: .*has tables \(t\), but no migration history.*\n.*run the command again/,
    ),
  });
  fileWith("all/0002_u.sql", "CREATE TABLE u (n)");
  expect(await run("migrate", "up", "--baseline", "0001_t", ...flags)).toEqual({
    code: 0,
    out: "t-a: 0002_u: applied\nt-b: 0002_u: applied\ndatabases: 2 migrated, 0 up to date, 0 failed\n",
    err: "",
  });
  expect((await run("database", "list", "--prefix", "t-", "--json")).out).toMatch(
    /^{"name":"t-a",.*\n{"name":"t-b",.*\n$/,
  );
});
