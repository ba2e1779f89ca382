/** Tests which files in a folder are applied, ignored or refused, given a database's history. */

import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { splitStatements } from "../../../src/model/tokenizer.ts";
import type { History } from "../../../src/toolkit/migrate/history.ts";
import { readMigrations } from "../../../src/toolkit/migrate/migration-files.ts";
import { Plan } from "../../../src/toolkit/migrate/plan.ts";

type Files = { readonly [path: string]: string | Buffer };

const UP = "CREATE TABLE t (a)";
const DOWN = "DROP TABLE t";
const CENTS = "UPDATE t SET a = a * 100";
const NO_HISTORY = { applied: [], toolRows: [], tables: [], schema: "", isDrizzleUnnamed: false };
const before = process.cwd();
let folder = "";

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), "balsa-migration-files-"));
});

afterEach(() => {
  process.chdir(before);
  rmSync(folder, { recursive: true });
});

/** Replaces the content of the folder. */
function write(files: Files): void {
  rmSync(folder, { recursive: true });
  mkdirSync(folder);
  for (const [path, content] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, path)), { recursive: true });
    writeFileSync(join(folder, path), content);
  }
}

/** Returns files that all have different statements. */
function named(...paths: string[]): Files {
  return Object.fromEntries(paths.map((path) => [path, `SELECT '${path}'`]));
}

function journal(...tags: string[]): Files {
  const entries = tags.map((tag, at) => ({ tag, when: at + 1 }));
  return { "meta/_journal.json": JSON.stringify({ entries }) };
}

async function planOf(history: Partial<History> = {}, baseline?: string): Promise<Plan> {
  return new Plan(await readMigrations(folder), { ...NO_HISTORY, ...history }).toRun({ baseline });
}

async function pending(history?: Partial<History>, baseline?: string): Promise<string[]> {
  return (await planOf(history, baseline)).pending.map(({ name }) => name);
}

/** Returns the history of a database to which these files were applied whole, in this order. */
async function historyOf(files: Files): Promise<Partial<History>> {
  const applied = [];
  for (const [path, content] of Object.entries(files)) {
    write({ "1.sql": content });
    const checksum = (await readMigrations(folder)).migrations[0]?.checksums.at(-1) ?? "";
    applied.push({ name: path.replace(/\.sql$/, ""), checksum, appliedAt: "2026-01-05T12:00:00Z" });
  }
  return { applied, tables: ["t"] };
}

describe("files", () => {
  test("migrations are found regardless of the working directory", async () => {
    write(named("1_a.sql", "2_b/migration.sql"));
    process.chdir(folder);
    for (const given of [folder, `${folder}/`, ".", "././"]) {
      const { migrations } = await readMigrations(given);
      expect(migrations.map(({ name }) => name)).toEqual(["1_a", "2_b"]);
    }
  });

  test.for([
    [["1_a.up.sql", "1_a.DOWN.sql"], ["1_a.up"]],
    [
      ["1.do.a.sql", "1.undo.a.sql", "2.undo.sql", "3.do.undo.sql"],
      ["1.do.a", "3.do.undo"],
    ],
    [
      ["1-a-up.sql", "1-a-down.sql", "2_up_b.sql", "2_down_b.sql"],
      ["1-a-up", "2_up_b"],
    ],
    [
      ["1.a.sql", "1.a.rollback.sql", "2_b.sql", "2_b_revert.sql"],
      ["1.a", "2_b"],
    ],
    [
      ["V1__a.sql", "U1__a.sql", "V2.1__b.sql"],
      ["V1__a", "V2.1__b"],
    ],
    [["1_a/up.sql", "1_a/down.sql", "1_a/metadata.toml"], ["1_a"]],
    [
      ["1_scale_up.sql", "2_scale_down.sql", "3_add_markdown.sql", "3_drop_b.sql"],
      ["1_scale_up", "2_scale_down", "3_add_markdown", "3_drop_b"],
    ],
    [["1.SQL", "._1.sql", ".old/1.sql", "1.sql~", "1.md", "atlas.sum", "schema.ts"], ["1"]],
    [
      ["schema.sql", "seed.sql"],
      ["schema", "seed"],
    ],
  ])("of %j, only %j are applied", async ([paths = [], names]) => {
    write(named(...paths));
    expect(await pending()).toEqual(names);
  });

  test.for([
    ["old/2_b.sql", "is in a subfolder"],
    ["2_b/more.sql", "is in a subfolder"],
    ["a/2_b/migration.sql", "is in a subfolder"],
    ["2_b.js", "only plain .sql files"],
    ["2_b/up.ts", "only plain .sql files"],
    ["b.sql.gz", "only plain .sql files"],
    ["2_b.sql.txt", "only plain .sql files"],
    ["R__view.sql", "has no number"],
    ["1_undo_it.sql", "may be the rollback of 1_a"],
    ["1_a_reverse.sql", "may be the rollback of 1_a"],
    ["9_rollback.sql", "may be a rollback"],
    ["2_b.postgres.up.sql", "another kind of database"],
    ["1_a/migration.sql", "have the same name"],
    ["02_b.sql", "sorts before 1_a"],
    ["10_b.sql", "sorts before 1_a"],
    ["1.1_b.sql", "sorts before 1_a"],
  ])("%s beside 1_a.sql is refused: %s", async ([path = "", reason]) => {
    write(named("1_a.sql", path));
    await expect(pending()).rejects.toMatchObject({
      code: "INVALID_ARGUMENT",
      message: expect.stringContaining(reason ?? ""),
    });
  });

  test("symbolic links are followed, and a broken one is an error", async () => {
    write(named(".data/1.sql", ".data/2/migration.sql"));
    for (const name of ["1.sql", "2"]) symlinkSync(`.data/${name}`, join(folder, name));
    symlinkSync(".", join(folder, "loop"));
    expect(await pending()).toEqual(["1", "2"]);
    symlinkSync("nowhere", join(folder, "3.sql"));
    await expect(pending()).rejects.toThrow(/cannot read .*3\.sql/);
  });

  test("Drizzle's journal must list exactly the pending files", async () => {
    write({ ...journal("b", "a_down"), "b.sql": "-- empty", ...named("a_down.sql") });
    expect(await pending()).toEqual(["b", "a_down"]);
    write({ ...journal("b"), ...named("a.sql", "b.sql") });
    await expect(pending()).rejects.toThrow("a.sql is not in meta/_journal.json");
    write({ ...journal("b", "a"), ...named("a.sql") });
    await expect(pending()).rejects.toThrow("b.sql is missing");
  });

  test.for([
    ["1_a/snapshot.json", "drizzle-folder"],
    ["migration_lock.toml", "prisma"],
  ])("a folder with %s belongs to %s", async ([path = "", kind]) => {
    write({ "1_a/migration.sql": "", [path]: "" });
    expect((await planOf()).pending).toMatchObject([{ tool: { kind } }]);
  });
});

describe("sections", () => {
  test.for([
    `-- +goose Up\n-- +goose StatementBegin\n${UP};\n-- +goose StatementEnd\n-- +goose Down\n${DOWN};`,
    `\uFEFF-- +migrate Up notransaction\r\n${UP}\r\n-- +migrate Down\r\n${DOWN};\r\n`,
    `-- migrate:down\n${DOWN};\n-- migrate:up transaction:false\n${UP};`,
    `-----\n-- Up\n-----\n${UP}\n-----\n-- Down\n-----\n${DOWN};`,
    `-- // Create t\n${UP};\n-- //@UNDO\n${DOWN};`,
    `-- Rollback: ${DOWN};\n${UP};\n-- Down\n-- ${DOWN};`,
  ])("only the up section of %j runs", async (sql) => {
    write({ "1.sql": sql });
    const [migration] = (await planOf()).pending;
    expect(splitStatements(migration?.sql ?? "").map(({ text }) => text)).toEqual([UP]);
    expect(migration?.sql.split("\n")).toHaveLength(sql.split("\n").length);
  });

  test("a file is refused if it depends on one with a later name", async () => {
    write({ "a.sql": `-- depends: b\n${UP}`, ...named("b.sql") });
    await expect(pending()).rejects.toThrow("depends on b, which comes later");
  });

  test("Drizzle's breakpoint ends a statement without a semicolon", async () => {
    write({ ...journal("a"), "a.sql": `${UP}\n--> statement-breakpoint\n${DOWN}` });
    const [migration] = (await planOf()).pending;
    expect(splitStatements(migration?.sql ?? "").map(({ text }) => text)).toEqual([UP, DOWN]);
  });

  test("an empty up part is applied if a later migration follows", async () => {
    write({ "1/up.sql": "-- only for MySQL", "2.sql": UP });
    expect(await pending()).toEqual(["1", "2"]);
  });

  test("prose that resembles a marker has no effect", async () => {
    write({ "1.sql": `${UP};\n-- Thumbs down count\nALTER TABLE t ADD b` });
    expect(await pending()).toEqual(["1"]);
  });

  test("a marker in a string or between columns has no effect", async () => {
    const sql = "SELECT '\n-- +goose Down\n'; CREATE TABLE t (\n-- up\na,\n-- down\nb); SELECT 1";
    write({ "1.sql": sql });
    expect((await planOf()).pending).toMatchObject([{ sql }]);
  });

  test.for([
    [`${UP};\n-- Down\n${DOWN}`, "may begin a rollback"],
    [`-- +goose Down\n${DOWN}`, "may begin a rollback"],
    [`SELECT 1;\n-- migrate:up\n${UP};\n-- migrate:down\n${DOWN}`, "in line 4, which may begin"],
    [`-- Up\n${UP};\n-- Down: drops it\n${DOWN}`, "may begin a rollback"],
    [`${UP}; /* ROLLBACK */ ${DOWN}`, "may begin a rollback"],
    [`${UP};\n-- +micrate Down\n${DOWN}`, "may begin a rollback"],
    [`${UP};\n---- create above / drop below ----\n${DOWN}`, "may begin a rollback"],
    [`-- name: up\n${UP};\n-- name: down\n${DOWN}`, "may begin a rollback"],
    ["-- name: up\nUPDATE t SET a = 1;\n-- name: down\nUPDATE t SET a = 0", "may begin a rollback"],
    [
      `${UP};\n-- Run this to go backwards by one step:\nBEGIN; ${DOWN}; END`,
      "may begin a rollback",
    ],
    [`${UP};\n-- Reverse migration\n${DOWN}`, "may begin a rollback"],
    [`-- +goose Up\n-- +goose Down\n${DOWN}`, "has no SQL statement"],
    [`--liquibase formatted sql\n${UP}`, "does not interpret"],
    [`-- atlas:checkpoint\n${UP}`, "does not interpret"],
    [`-- depends: 2_later\n${UP}`, "comes later"],
    [`SELECT '\${name}';\n-- //@UNDO`, "has a placeholder"],
    [`SELECT 1; -- next\r${UP}`, "carriage return"],
    [Buffer.from(UP, "utf16le"), "convert it to UTF-8"],
    [Buffer.from(`\uFEFF${UP}`, "utf16le"), "is not UTF-8"],
  ] as const)("%j is refused: %s", async ([sql, reason]) => {
    write({ "1.sql": sql });
    await expect(pending()).rejects.toThrow(reason);
  });
});

describe("history", () => {
  test("files that were applied whole are not refused, and do not block a new one", async () => {
    const files = {
      "1_a.sql": `-- +goose Up\n${UP};\n-- +goose Down\n${DOWN};`,
      "10_c.sql": `SELECT 1;\n-- Down\n${DOWN}`,
      ...named("2_b.sql", "2_b.undo.sql", "seed.sql"),
    };
    const history = await historyOf(files);
    write({ ...files, ...named("11_d.sql") });
    expect(await pending(history)).toEqual(["11_d"]);
    write({ ...files, ...journal() });
    expect(await pending(history)).toEqual([]);
  });

  test.for([
    "2_cents copy",
    "2_cents (1)",
    "02_other",
    "3_cents",
    "3_cents_v2",
    "3_other",
    "1_Cents_copy",
  ])("%s is refused as a copy of an applied file", async (name) => {
    const history = { ...NO_HISTORY, ...(await historyOf({ "2_cents.sql": CENTS })) };
    write({ "2_cents.sql": CENTS, [`${name}.sql`]: `-- again\r\n${CENTS};` });
    await expect(pending(history)).rejects.toThrow(`${name}.sql seems to be a copy of 2_cents`);
    const plan = new Plan(await readMigrations(folder), history).toRun({ assumeNew: name });
    expect(plan.pending).toHaveLength(1);
  });

  test("a new database also refuses a copy, unless a comment asks for the repetition", async () => {
    write({ "1_a.sql": CENTS, "2_b.sql": CENTS });
    await expect(pending()).rejects.toThrow("seems to be a copy");
    write({ "1_a.sql": CENTS, "2_b.sql": `-- balsa:repeat\n${CENTS}` });
    expect(await pending()).toEqual(["1_a", "2_b"]);
  });

  const rebuild = (columns: string, values = "a") =>
    `CREATE TABLE n (${columns}); INSERT INTO n (a) SELECT ${values} FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t`;

  test.for([
    [rebuild("a", "a * 100"), rebuild("a NOT NULL")],
    [rebuild("a"), rebuild("a, b")],
    [rebuild("a, b DEFAULT 0"), "ALTER TABLE t RENAME b TO c; ALTER TABLE t RENAME c TO b"],
    [
      "DROP VIEW v; UPDATE t SET a = a * 100; CREATE VIEW v AS SELECT 1",
      "DROP VIEW v; CREATE VIEW v AS SELECT 2",
    ],
    ["DROP TABLE t; CREATE TABLE t (a)", "DROP TABLE t; CREATE TABLE t (a, b)"],
    ["ALTER TABLE t DROP a; ALTER TABLE t ADD a", "ALTER TABLE t ADD b"],
    ["ALTER TABLE t ADD b; UPDATE t SET a = a * 100", "ALTER TABLE t DROP b"],
  ] as const)("%s is still a copy after %s", async ([sql, between]) => {
    write({ "1_a.sql": sql, "2_b.sql": between, "3_c.sql": sql });
    await expect(pending()).rejects.toThrow("3_c.sql seems to be a copy of 1_a");
  });

  test.for([
    [rebuild("a DEFAULT 1", "coalesce(a, 1) AS a"), rebuild("a DEFAULT 2")],
    [`-- You are about to drop the column \`b\`\n${rebuild("a")}`, "ALTER TABLE t ADD b"],
    ["CREATE TABLE t (a); INSERT INTO t VALUES (1)", "DROP TABLE t"],
    ["CREATE INDEX i ON t (a)", "DROP INDEX i"],
    ["ALTER TABLE t ADD b; UPDATE t SET b = a", "ALTER TABLE t DROP b"],
    [DOWN, UP],
  ] as const)("%s may be repeated after %s", async ([sql, undo]) => {
    const files = { "1_add.sql": sql, "2_undo.sql": undo };
    const history = await historyOf(files);
    write({ ...files, "3_add.sql": sql });
    expect(await pending(history)).toEqual(["3_add"]);
  });

  test.for([
    "CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t (a) VALUES (1)",
    "DROP TABLE IF EXISTS t; CREATE TABLE t (a)",
  ])("%s is still a copy after its table has been altered", async (sql) => {
    write({ "1_a.sql": sql, "2_b.sql": "ALTER TABLE t ADD b", "3_c.sql": sql });
    await expect(pending()).rejects.toThrow("3_c.sql seems to be a copy of 1_a");
  });

  test.for([
    ["ALTER TABLE t RENAME a TO b", "CREATE INDEX i ON t (a)", true],
    ["ALTER TABLE t DROP a", "ALTER TABLE t ADD b", true],
    ["ALTER TABLE t ADD b", "CREATE TABLE c AS SELECT * FROM u, main.t", true],
    ["UPDATE t SET a = 1", "INSERT INTO u SELECT a FROM (SELECT 1) JOIN t", true],
    ["DROP INDEX i", "CREATE INDEX IF NOT EXISTS i ON t (a)", true],
    ["ALTER TABLE t ADD b", "ALTER TABLE t ADD c; CREATE TABLE u (a REFERENCES t)", false],
    ["CREATE TABLE status (a)", "ALTER TABLE t ADD status; UPDATE t SET status = 1", false],
    [
      "INSERT INTO status VALUES (1)",
      "INSERT INTO u SELECT a, status FROM t ORDER BY a, status",
      false,
    ],
  ] as const)("a late %s conflicts with an applied %s: %s", async ([late, applied, conflicts]) => {
    const history = await historyOf({ "2.sql": applied });
    write({ "1.sql": late, "2.sql": applied });
    if (conflicts) await expect(pending(history)).rejects.toThrow("their order may matter");
    else expect(await pending(history)).toEqual(["1"]);
  });

  test("line ends do not count as a change, even in a string", async () => {
    const forms = ["SELECT 'a\nb'", "\uFEFFSELECT 'a\r\nb'"];
    for (const [at, applied] of forms.entries()) {
      const checksum = createHash("sha256")
        .update(`${applied.trim().replace(" ", "\0")}\0\0`)
        .digest("hex");
      const history = { applied: [{ name: "1", checksum, appliedAt: "" }] };
      write({ "1.sql": forms[1 - at] ?? "" });
      expect(await pending(history)).toEqual([]);
      write({ "1.sql": "SELECT 'a b'" });
      await expect(pending(history)).rejects.toThrow("has changed");
    }
  });

  test("an applied file that runs without foreign keys may turn them on", async () => {
    const history = await historyOf({ "1.up.sql": DOWN });
    write({ "1.up.sql": `PRAGMA foreign_keys=ON;\n${DOWN}` });
    expect(await pending(history)).toEqual([]);
  });

  test("a renamed file is not pending, but its statements under a new name are", async () => {
    const history = await historyOf({ "1_a.sql": UP, "2_b.sql": DOWN });
    write({ "01_x.sql": UP, "02_y/up.sql": DOWN, "03_copy.sql": UP });
    expect(await pending(history)).toEqual(["03_copy"]);
    write({ "2_b.sql": DOWN, "3_a.sql": UP });
    expect(await pending(history)).toEqual([]);
  });

  test("a file that may be either renamed or new is refused", async () => {
    const history = await historyOf({ "1_a.sql": UP, "2_b.sql": DOWN });
    write({ "2_b.sql": DOWN, "3_again.sql": UP });
    await expect(pending(history, "none")).rejects.toThrow("has the same statements as 1_a");
  });

  test("a baseline is required and used only if there are tables without a history", async () => {
    const history = await historyOf(named("1.sql"));
    write(named("1.sql", "2.sql", "3.sql"));
    const tables = ["d1_migrations"];
    await expect(pending({ tables })).rejects.toThrow("has tables (d1_migrations), but no");
    await expect(pending({ tables }, "4")).rejects.toThrow('the baseline "4" is not in the folder');
    expect(await pending({ tables }, "2.sql")).toEqual(["3"]);
    expect(await pending({ tables }, "none")).toEqual(["1", "2", "3"]);
    expect(await pending({}, "2")).toEqual(["1", "2", "3"]);
    expect(await pending(history, "2")).toEqual(["2", "3"]);
  });

  test("a baseline is refused if the database lacks a table or column that it would skip", async () => {
    const rebuild = `CREATE TABLE n (a, "b" DECIMAL(1, 2), x, PRIMARY KEY (a, b)); DROP TABLE t;
      ALTER TABLE n RENAME TO U; ALTER TABLE u RENAME b TO c; ALTER TABLE u DROP COLUMN x;
      ALTER TABLE main.u ADD COLUMN d; CREATE INDEX old ON u (a); DROP INDEX old;
      CREATE UNIQUE INDEX i ON u (d)`;
    write({ "1.sql": `${UP}; CREATE TEMP TABLE x (a)`, "2.sql": rebuild, ...named("3.sql") });
    const having = (table: string) => ({ tables: ["any"], schema: `CREATE TABLE ${table}` });
    await expect(pending(having("sessions (a)"), "1")).rejects.toThrow("lacks the table t");
    await expect(pending(having("t (a)"), "2")).rejects.toThrow("lacks the table u");
    await expect(pending(having("u (a, c)"), "2")).rejects.toThrow("lacks the column d");
    await expect(pending(having("u (a, c, d)"), "2")).rejects.toThrow("lacks the index i");
    expect(await pending(having("u (a, c, d); CREATE INDEX i ON u (d)"), "2")).toEqual(["3"]);
  });

  test("a refused file can be recorded, and then be converted without running again", async () => {
    write(named("1_a.go", "2_b.sql", "3_c.sql"));
    await expect(pending({ tables: ["t"] }, "2_b")).rejects.toThrow("--record-only");
    const plan = new Plan(await readMigrations(folder), NO_HISTORY);
    const applied = plan.toRecord("2_b").map(({ name }) => ({ name, checksum: "", appliedAt: "" }));
    write(named("1_a.up.sql", "2_b.sql", "3_c.sql"));
    await expect(pending({ applied })).rejects.toThrow("may replace ./1_a.go");
    expect(await pending({ applied }, "1_a.up")).toEqual(["3_c"]);
    write(named("2_b.sql", "3_c.go"));
    const later = new Plan(await readMigrations(folder), NO_HISTORY);
    expect(() => later.toRecord("2_b")).toThrow("only plain .sql files");
  });

  test.for(["1_squashed", "3_squashed"])(
    "%s needs to be the baseline after a squash",
    async (name) => {
      const history = await historyOf(named("0.sql", "1_a.sql", "2_b.sql"));
      write(named("0.sql", `${name}.sql`));
      for (const leftOver of [undefined, "none", "0", "1_a"])
        await expect(pending(history, leftOver)).rejects.toThrow(`${name}.sql may replace 2_b`);
      expect(await pending(history, name)).toEqual([]);
    },
  );

  test("a hotfix to an earlier release runs only with assumeNew", async () => {
    const history = { ...NO_HISTORY, ...(await historyOf(named("1.sql", "2_a.sql", "3_b.sql"))) };
    write(named("1.sql", "4_hotfix.sql", "5_more.sql"));
    await expect(pending(history)).rejects.toThrow("--assume-new 4_hotfix");
    const plan = new Plan(await readMigrations(folder), history).toRun({ assumeNew: "4_hotfix" });
    expect(plan.pending).toHaveLength(2);
  });

  test("a baseline never runs the file that it names if applied files are missing", async () => {
    const history = await historyOf(named("1_a.sql"));
    write({ "3_squashed.sql": UP });
    await expect(pending(history, "3_squashed")).rejects.toThrow("lacks the table t");
    write({ "2_a.sql": UP });
    await expect(pending(history)).rejects.toThrow("may replace 1_a");
  });

  test.for([
    ["a second squash", "4_again", (a: string, b: string) => `${a};\n${b}`],
    ["a merge into a new file", "9_other", (_: string, b: string) => `SELECT 1; ${b}; SELECT 2;`],
  ] as const)("%s does not run deleted migrations again", async ([, name, merge]) => {
    const [a, b] = ["UPDATE t SET n = n + 1", "UPDATE t SET n = 2 * n; DELETE FROM u"];
    const history = await historyOf({ "2_a.sql": a, "3_b.sql": b, ...named("1_squashed.sql") });
    write({ ...named("1_squashed.sql"), [`${name}.sql`]: merge(a, b) });
    await expect(pending(history)).rejects.toThrow(`${name}.sql may replace`);
  });

  test("new files run after a squash, and after the oldest files or the newest one were deleted", async () => {
    const history = await historyOf(named("7_a.sql", "8_b.sql", "1_squashed.sql", "2_c.sql"));
    for (const kept of ["1_squashed.sql", "2_c.sql"]) {
      write(named(kept, "3_next.sql"));
      expect(await pending(history)).toEqual(["3_next"]);
    }
  });

  test.for([
    [[2], "Drizzle skips"],
    [[1, 7], "not in the folder"],
  ] as const)("Drizzle's history %j requires a baseline: %s", async ([times, reason]) => {
    write({ ...journal("a", "b"), ...named("a.sql", "b.sql") });
    const toolRows = times.map((time) => ({ name: null, time, hash: "", at: time }));
    await expect(pending({ toolRows, tables: ["t"] })).rejects.toThrow(reason);
    expect(await pending({ toolRows, tables: ["t"] }, "b")).toEqual([]);
  });

  test("a migration of Drizzle 1.0 that is in Prisma's history is added to Drizzle's", async () => {
    write({ "1_a/migration.sql": UP, "1_a/snapshot.json": "{}" });
    const plan = await planOf({ toolRows: [{ name: "1_a", time: null, hash: "", at: 1 }] });
    expect(plan.updates().join()).toContain("INSERT INTO __drizzle_migrations");
  });

  test("a folder that Drizzle 1.0 has converted is matched with the earlier history", async () => {
    write(named("20260105120000_a/migration.sql", "20260105120001_b/migration.sql"));
    const time = Date.parse("2026-01-05T12:00:00.789Z");
    const toolRows = [{ name: null, time, hash: "", at: time }];
    expect(await pending({ toolRows, tables: ["t"] })).toEqual(["20260105120001_b"]);
  });
});
