/** Data comes back exactly as it left, on every path that takes it out and puts it back. */

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { type Database, Real } from "../../../src/client/index.ts";
import { quoteName } from "../../../src/model/tokenizer.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa, balsaWithInput } from "../../cli/in-process.ts";
import {
  exactContent,
  type Feature,
  type OddDatabase,
  oddDatabase,
  type Readable,
} from "../../support/data/odd-database.ts";
import { cases, seed } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";

/** A generated database, which is in the cluster and, written by better-sqlite3, in `file`. */
interface Source extends OddDatabase {
  readonly name: string;
  readonly file: string;
  /** An unused name, for a database or a file. */
  readonly copy: string;
}

type Table = OddDatabase["tables"][number];

interface Path {
  readonly name: string;
  /** What the documents say that this path cannot carry. */
  readonly without?: readonly Feature[];
  /** Returns the database in which the data has arrived. */
  travel(source: Source): Promise<Readable>;
}

const PATHS: readonly Path[] = [
  {
    name: ".dump and balsa shell",
    without: ["virtual tables"],
    async travel({ name, copy }) {
      await db.databases.create(copy);
      await shell(copy, await shell(name, ".dump"));
      return db.database(copy);
    },
  },
  {
    name: ".dump and sqlite3",
    without: ["virtual tables", "CR LF in the schema"],
    async travel({ name, copy }) {
      expect(sqlite3(copy, await shell(name, ".dump"))).toBe("");
      return open(copy);
    },
  },
  {
    name: "CSV and .import",
    without: [
      ...(["virtual tables", "odd table names", "gaps in rowids", "counters", "blobs"] as const),
      ...(["invalid UTF-8", "values of another type than their column"] as const),
    ],
    async travel({ name, copy, tables }) {
      const csv = (table: string) => join(home, `${copy}-${table}.csv`);
      const selects = tables.map(
        ({ name, columns }) => `.once ${csv(name)}\nSELECT ${columns} FROM ${name} NOT INDEXED;\n`,
      );
      await shell(name, `.mode csv\n${selects.join("")}`);
      const imports = tables.map(({ name }) => `.import ${csv(name)} ${name}\n`);
      await db.databases.create(copy);
      await shell(copy, (await shell(name, ".schema")) + imports.join(""));
      return db.database(copy);
    },
  },
  {
    name: "export",
    async travel({ name, copy }) {
      await run("export", join(home, copy), "--database", name);
      return open(copy);
    },
  },
  {
    name: "database import",
    async travel({ file, copy }) {
      await run("database", "import", copy, file);
      return db.database(copy);
    },
  },
  {
    name: "a fork",
    async travel({ name, copy }) {
      await run("database", "create", copy, "--from", name);
      return db.database(copy);
    },
  },
  {
    name: "a rewind",
    async travel({ name, copy }) {
      const { index } = await db.database(name).exec("DELETE FROM search");
      await run("database", "rewind", name, "--before", `${index}`, "--as", copy);
      return db.database(copy);
    },
  },
  ...Object.entries({
    DELETE: ({ name }: Table) => `DELETE FROM ${quoteName(name)}`,
    UPDATE: ({ name, columns }: Table) =>
      `UPDATE ${quoteName(name)} SET ${columns.filter((one) => one !== "id").map((one) => `${one} = 1`)}`,
  }).map(
    ([verb, mistakeIn]): Path => ({
      name: `${verb} and database undo`,
      // An insert rewrites the generated values of sqlite_sequence, as in SQLite.
      without: ["counters"],
      async travel({ name, tables }) {
        // An undo refuses the last table, whose rows nothing identifies.
        const lost = [...tables.slice(0, -1), { name: "search", columns: ["body"] }];
        await db.database(name).batch(lost.map((table) => ({ sql: mistakeIn(table) })));
        const names = lost.map((table) => table.name);
        // Nothing proves that a changed row of a virtual table is still the same.
        const trust = verb === "UPDATE" ? ["--trust-ids"] : [];
        const flags = ["--yes", ...trust, "--url", cluster.url, "--"];
        const write = `${db.database(name).seenIndex}`;
        const { code, err } = await balsa("database", "undo", ...flags, name, write, ...names);
        expect(code, err).toBe(0);
        return db.database(name);
      },
    }),
  ),
];

const home = mkdtempSync(join(tmpdir(), "balsa-round-trip-"));
let cluster: TestCluster;
let db: Database;
let count = 0;

beforeAll(async () => {
  mkdirSync(join(home, "archive"));
  cluster = await TestCluster.start({ nodes: 1, args: ["--archive", `file://${home}/archive`] });
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.archived((await db.exec("CREATE TABLE first (a)")).index);
});
afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

async function run(...argv: string[]): Promise<void> {
  const { code, err } = await balsa(...argv, "--url", cluster.url);
  expect(code, err).toBe(0);
}

function tryShell(database: string, input: string) {
  return balsaWithInput(input, "shell", "--database", database, "--url", cluster.url);
}

async function shell(database: string, input: string): Promise<string> {
  const { code, out, err } = await tryShell(database, input);
  expect(code, err).toBe(0);
  return out;
}

function sqlite3(file: string, input: string): string {
  return execFileSync("sqlite3", ["-batch", join(home, file)], { input, encoding: "utf8" });
}

function open(file: string): Sqlite.Database {
  const opened = new Sqlite(join(home, file));
  onTestFinished(() => void opened.close());
  return opened;
}

const NUMBERS = Array.from({ length: cases(20, 2) }, (_, at) => seed * 1_000 + at);

test.each(PATHS.flatMap((path) => NUMBERS.map((number) => [number, path.name, path] as const)))(
  "database %i keeps its types and bytes through %s",
  async (number, _name, { without, travel }) => {
    const generated = oddDatabase(randomOf(number), without);
    const name = `source-${count++}`;
    const control = open(name);
    control.transaction(() => {
      for (const { sql, args } of generated.statements)
        control.prepare(sql).run(args.map((arg) => (arg instanceof Real ? arg.value : arg)));
    })();
    await db.databases.create(name);
    await db.database(name).batch(generated.statements);
    const arrived = await travel({ ...generated, name, file: control.name, copy: `copy-${count}` });
    expect(await exactContent(arrived)).toEqual(await exactContent(control));
  },
);

/** Imports a file whose schema was changed by `edits`, as no statement could in a cluster. */
async function importEdited(schema: string, edits: string): Promise<string> {
  const name = `edited-${count++}`;
  const file = open(name).unsafeMode();
  file.exec(`${schema}; PRAGMA writable_schema = ON; ${edits}`);
  await run("database", "import", name, file.name);
  return name;
}

/** Whether SQLite ignores what follows a definition. Newer versions reject such a schema. */
function ignoresTails(): boolean {
  const file = open(`tail-${count++}`).unsafeMode();
  file.exec(`CREATE TABLE t (a); PRAGMA writable_schema = ON;
    UPDATE sqlite_schema SET sql = sql || '; SELECT 1'; PRAGMA writable_schema = RESET`);
  try {
    return file.prepare("SELECT * FROM t").reader;
  } catch (error) {
    expect(`${error}`).toContain("malformed database schema");
    return false;
  }
}

test("a dump replaces the blob view of 0.4.0, which gives NULL for a large blob", async () => {
  const name = await importEdited(
    `CREATE TABLE db_blob (id, name, type, size, content); CREATE TABLE db_blob_chunk (content, part, data);
    INSERT INTO db_blob VALUES (1, 'large', NULL, 7000000, 1); INSERT INTO db_blob_chunk VALUES (1, 0, x'0102');
    CREATE VIEW db_blob_value AS SELECT CASE WHEN size <= 6291456 THEN x'' END AS data FROM db_blob;
    CREATE TRIGGER own INSTEAD OF DELETE ON db_blob_value BEGIN DELETE FROM db_blob; END`,
    "",
  );
  const uses =
    "SELECT hex(data) FROM db_blob_value; DELETE FROM db_blob_value; SELECT count(*) FROM db_blob;";
  expect(sqlite3(`${name}-copy`, (await shell(name, ".dump")) + uses)).toBe("0102\n0\n");
});

test.each([".dump", ".schema"])("no schema text in %s becomes a command", async (command) => {
  const tails = `
    UPDATE sqlite_schema SET sql = sql || ';\n.print injected\n' WHERE name IN ('t', 'v_star');
    UPDATE sqlite_schema SET sql = sql || '; SELECT ''injected''' WHERE name = 'v_half';`;
  const name = await importEdited(
    `CREATE TABLE t (print); INSERT INTO t VALUES (6);
    CREATE TABLE pragma_table_xinfo (name);
    CREATE VIEW v_go AS SELECT\n  GO -- a table\n.print AS injected FROM t AS go;
    CREATE VIEW v_half AS SELECT print\n/\n.5 FROM t;
    CREATE VIEW v_open AS SELECT 1; CREATE VIEW v_line AS SELECT 2; CREATE VIEW v_nul AS SELECT 3;
    CREATE VIEW v_star AS SELECT '*/;\n.print injected\n'`,
    `${ignoresTails() ? tails : ""}
    UPDATE sqlite_schema SET sql = sql || ' /* open' WHERE name = 'v_open';
    UPDATE sqlite_schema SET sql = sql || ' -- line' WHERE name = 'v_line';
    UPDATE sqlite_schema SET sql = sql || ' -- ' || char(0) || '\n, 4' WHERE name = 'v_nul'`,
  );
  const { out, err } = await tryShell(name, command);
  expect(err).toMatch(/^(warning: the definition of v_(go|half) has a line .*\n){2}$/);
  const row = command === ".dump" ? "" : "INSERT INTO t VALUES (6);";
  const input = `${out}${row}SELECT * FROM v_go, v_half, v_open, v_line, v_nul, v_star;`;
  const expected = "6|12.0|1|2|3|*/;\n.print injected\n\n";
  expect(sqlite3(`${name}-copy`, input)).toBe(expected);
  await db.databases.create(`${name}-copy`);
  expect(await shell(`${name}-copy`, input)).toBe(expected);
});

test.each([
  ["is not UTF-8", "sql || ' -- ' || CAST(x'e9' AS TEXT)"],
  ["is not a plain CREATE statement", "replace(sql, 'CREATE ', 'CREATE ' || char(65279))"],
  ["is not a plain CREATE statement", "replace(sql, '1', '$a')"],
])("a dump refuses a definition that %s: %s", async (reason, sql) => {
  const name = await importEdited(
    "CREATE TABLE t (a); CREATE TRIGGER odd AFTER INSERT ON t BEGIN SELECT 1; DELETE FROM t; END",
    `UPDATE sqlite_schema SET sql = ${sql} WHERE name = 'odd'`,
  );
  const err = expect.stringContaining(`odd cannot be written as SQL: its definition ${reason}`);
  expect(await tryShell(name, ".dump")).toEqual({ code: 1, out: "", err });
});

test("an import refuses a table that compacting the file would drop", async () => {
  const imported = importEdited("CREATE TABLE t (a)", "UPDATE sqlite_schema SET type = 'TABLE'");
  await expect(imported).rejects.toThrow("t has the unknown type TABLE");
});

test("a dump refuses full-text tables, and converts UTF-16 unless it is invalid", async () => {
  const name = await importEdited(
    `PRAGMA encoding = 'UTF-16be'; CREATE TABLE é (a); INSERT INTO é VALUES (char(65279, 26481));
    CREATE TABLE half (a); INSERT INTO half VALUES (CAST(x'd8000041' AS TEXT));
    CREATE VIRTUAL TABLE search USING fts5(body)`,
    "",
  );
  expect(await shell(name, ".dump é")).toContain(`INSERT INTO "é" VALUES('\ufeff東');`);
  expect((await tryShell(name, ".dump half")).err).toContain("not valid UTF-16");
  const err = expect.stringContaining("virtual tables cannot be written as SQL");
  expect(await tryShell(name, ".dump")).toEqual({ code: 1, out: "", err });
});

test("a name cannot forge a line of a list or an error, or control the terminal", async () => {
  const name = `names-${count++}`;
  const table = '"a\nbalsa: b\x1b[2J"';
  const shown = "a\\nbalsa: b\\u001b[2J";
  await db.databases.create(name);
  await db.database(name).exec(`CREATE TABLE ${table} (c NOT NULL)`);
  const { out, err } = await tryShell(name, `.tables\nINSERT INTO ${table} VALUES (NULL);`);
  expect(out).toBe(`${shown}\n`);
  expect(err.split("\n")).toEqual([expect.stringContaining(`failed: ${shown}.c`), ""]);
});

test("rows in a pipe keep the type and the digits of every number", async () => {
  const select = "SELECT 1 a, 1.0 b, -0.0 c, -9e999 d, 9223372036854775807 e, 5e-324 f";
  const json = '{"a":1,"b":1.0,"c":-0.0,"d":-9e999,"e":9223372036854775807,"f":5e-324}\n';
  expect((await balsa("sql", select, "--json", "--url", cluster.url)).out).toBe(json);
  const script = `.mode jsonl\n${select};\nBEGIN; ${select}; COMMIT;`;
  expect(await shell("main", script)).toBe(json + json);
});
