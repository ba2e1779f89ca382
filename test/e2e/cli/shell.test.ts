/** `balsa shell` with a file as its input. */

import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { createReadStream, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { MAIN, RunningCommand, until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";

const home = mkdtempSync(join(tmpdir(), "balsa-shell-"));
let cluster: TestCluster;

beforeAll(async () => {
  // On a busy machine, the 80 MB dump takes longer than the default deadline.
  cluster = await TestCluster.start({ nodes: 1, args: ["--read-deadline-ms", "60000"] });
  await cluster.ready();
});
afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

/** Runs the shell in this process, with a file as its standard input. */
async function shell(input: string | Buffer, { endpoints } = cluster, ...flags: string[]) {
  const path = join(home, "input");
  writeFileSync(path, input);
  const file = createReadStream(path);
  await once(file, "open");
  const stdin = vi.spyOn(process, "stdin", "get").mockReturnValue(file as never);
  try {
    return await balsa("shell", "--endpoints", endpoints.join(","), ...flags);
  } finally {
    stdin.mockRestore();
    file.destroy();
  }
}

test("the shell prints only results, and stops with status 1 at the first error", async () => {
  const done = await shell(
    "CREATE TABLE t (id INTEGER PRIMARY KEY, name);\nINSERT INTO t VALUES (1, 'a;b'),\n(2, NULL);\n" +
      "SELECT * FROM t;\nSELECT\nnope;\nDROP TABLE t;\n",
  );
  expect(done).toEqual({
    code: 1,
    out: "1|a;b\n2|\n",
    err: "balsa: line 5: SQLITE_ERROR: no such column: nope\n",
  });
  expect((await shell(".tables\nSELECT count(*) AS n FROM t")).out).toBe("t\n2\n");
  expect(await shell(".nope\n")).toMatchObject({ code: 1 });
});

test("a script fails on .exit with a non-zero code, or if its output cannot be written in full", async () => {
  expect(await shell(".exit 0\nSELECT nope;")).toMatchObject({ code: 0 });
  expect(await shell(".exit 3\n")).toMatchObject({ code: 1 });
  const command = `ulimit -f 2; exec "$@" shell --url ${cluster.url} > ${join(home, "small")}`;
  const input = "SELECT hex(zeroblob(3000));\nCREATE TABLE after_output (a);\n";
  const done = spawnSync("sh", ["-c", command, "sh", process.execPath, MAIN], {
    input,
    encoding: "utf8",
  });
  expect(done).toMatchObject({ status: 1, stderr: expect.stringContaining("EFBIG") });
  expect((await shell(".tables")).out).not.toContain("after_output");
});

test("the shell executes files with multi-line comments and no final semicolon", async () => {
  const file = join(home, "script.sql");
  writeFileSync(file, "/* one; /\n two */\n.print three\n-- four;\nSELECT /* 4\n5 */\n6");
  expect(await shell(`.read ${file}\nSELECT 7;`)).toEqual({
    code: 0,
    out: "three\n6\n7\n",
    err: "",
  });
  writeFileSync(file, "SELECT 1;\nSELECT\n  nope;\n");
  const failed = await shell(`SELECT 0;\n.read ${file}`);
  expect(failed.err).toBe(`balsa: line 2: ${file}:2: SQLITE_ERROR: no such column: nope\n`);
});

test(".output and .once write results to files and respect .headers", async () => {
  const [all, single] = [join(home, "all.txt"), join(home, "once.csv")];
  const { out } = await shell(
    `.output ${all}\nSELECT 1;\n.print two\n.output\nSELECT 3;\n` +
      `.header on\n.mode csv\n.once ${single}\nSELECT 4 AS n, 5 AS m;\nSELECT 6 AS n;`,
  );
  expect(out).toBe("3\nn\n6\n");
  expect(readFileSync(all, "utf8")).toBe("1\ntwo\n");
  expect(readFileSync(single, "utf8")).toBe("n,m\n4,5\n");
});

test("a shell transaction takes effect on COMMIT, but not on ROLLBACK or at the end of input", async () => {
  await shell("CREATE TABLE u (id INTEGER PRIMARY KEY);");
  const both = await shell(
    "BEGIN;INSERT INTO u VALUES (1);COMMIT;BEGIN;INSERT INTO u VALUES (2);ROLLBACK;\n" +
      "BEGIN;INSERT INTO u VALUES (3);\nSELECT * FROM u;",
  );
  expect(both).toEqual({ code: 1, out: "1\n3\n", err: expect.stringMatching(/before the COMMIT/) });
  expect((await shell("SELECT * FROM u;")).out).toBe("1\n");
  const nested = await shell("BEGIN; INSERT INTO u VALUES (4);\nBEGIN;");
  expect(nested).toMatchObject({ code: 1, err: expect.stringMatching(/within a transaction/) });
  const beside = await shell("BEGIN;\n.dump u");
  expect(beside).toMatchObject({ code: 1, err: expect.stringMatching(/end it first/) });
  expect(await shell("COMMIT;")).toMatchObject({
    code: 1,
    err: expect.stringMatching(/no transaction is active/),
  });
});

test("deletes in the shell do not cascade after PRAGMA foreign_keys = OFF", async () => {
  await shell(
    "CREATE TABLE port (id INTEGER PRIMARY KEY);\nCREATE TABLE ship (port REFERENCES port ON DELETE CASCADE);\n" +
      "INSERT INTO port VALUES (1);\nINSERT INTO ship VALUES (1);",
  );
  const done = await shell("PRAGMA foreign_keys = OFF;\nDELETE FROM port;");
  expect(done).toMatchObject({ code: 0, err: "" });
  expect((await shell(".mode list\nSELECT port FROM ship;")).out).toBe("1\n");
});

test("a table survives a round trip through .dump and .import", async () => {
  await shell(
    "CREATE TABLE v (a TEXT, b REAL, c BLOB); INSERT INTO v VALUES ('it''s', 0.1, x'00ff');",
  );
  const { out } = await shell(".dump v");
  expect(out).toContain(`INSERT INTO "v" VALUES('it''s',0.100000000000000006,X'00FF');`);
  const again = await shell(`DROP TABLE v;\n${out}SELECT a, b, hex(c) FROM v;`);
  expect(again).toMatchObject({ code: 0, out: "it's|0.1|00FF\n" });
  const file = join(home, "people.csv");
  writeFileSync(file, 'name,town\n"Ana ""A""",Faro\nBo,"a,b"\n');
  const added = await shell(`.import --csv --skip 1 ${file} people2\nSELECT 1 AS one;`);
  expect(added.code).toBe(0);
  const show = ".headers on\n.mode csv\nSELECT * FROM people;";
  const imported = await shell(`.import ${file} people\n${show}`);
  expect(imported.out).toBe(readFileSync(file, "utf8"));
});

test("a dump loads into SQLite byte for byte, for any schema and text", async () => {
  const texts = ["610062", "636166E9", "610D0A62", "610D62", "27", "EFBBBF61"];
  const made = await shell(`
    CREATE TABLE gone (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE gone;
    CREATE TABLE sqlitex (a, twice AS (a || a));
    INSERT INTO sqlitex VALUES ${texts.map((hex) => `(CAST(x'${hex}' AS TEXT))`).join()};
    CREATE VIEW commented AS SELECT a FROM sqlitex -- a comment
    ;`);
  expect(made.err).toBe("");
  const { out } = await shell(".dump");
  const select = "SELECT hex(a) FROM commented WHERE typeof(a) = 'text'";
  expect(new Sqlite().exec(out).prepare(select).pluck().all()).toEqual(texts);
  const one = await shell(".dump SQLITEX");
  const again = await shell(`DROP TABLE sqlitex;\n${one.out}${select};`);
  expect(again.out).toBe(`${texts.join("\n")}\n`);
});

test("the shell rejects invalid UTF-8 and preserves carriage returns in strings", async () => {
  const file = join(home, "latin1");
  const latin1 = Buffer.from("SELECT 'a';\nSELECT 'café';\n", "latin1");
  writeFileSync(file, latin1);
  for (const input of [`.import ${file} words`, `.read ${file}`, latin1]) {
    expect(await shell(input)).toMatchObject({
      code: 1,
      err: expect.stringMatching(/line 2 of .* is not UTF-8/),
    });
  }
  expect((await shell(".tables words\r\nSELECT hex('a\r\nb\rc');\r\n")).out).toBe("610D0A620D63\n");
});

test(".dump includes every row of tables with large values or without a rowid", async () => {
  const made = await shell(`
    CREATE TABLE pairs (a PRIMARY KEY, b) WITHOUT ROWID;
    INSERT INTO pairs WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 4100) SELECT x, 0 FROM n;
    CREATE TABLE big (a);
    INSERT INTO big SELECT zeroblob(1000000) FROM pairs LIMIT 40;
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT);
    INSERT INTO counted VALUES (7);
    DELETE FROM counted;`);
  expect(made.err).toBe("");
  const { code, out, err } = await shell(".dump");
  expect({ code, err }).toEqual({ code: 0, err: "" });
  expect(out.match(/^INSERT INTO "big" VALUES\(X'00/gm)).toHaveLength(40);
  expect(new Set(out.match(/^INSERT INTO "pairs" VALUES\(\d+/gm)).size).toBe(4100);
  expect(out).toContain(`INSERT INTO "sqlite_sequence" VALUES('counted',7);`);
});

test(".dump reads a copy if it exceeds the nodes' time limits, and prints the same", async () => {
  await using hasty = await TestCluster.start({ nodes: 1, args: ["--transaction-total-ms", "1"] });
  await using patient = await TestCluster.start({ nodes: 1 });
  const columns = Array.from({ length: 2_000 }, (_, at) => `c${at}`);
  const script = `PRAGMA user_version = 7; PRAGMA application_id = -99;
    CREATE TABLE wide (${columns});
    INSERT INTO wide (rowid, c0, c1999) VALUES (1, 'first', 1.5), (9, x'00', 'last');
    CREATE TABLE keyed (a COLLATE NOCASE, b, PRIMARY KEY (a DESC, b)) WITHOUT ROWID;
    INSERT INTO keyed WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 15000)
      SELECT char(65 + x % 50), x FROM n`;
  for (const each of [hasty, patient]) await each.connect({ deadlineMs: 60_000 }).exec(script);
  const dump = await shell(".dump", hasty);
  expect(dump).toMatchObject({ code: 0, err: "" });
  expect(await shell(".dump", patient)).toEqual(dump);
  const [copy, control] = [dump.out, script].map((sql) => {
    const file = new Sqlite(":memory:").exec(sql);
    const queries = ["SELECT * FROM wide", "SELECT rowid FROM wide", "SELECT * FROM keyed"];
    const pragmas = ["PRAGMA user_version", "PRAGMA application_id"];
    return [...queries, ...pragmas].map((query) => file.prepare(query).raw().all());
  });
  expect(copy).toEqual(control);
  expect((await shell(".dump keyed", patient)).out).not.toContain("user_version");
  const emptied = "DROP TABLE wide; DROP TABLE keyed; PRAGMA user_version = 0;\n";
  expect(await shell(`${emptied}${dump.out}.dump\n`, patient)).toEqual(dump);
});

test(".dump prints main, and then fails if it has left out databases without being told to", async () => {
  await using own = await TestCluster.start({ nodes: 1 });
  const db = own.connect({ deadlineMs: 60_000 });
  await db.exec("CREATE TABLE t (a)");
  await db.databases.create("acme");
  const all = await shell(".dump", own);
  expect(all).toMatchObject({ code: 1, err: expect.stringContaining("not 1 named database") });
  const chosen = { code: 0, out: all.out, err: "" };
  expect(await shell(".dump", own, "--database", "main")).toEqual(chosen);
  expect(await shell(".dump t", own)).toEqual(chosen);
});

test(".import keeps leading zeros, pads or truncates ragged rows and reports the line of a failed row", async () => {
  const file = join(home, "codes.csv");
  writeFileSync(file, "code,name\n007,\n1.50\n3,a,b\n");
  const done = await shell(`.import ${file} codes\nSELECT code, name IS NULL FROM codes;`);
  expect(done).toMatchObject({ code: 0, out: "007|1\n1.50|1\n3|0\n" });
  expect(done.err.split("\n")).toEqual([
    `${file}:3: 1 fields for 2 columns: filling the rest with NULL`,
    `${file}:4: 3 fields for 2 columns: ignoring the extra fields`,
    "",
  ]);
  writeFileSync(file, "1\n2\n2\n");
  const failed = await shell(`CREATE TABLE codes2 (a UNIQUE);\n.import ${file} codes2`);
  expect(failed.err).toMatch(/codes\.csv:3: UNIQUE constraint failed: codes2\.a; 2 rows were/);
});

const inserts = (table: string, count: number, value = (at: number) => `${at}`) =>
  Array.from({ length: count }, (_, at) => `INSERT INTO ${table} VALUES(${value(at + 1)});`);

test("consecutive inserts are batched into shared requests", async () => {
  const before = (await cluster.admin.leader()).lastIndex;
  const done = await shell(["CREATE TABLE many (n);", ...inserts("many", 5_000)].join("\n"));
  expect(done).toEqual({ code: 0, out: "", err: "" });
  expect((await cluster.admin.leader()).lastIndex - before).toBeLessThan(100);
  expect((await shell("SELECT count(*), sum(n = rowid) FROM many;")).out).toBe("5000|5000\n");
});

test.each<[string, string[]]>([
  ["a duplicate", ["CREATE TABLE c (a UNIQUE);", ...inserts("c", 99, (at) => `${at % 70}`)]],
  [
    "a syntax error",
    ["CREATE TABLE c (a);", ...inserts("c", 9, (at) => (at === 5 ? "1 2" : "'a'"))],
  ],
  [
    "a deferred key whose parent comes later",
    [
      "CREATE TABLE c (a PRIMARY KEY, up REFERENCES c DEFERRABLE INITIALLY DEFERRED);",
      ...inserts("c", 4, (at) => `${at}, ${at === 2 ? 3 : "NULL"}`),
    ],
  ],
  [
    "INSERT OR ROLLBACK in a transaction",
    [
      "CREATE TABLE c (a UNIQUE);",
      "BEGIN;",
      ...inserts("c", 5),
      "INSERT OR ROLLBACK INTO c VALUES(2);",
      "INSERT INTO c VALUES(9);",
      "COMMIT;",
    ],
  ],
  [
    "a duplicate after last_insert_rowid()",
    [
      "CREATE TABLE c (a UNIQUE);",
      ...inserts("c", 3, (at) => `${at + 9}`),
      "INSERT INTO c VALUES(last_insert_rowid());",
      ...inserts("c", 4),
    ],
  ],
])(
  "a script with %s leaves the same data as in SQLite and reports the line",
  async (_what, lines) => {
    const control = new Sqlite();
    let expected = "";
    for (const [at, line] of lines.entries()) {
      try {
        control.exec(line);
      } catch (error) {
        const { code, message } = error as InstanceType<typeof Sqlite.SqliteError>;
        expected = `balsa: line ${at + 1}: ${code}: ${message}\n`;
        break;
      }
    }
    if (lines.includes("BEGIN;")) expected += "The transaction from line 2 was rolled back\n";
    expect(await shell(lines.join("\n"))).toMatchObject({ code: 1, err: expected });
    const rows = control.prepare("SELECT a FROM c ORDER BY rowid").pluck().all();
    const { out } = await shell("SELECT a FROM c ORDER BY rowid; DROP TABLE c;");
    expect(out).toBe(rows.map((a) => `${a}\n`).join(""));
  },
);

test("a dump larger than a log entry takes effect completely or not at all", async () => {
  const rows = inserts("huge", 100, (at) => `${at}, '${"x".repeat(90_000)}'`).join("\n");
  const table = "CREATE TABLE IF NOT EXISTS huge (id INTEGER PRIMARY KEY, text);";
  const dump = (end: string) =>
    shell(`PRAGMA foreign_keys=OFF;\nBEGIN;\n${table}\n${rows}\n${end}`);
  expect((await dump("INSERT INTO huge VALUES(1, 'twice');\nCOMMIT;")).err).toMatch(/UNIQUE/);
  expect((await shell(".tables huge")).out).toBe("");
  expect(await dump("COMMIT;")).toEqual({ code: 0, out: "", err: "" });
  expect((await shell("SELECT count(*) FROM huge; DROP TABLE huge;")).out).toBe("100\n");
});

test("inserts from an open pipe are executed, and Ctrl-C reports how many have run", async () => {
  const command = new RunningCommand(["shell", "--endpoints", cluster.endpoints.join()], "pipe");
  command.child.stdin?.write(["CREATE TABLE piped (n);", ...inserts("piped", 3), ""].join("\n"));
  await until(
    async () => (await shell("SELECT count(*) FROM piped;")).out === "3\n",
    () => `the rows have not arrived: ${command.err}`,
  );
  command.child.kill("SIGINT");
  expect((await command.ended).code).toBe(1);
  expect(command.err).toBe(
    "balsa: line 5: interrupted; the 4 statements before this one were executed\n",
  );
});

test.each([
  "SELECT 'O'Brien';\nSELECT 2;",
  "CREATE TRIGGER never AFTER INSERT ON t BEGIN SELECT 2;\nSELECT 3;",
  "/* open\nSELECT 2;",
])("input that ends inside a statement is an error: %j", async (rest) => {
  expect(await shell(`.bail on\n# it's a comment\nSELECT 1;\n${rest}`)).toEqual({
    code: 1,
    out: "1\n",
    err: expect.stringMatching(/^balsa: line 4: the statement is not terminated/),
  });
});

test("closing the output stops a script with status 1 and rolls back its transaction", async () => {
  const command = new RunningCommand(["shell", "--endpoints", cluster.endpoints.join()], "pipe");
  const rows = inserts("cut", 90).join("\n");
  command.child.stdout?.destroy();
  command.child.stdin?.write(`BEGIN;\nCREATE TABLE cut (a);\n${rows}\n.print unread\n`);
  expect((await command.ended).code).toBe(1);
  expect(command.err).toMatch(/the output was closed: .*rolled back/s);
  expect((await shell(".tables cut")).out).toBe("");
});

test("a dump may contain statistics and sequences, but not virtual tables", async () => {
  const done = await shell(`BEGIN;
    CREATE TABLE analyzed (id INTEGER PRIMARY KEY AUTOINCREMENT);
    ANALYZE sqlite_schema;
    INSERT INTO sqlite_stat1 VALUES('analyzed',NULL,'1');
    PRAGMA writable_schema=ON;
    CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
    DELETE FROM sqlite_sequence;
    INSERT INTO sqlite_sequence VALUES('analyzed',7);
    PRAGMA writable_schema=OFF;
    COMMIT;
    INSERT INTO analyzed DEFAULT VALUES RETURNING id;
    INSERT INTO sqlite_schema VALUES('table','f','f',0,'CREATE VIRTUAL TABLE f USING fts5(x)');`);
  expect(done).toEqual({
    code: 1,
    out: "8\n",
    err: expect.stringMatching(
      /^Skipped the query planner statistics.*\nbalsa: line 12: the dump creates virtual/,
    ),
  });
});

test("EXPLAIN needs no values for parameters, even in a transaction that writes", async () => {
  const explain = "EXPLAIN QUERY PLAN UPDATE planned SET a = ? WHERE a = :a;\n";
  const { out } = await shell(`BEGIN;\nCREATE TABLE planned (a);\n${explain}COMMIT;\n${explain}`);
  expect(out).toBe("QUERY PLAN\n`--SCAN planned\n".repeat(2));
});

test("a query plan is printed as a tree", async () => {
  const { out } = await shell("EXPLAIN QUERY PLAN SELECT 1 UNION ALL SELECT 2;");
  expect(out).toBe(
    "QUERY PLAN\n`--COMPOUND QUERY\n   |--LEFT-MOST SUBQUERY\n   |  `--SCAN CONSTANT ROW\n" +
      "   `--UNION ALL\n      `--SCAN CONSTANT ROW\n",
  );
});
