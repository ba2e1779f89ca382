/** SQL and CSV files, through every command and function that runs them. */

import { once } from "node:events";
import { createReadStream, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from "vitest";
import { Database, Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { migrate, tryMigrations } from "../../../src/toolkit/migrate/index.ts";
import { balsa } from "../../cli/in-process.ts";
import { blocksRunBy } from "../../support/documents/guide-blocks.ts";

const MIB = 2 ** 20;
let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  const args = ["--max-transaction-bytes", `${12 * MIB}`];
  cluster = await TestCluster.start({ nodes: 1, args });
  db = cluster.connect({ deadlineMs: 60_000 });
});
afterAll(() => cluster?.stop());
beforeEach(async () => {
  const names = await column("SELECT name FROM sqlite_schema WHERE type = 'table'");
  const drops = names
    .filter((name) => name !== "sqlite_sequence")
    .map((name) => `DROP TABLE ${name};`);
  await db.exec(`${drops.join("")} CREATE TABLE t (n INTEGER PRIMARY KEY)`);
});

const column = (sql: string, on = db) => on.prepare(sql).pluck().all();
const times = (length: number, make: (n: number) => string) =>
  Array.from({ length }, (_, at) => make(at + 1));
const insert = (n: number) => `INSERT INTO t VALUES (${n});`;

function fileWith(name: string, text: string | Buffer): string {
  const path = join(cluster.dir, name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
  return path;
}

/** Runs a command in this process, with a file as its standard input. */
async function withInput(input: string, ...argv: string[]) {
  const file = createReadStream(fileWith("input", input));
  await once(file, "open");
  const stdin = vi.spyOn(process, "stdin", "get").mockReturnValue(file as never);
  try {
    return await balsa(...argv, "--endpoints", cluster.endpoints.join());
  } finally {
    stdin.mockRestore();
    file.destroy();
  }
}

const shell = (input: string) => withInput(input, "shell");

describe.each<[string, typeof shell]>([
  ["balsa shell", shell],
  ["balsa sql -", (input) => withInput(input, "sql", "-")],
  [".read", (input) => shell(`.read ${fileWith("read.sql", input)}`)],
])("%s", (_name, run) => {
  test.each<[string, string, number[], RegExp | null]>([
    ["keeps the statements before an error", "1 2 2 3", [1, 2], /3: SQLITE_CONSTRAINT/],
    [
      "keeps the transactions before a failed one",
      "BEGIN 1 COMMIT BEGIN 2 1 COMMIT 3",
      [1],
      /6: SQLITE_CONSTRAINT.*\nThe transaction from line 4 was rolled back/,
    ],
    ["honours ROLLBACK", "BEGIN 1 ROLLBACK 2", [2], null],
    ["honours savepoints", "SAVEPOINT_a 1 SAVEPOINT_b 2 ROLLBACK_TO_b 3 RELEASE_a", [1, 3], null],
    [
      "honours savepoints with comments",
      "SAVEPOINT/*;*/a 1 SAVEPOINT_b--\n 2 ROLLBACK_TO/**/b 3 RELEASE_a_/*x*/",
      [1, 3],
      null,
    ],
    [
      "rolls back a transaction without COMMIT",
      "1 BEGIN 2",
      [1],
      /2: the input ends before the COMMIT/,
    ],
    [
      "rolls back a savepoint without RELEASE",
      "SAVEPOINT_a 1",
      [],
      /1: the input ends before the COMMIT/,
    ],
  ])("a file %s", async (_what, words, rows, error) => {
    const lines = words
      .split(" ")
      .map((word) => (Number(word) ? insert(Number(word)) : `${word.replaceAll("_", " ")};`));
    const done = await run(lines.join("\n"));
    expect(done).toMatchObject({
      code: error === null ? 0 : 1,
      err: expect.stringMatching(error ?? /^$/),
    });
    expect(await column("SELECT n FROM t")).toEqual(rows);
  });
});

test("a later COMMIT cannot complete a truncated file, unless the transaction began outside it", async () => {
  const truncated = fileWith("read.sql", `BEGIN; ${insert(1)}`);
  expect(await shell(`.read ${truncated}\nCOMMIT;`)).toMatchObject({ code: 1 });
  expect(await shell(`BEGIN;\n.read ${fileWith("read.sql", insert(2))}\nCOMMIT;`)).toMatchObject({
    code: 0,
  });
  expect(await column("SELECT n FROM t")).toEqual([2]);
});

test(".quit ends only the file that it is in, unless it has an error code", async () => {
  const quit = (code: string) =>
    shell(`.read ${fileWith("read.sql", `.quit ${code}\nSELECT 1;`)}\nSELECT 2;`);
  expect(await quit("")).toEqual({ code: 0, out: "2\n", err: "" });
  expect(await quit("3")).toMatchObject({ code: 1, out: "" });
});

test(".tables, .indexes and .schema see the open transaction", async () => {
  const schema = "CREATE TABLE u (a);\nCREATE INDEX i ON u (a);\n";
  const done = await shell(`BEGIN; DROP TABLE t; ${schema}.tables\n.indexes\n.schema\nROLLBACK;`);
  expect(done).toEqual({ code: 0, out: `u\ni\n${schema}`, err: "" });
});

test(".once lasts for a whole line, and does not end the redirection that replaces it", async () => {
  const [first, second] = [fileWith("first", ""), fileWith("second", "")];
  const done = await shell(`.once ${first}\n.output ${second}\nSELECT 1;\nSELECT 2;
.once ${first}\nBEGIN; SELECT 3; SELECT\n4; COMMIT;\nSELECT 5;`);
  expect(done).toEqual({ code: 0, out: "5\n", err: "" });
  expect([first, second].map((file) => readFileSync(file, "utf8"))).toEqual(["3\n4\n", "1\n2\n"]);
});

test(".once before .read receives the file's first result, even after a comment", async () => {
  const target = fileWith("first", "");
  await shell(`.once ${target}\n.read ${fileWith("read.sql", "-- report\n\nSELECT 1;")}`);
  expect(readFileSync(target, "utf8")).toBe("1\n");
});

test("setting a pragma prints a row only if SQLite returns one", async () => {
  const pragmas =
    `auto_vacuum=0 automatic_index=1 main.cache_size(9) cache_spill=1 cell_size_check=1
    checkpoint_fullfsync=0 count_changes=0 encoding=utf8 full_column_names=0 fullfsync=0
    ignore_check_constraints=0 page_size=4096 query_only=0 read_uncommitted=0 recursive_triggers=0
    reverse_unordered_selects=0 short_column_names=1 SYNCHRONOUS=OFF temp_store=2 trusted_schema=1
    busy_timeout=1 journal_mode=WAL synchronous`.split(/\s+/);
  const plain = new Sqlite(":memory:");
  const counts = pragmas.map((pragma) => (plain.pragma(pragma) as unknown[]).length);
  plain.close();
  const done = await shell(pragmas.map((pragma) => `PRAGMA ${pragma};\n.print #\n`).join(""));
  const printed = done.out.split("#\n").map((rows) => rows.split("\n").length - 1);
  expect(printed).toEqual([...counts, 0]);
});

test.each([
  ["PRAGMA legacy_alter_table = ON;", "t"],
  ["BEGIN; PRAGMA legacy_alter_table = ON; COMMIT; PRAGMA legacy_alter_table = OFF;", '"u"'],
])("%s lasts until it is set again", async (pragmas, name) => {
  const done = await shell(`CREATE VIEW v AS SELECT * FROM t; ${pragmas} ALTER TABLE t RENAME TO u;
    PRAGMA legacy_alter_table; SELECT sql FROM sqlite_schema WHERE name = 'v'; DROP VIEW v;`);
  const out = `${Number(name === "t")}\nCREATE VIEW v AS SELECT * FROM ${name}\n`;
  expect(done).toEqual({ code: 0, out, err: "" });
});

test("a temporary table outside a transaction is refused with advice that works in a file", async () => {
  const script = "CREATE TEMP TABLE x (a); SELECT count(*) FROM x;";
  expect((await shell(script)).err).toContain("between BEGIN and COMMIT");
  expect(await shell(`BEGIN; ${script} COMMIT;`)).toEqual({ code: 0, out: "0\n", err: "" });
});

test("balsa sql - prints results and kept changes, and runs no dot commands", async () => {
  const file = `${insert(1)} BEGIN; ${insert(2)} ROLLBACK; ${insert(3)} SELECT max(n) AS n FROM t;`;
  expect((await withInput(file, "sql", "-", "--json")).out).toMatch(
    /^{"n":3}\n{"changes":2,"lastInsertRowid":3,"index":[1-9]\d*}\n$/,
  );
  expect(await withInput(`${insert(4)}\n.print no\n`, "sql", "-")).toEqual({
    code: 1,
    out: "",
    err: expect.stringMatching(/line 2: SQLITE_ERROR.*\nEarlier statements have taken effect/),
  });
});

test("a transaction of more statements than a request holds is atomic, and takes few requests", async () => {
  await db.exec(insert(0));
  const change = (n: number) => `${insert(n)} UPDATE t SET n = -n WHERE n = ${n};`;
  const file = ["BEGIN; DELETE FROM t;", ...times(5_001, change)].join("\n");
  const batch = vi.spyOn(Transaction.prototype, "batch");
  const failed = await withInput(`${file}\n${insert(-1)}\nCOMMIT;`, "sql", "-");
  expect(failed.err).toMatch(/^balsa: line 5003: SQLITE_CONSTRAINT.*\n.* rolled back\n$/);
  expect(await column("SELECT n FROM t")).toEqual([0]);
  batch.mockClear();
  expect(await withInput(`${file}\nCOMMIT;`, "sql", "-")).toMatchObject({
    out: "ok: 10003 rows changed\n",
  });
  expect(batch.mock.calls.length).toBeLessThan(100);
  batch.mockRestore();
});

test("a statement may be nearly as large as a request, on any number of lines", async () => {
  const rows = times(20_000, (n) => `(${n}, 'a; */ b')`).join(",\n");
  const page = `${"a line; of a page ".repeat(6)}\n`.repeat(60_000);
  const file = `CREATE TABLE u (n, text);\nINSERT INTO u VALUES\n${rows};\nINSERT INTO u VALUES (0, '${page}');`;
  expect(await shell(`${file}\nSELECT count(*), max(length(text)) FROM u;`)).toEqual({
    code: 0,
    out: `20001|${page.length}\n`,
    err: "",
  });
  expect((await shell(`SELECT '${"x".repeat(7 * MIB)}';`)).err).toContain("--max-statement-bytes");
});

test("quotes and comments that span lines hide semicolons and dot commands", async () => {
  const lines = [
    "SELECT",
    "'a",
    "'';",
    ".print no",
    "' /* ';",
    "*/ AS [;",
    "'];",
    ".print one",
    "/*",
    ".print no",
    "*/",
    ".print yes",
  ];
  expect(await shell(lines.join("\n"))).toEqual({
    code: 0,
    out: "a\n';\n.print no\n\none\nyes\n",
    err: "",
  });
});

test.each([".tables a b", ".mode csv t", ".schema --indent", ".help me", ".import a b c"])(
  "%s fails rather than ignoring an argument",
  async (command) => {
    const err = expect.stringMatching(/is unexpected|Unknown option/);
    expect(await shell(command)).toEqual({ code: 1, out: "", err });
  },
);

test(".dump prints each table that it names, and fails if one is missing", async () => {
  await db.exec("CREATE TABLE u (a); CREATE TABLE other (a)");
  const { out } = await shell(".print -- two tables\n.dump t U");
  expect(out.match(/-- two tables|(?<=CREATE TABLE )\w+/g)).toEqual(["-- two tables", "t", "u"]);
  expect((await shell(".dump t lost")).err).toContain("there is no table lost");
});

describe("dumps", () => {
  const CHILD =
    "CREATE TABLE child (id INTEGER PRIMARY KEY AUTOINCREMENT, up REFERENCES parent(id));";
  const rows = (quote: string) => `${CHILD}
INSERT INTO ${quote}child${quote} VALUES(1,7);
CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT);
INSERT INTO ${quote}parent${quote} VALUES(7,replace('a\\nb','\\n',char(10)));
DELETE FROM ${quote}sqlite_sequence${quote};
INSERT INTO ${quote}sqlite_sequence${quote} VALUES('child',5);\n`;
  const enclosed = (text: string) =>
    `PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n${text}COMMIT;\n`;
  const D1 = `PRAGMA defer_foreign_keys=TRUE;\n${rows('"')}`;
  const READ =
    "SELECT name || seq FROM (SELECT parent.name FROM child JOIN parent ON up = parent.id), " +
    "(SELECT seq FROM sqlite_sequence)";
  const ADVICE = "sqlite3 new.db < FILE, and then balsa database import NAME new.db";

  test.each([
    ["sqlite3", enclosed(`${rows("")}ANALYZE sqlite_schema;\n`)],
    ["rqlite", enclosed(`${rows('"')}ANALYZE "sqlite_master";\n`)],
    ["Turso", enclosed(rows("").replaceAll("CREATE TABLE", "$& IF NOT EXISTS"))],
    ["D1, between BEGIN and COMMIT,", enclosed(D1)],
  ])(
    "a dump in the format of %s loads with a child row before its parent",
    async (_source, dump) => {
      expect(await shell(dump)).toMatchObject({ code: 0 });
      expect(await column(READ)).toEqual(["a\nb5"]);
    },
  );

  test("a dump from D1 that fails because of its order says how to load it", async () => {
    expect((await shell(D1)).err).toMatch(
      /no such table: main.parent\n.*BEGIN; before a dump from D1/,
    );
  });

  test.each([
    'CREATE VIEW quoted AS SELECT "x" FROM t;',
    'CREATE TRIGGER quoted AFTER UPDATE OF n ON t BEGIN SELECT "x"; END;',
    'CREATE TABLE quoted (a CHECK (a <> "x"));',
  ])("%s has no effect in a file, and the error names the other way in", async (sql) => {
    for (const file of [enclosed(`${sql}\n`), `\nSAVEPOINT a;\n${sql}\nRELEASE a;`, `\n\n${sql}`]) {
      const { err } = await shell(file);
      expect(err).toMatch(/line 3: .*"x" - should this be a string/);
      expect(err).toContain(ADVICE);
      expect(await column("SELECT name FROM sqlite_schema WHERE name = 'quoted'")).toEqual([]);
    }
  });

  test("a view may precede its table, but not hide a string in double quotes that way", async () => {
    const view = 'CREATE VIEW early AS SELECT "a" FROM "late";\n';
    const drop = "DROP VIEW early;";
    for (const wrap of [enclosed, String]) {
      expect(await shell(wrap(view) + drop)).toMatchObject({ code: 0 });
      const done = await shell(`${wrap(`${view}CREATE TABLE late (a);`)}${drop} DROP TABLE late;`);
      expect(done).toMatchObject({ code: 0 });
    }
    expect((await shell(enclosed(`${view}CREATE TABLE late (b);`))).err).toContain(ADVICE);
    expect((await shell(`${view}CREATE TABLE late (b);`)).err).toContain(ADVICE);
    await db.exec(drop);
  });

  test("a view that has compiled is not blamed for a later change of its table", async () => {
    const rebuild = enclosed("DROP TABLE late; CREATE TABLE late (b);");
    const script = `CREATE TABLE late (a); CREATE VIEW early AS SELECT "a" FROM late;\n${rebuild}`;
    expect(await shell(`${script}DROP VIEW early; DROP TABLE late;`)).toMatchObject({ code: 0 });
    expect((await shell('CREATE /* v2 */ VIEW early AS SELECT "a";')).err).toContain(ADVICE);
  });

  test("the error for a dump with an invalid byte advises an import rather than a conversion", async () => {
    const dump = Buffer.concat([
      Buffer.from("SELECT 'é';\n"),
      Buffer.from("SELECT 'é';", "latin1"),
    ]);
    const { err } = await shell(`.read ${fileWith("mixed.sql", dump)}`);
    expect(err).toContain("only if all of it is in another encoding");
    expect(err).toContain(ADVICE);
  });

  test("exec says how to load a dump with statistics", async () => {
    const dump = enclosed("ANALYZE sqlite_schema; INSERT INTO sqlite_stat1 VALUES('t',NULL,'1');");
    await expect(db.exec(dump)).rejects.toThrow(/remove its statements .* or use balsa shell/);
  });

  test("a dump that exceeds a transaction has no effect, and names the flag and the other way in", async () => {
    const large = times(13, () => `INSERT INTO u VALUES('${"x".repeat(MIB)}');\n`).join("");
    const { code, err } = await shell(enclosed(`CREATE TABLE u (text);\n${large}`));
    expect(code).toBe(1);
    expect(err).toContain("--max-transaction-bytes");
    expect(err).toContain(ADVICE);
    expect(await column("SELECT name FROM sqlite_schema WHERE name = 'u'")).toEqual([]);
  });

  test("a dump with a virtual table has no effect, and can be imported as its error says", async () => {
    const dump = enclosed(`${rows("")}PRAGMA writable_schema=ON;
INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)
VALUES('table','box','box',0,'CREATE VIRTUAL TABLE box USING rtree(id, x0, x1)');
CREATE TABLE IF NOT EXISTS "box_rowid"(rowid INTEGER PRIMARY KEY,nodeno);
CREATE TABLE IF NOT EXISTS "box_node"(nodeno INTEGER PRIMARY KEY,data);
INSERT INTO box_node VALUES(1,zeroblob(820));
CREATE TABLE IF NOT EXISTS "box_parent"(nodeno INTEGER PRIMARY KEY,parentnode);
PRAGMA writable_schema=OFF;\n`);
    expect((await shell(dump)).err).toContain(ADVICE);
    expect(await column("SELECT name FROM sqlite_schema WHERE name = 'child'")).toEqual([]);
    const file = join(cluster.dir, "new.db");
    new Sqlite(file).unsafeMode().exec(dump).close();
    expect(await withInput("", "database", "import", "moved", file)).toMatchObject({ code: 0 });
    expect(await column(READ, db.database("moved"))).toEqual(["a\nb5"]);
    expect(await column("SELECT count(*) FROM box", db.database("moved"))).toEqual([0]);
  });
});

describe(".import", () => {
  test("a new table has TEXT columns, and an empty field is NULL unless --no-nulls is given", async () => {
    const file = fileWith("town.csv", 'id,name\n1,\n2,""\n');
    const read = "SELECT quote(name) FROM town WHERE id IN (1, 2);";
    const done = await shell(
      `.import ${file} town\n.import --skip 1 --no-nulls ${file} town\n${read}`,
    );
    expect(done).toEqual({ code: 0, out: "NULL\n''\n''\n''\n", err: "" });
  });

  test.each(["a", "a, a AS b"])(
    "NULL and '' survive an export of the columns %s",
    async (columns) => {
      const file = join(cluster.dir, "out.csv");
      const done =
        await shell(`CREATE TABLE u (a); INSERT INTO u VALUES (NULL), (''), ('x'), (NULL);
.headers on\n.mode csv\n.once ${file}\nSELECT ${columns} FROM u;\n.import ${file} copy`);
      expect(done).toEqual({ code: 0, out: "", err: "" });
      expect(await column("SELECT a FROM copy")).toEqual([null, "", "x", null]);
    },
  );

  test.each([
    [".mode tabs\n.import", ["1,2|3", "4,5"]],
    [".mode list\n.mode box\n.import", ["1,2", "3\t4,5"]],
    [".mode tabs\n.import --csv", ["1", "2|3\t4", "5"]],
  ])("%j splits a line as sqlite3 does", async (command, names) => {
    const file = fileWith("mixed.txt", "1,2|3\t4,5\n");
    expect(await shell(`${command} ${file} u`)).toMatchObject({ code: 0 });
    expect(await column("SELECT name FROM pragma_table_info('u')")).toEqual(names);
  });

  test.each([
    ["a,A,,b", "a_1,A_2,?,b"],
    ['a,a,"",', "a_1,a_2,?_3,?_4"],
    ["a,a,a_1", "a_01,a_02,a_1"],
  ])("the header %s becomes %s, as in sqlite3", async (header, names) => {
    expect((await shell(`.import ${fileWith("names.csv", header)} u`)).err).toContain("renamed");
    expect((await column("SELECT name FROM pragma_table_info('u')")).join()).toBe(names);
  });

  test("an empty line is no row of several columns, but counts in the command to continue", async () => {
    await db.exec("CREATE TABLE u (id INTEGER PRIMARY KEY, name)");
    const file = fileWith("gaps.tsv", "1\ta\n\n\n2\tb\n2\tc\n\n");
    const { err } = await shell(`.mode tabs\n.import ${file} u`);
    expect(err).toContain("gaps.tsv:2: skipping an empty line");
    const [, mode, rest] = /To continue after (.*?): (.*)/.exec(err) ?? [];
    fileWith("gaps.tsv", "1\ta\n\n\n2\tb\n3\tc\n\n");
    expect(await shell(`${mode}\n${rest}`)).toMatchObject({ code: 0 });
    expect(await column("SELECT id || name FROM u")).toEqual(["1a", "2b", "3c"]);
  });

  test("an empty line is neither a header nor a new id", async () => {
    await db.exec("CREATE TABLE u (id INTEGER PRIMARY KEY)");
    await shell(`.import ${fileWith("ids.csv", "5\n7\n\n")} u`);
    expect(await column("SELECT id FROM u")).toEqual([5, 7]);
    await shell(`DROP TABLE u;\n.import ${fileWith("late.csv", "\na,b\n1,2\n")} u`);
    expect(await column("SELECT a || b FROM u")).toEqual(["12"]);
  });

  test("tabs warn of a value that an import would change, and output goes to no program", async () => {
    expect((await shell(`.mode tabs\nSELECT '"a"';`)).err).toContain("use .mode csv");
    expect((await shell(".once |cat")).err).toContain("runs no programs");
  });

  test("long rows are sent in batches that fit in a request", async () => {
    const file = fileWith("long.csv", `text\n${`"${'a ""word"" '.repeat(1_000)}"\n`.repeat(900)}`);
    const batch = vi.spyOn(Database.prototype, "batch");
    expect(await shell(`.import ${file} u`)).toMatchObject({ code: 0 });
    expect(Math.max(...batch.mock.calls.map(([rows]) => rows.length))).toBeLessThan(120);
    expect(batch.mock.calls.length).toBeLessThan(20);
    batch.mockRestore();
    expect(await column("SELECT sum(length(text)) FROM u")).toEqual([900 * 9_000]);
  });

  test("a failed import is undone with its transaction, and otherwise prints the command to continue", async () => {
    const file = fileWith("twice.csv", "n\n1\n2\n2\n4\n");
    const command = `.import --skip 1 ${file} t`;
    expect((await shell(`BEGIN;\n${command}\nCOMMIT;`)).err).toMatch(/twice.csv:4: .*rolled back/s);
    expect(await column("SELECT n FROM t")).toEqual([]);
    const [, rest = ""] = /To continue: (.*)/.exec((await shell(command)).err) ?? [];
    fileWith("twice.csv", "n\n1\n2\n3\n4\n");
    expect(await shell(rest)).toMatchObject({ code: 0 });
    expect(await column("SELECT n FROM t")).toEqual([1, 2, 3, 4]);
  });
});

test("the guide's import of PostgreSQL's CSV keeps NULL, booleans, times and bytes", async () => {
  const blocks = blocksRunBy("docs/guides/moving-data.md", import.meta.url);
  // The guide shows the file as PostgreSQL 15 wrote it.
  const [schema = "", csv = "", script = ""] = blocks.map(({ text }) => text);
  await db.exec(schema);
  const done = await shell(script.replace("customer.csv", fileWith("customer.csv", csv)));
  expect(done).toEqual({ code: 0, out: "", err: "" });
  expect(await db.prepare("SELECT *, unixepoch(joined_at) FROM customer").raw().all()).toEqual([
    [1, 'says "olá",\nand waves', 1, "2026-03-01T11:30:00.250Z", Buffer.of(0, 255, 10), 1772364600],
    [2, "", 0, "1969-12-31T23:59:59.000Z", Buffer.of(), -1],
    [3, null, null, null, null, null],
  ]);
});

test("the SQL of balsa sql can begin with a comment", async () => {
  expect((await withInput("", "sql", `-- the first row\n${insert(1)}`)).code).toBe(0);
  expect(await column("SELECT n FROM t")).toEqual([1]);
});

test("a large script refuses savepoints as a small one does, even alone in a step", async () => {
  const single = cluster.connect({ limits: { statements: 1 }, deadlineMs: 60_000 });
  for (const on of [db, single]) {
    await expect(on.exec(`${insert(1)} SAVEPOINT a; ${insert(2)}`)).rejects.toMatchObject({
      message: expect.stringContaining("SAVEPOINT is not allowed"),
      statementIndex: 1,
    });
  }
  expect(await column("SELECT n FROM t")).toEqual([]);
});

describe.each([{ statements: 10 }, { statementBytes: 400 }, { requestBytes: 500 }])(
  "a script beyond the limit %j",
  (limits) => {
    const rows = times(30, insert).join("\n");
    const FAMILY = `CREATE TABLE child (up REFERENCES t ON DELETE CASCADE); ${insert(0)} INSERT INTO child VALUES (0)`;
    let small: Database;
    beforeAll(() => {
      small = cluster.connect({ limits, deadlineMs: 60_000 });
    });

    test("exec runs it atomically, and reports the failed statement", async () => {
      await expect(small.exec(`BEGIN; ${rows} ${insert(1)} COMMIT`)).rejects.toMatchObject({
        code: "SQLITE_CONSTRAINT_PRIMARYKEY",
        statementIndex: 31,
        sql: "INSERT INTO t VALUES (1)",
      });
      await expect(small.exec(`BEGIN; ${rows}`)).rejects.toThrow("COMMIT is missing");
      const done = await small.exec(`BEGIN; ${rows} COMMIT; SELECT count(*) AS n FROM t`);
      expect(done).toMatchObject({ changes: 30, lastInsertRowid: 30, index: small.seenIndex });
      expect(done.results[32]?.rows).toEqual([{ n: 30 }]);
    });

    test("a transaction continues without any of it after it fails", async () => {
      await small.transaction(async (tx) => {
        await expect(tx.exec(rows + insert(1))).rejects.toMatchObject({ statementIndex: 30 });
        await tx.exec(insert(99));
      });
      expect(await column("SELECT n FROM t")).toEqual([99]);
    });

    test("exec follows its PRAGMA foreign_keys, or refuses it", async () => {
      await db.exec(FAMILY);
      const off = `PRAGMA foreign_keys = OFF; ${rows} DELETE FROM t WHERE n = 0;`;
      await expect(small.exec(off)).rejects.toThrow("FOREIGN KEY");
      const both = `${off} PRAGMA foreign_keys = ON; ${insert(0)}`;
      await expect(small.exec(both)).rejects.toMatchObject({ code: "REFUSED" });
      await small.exec(off + insert(0));
      expect(await column("SELECT up FROM child")).toEqual([0]);
      await small.exec(`DELETE FROM t; ${rows}`);
      expect(await column("SELECT up FROM child")).toEqual([]);
    });

    test("as a migration it is atomic, leaves no orphans, and reports the failed line", async () => {
      await db.exec(FAMILY);
      const folder = dirname(fileWith("migrations/1_rows.sql", `${rows}\n${insert(1)}`));
      for (const run of [tryMigrations, migrate])
        await expect(run(small, folder, { baseline: "none" })).rejects.toThrow(
          "1_rows.sql:31: UNIQUE",
        );
      fileWith("migrations/1_rows.sql", `${rows} DROP TABLE t`);
      await expect(migrate(small, folder, { baseline: "none" })).rejects.toThrow("FOREIGN KEY");
      fileWith("migrations/1_rows.sql", rows);
      expect(await migrate(small, folder, { baseline: "none" })).toEqual(["1_rows"]);
      expect(await column("SELECT count(*) FROM t")).toEqual([31]);
    });
  },
);
