/** Tests that migrations on three nodes are applied atomically and exactly once. */

import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createClient } from "@libsql/client";
import Sqlite from "better-sqlite3";
import { drizzle } from "drizzle-orm/libsql";
import { migrate as migrateByDrizzle } from "drizzle-orm/libsql/migrator";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { Client } from "../../../src/client/core/client.ts";
import { BalsaError, type Database, type ExecResult } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import {
  migrate,
  migrationStatus,
  recordMigrations,
  tryMigrations,
} from "../../../src/toolkit/migrate/index.ts";

const RUN_ALL = { baseline: "none" };

let cluster: TestCluster;
let client: Database;
let db: Database;
let folder = "";
let databases = 0;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  client = cluster.connect();
});
afterAll(() => cluster?.stop());
beforeEach(async () => {
  folder = mkdtempSync(join(tmpdir(), "balsa-migrations-"));
  databases += 1;
  await client.databases.create(`test-${databases}`);
  db = client.database(`test-${databases}`);
});

async function runDrizzle(): Promise<void> {
  const libsql = createClient({ url: `http://${cluster.endpoints[0]}/db/test-${databases}/` });
  await migrateByDrizzle(drizzle(libsql), { migrationsFolder: folder });
  libsql.close();
}

function write(name: string, sql: string): void {
  writeFileSync(join(folder, name), sql);
}

const count = async (table: string) =>
  (await db.prepare<{ n: number }>(`SELECT count(*) AS n FROM ${table}`).get())?.n;

test("migrate waits while reads time out after a migration, as they do during a huge COMMIT", async () => {
  write("0001_a.sql", "CREATE TABLE a (x)");
  let lateReads = 0;
  const send = Client.prototype.readFirst;
  const read = vi.spyOn(Client.prototype, "readFirst");
  onTestFinished(() => read.mockRestore());
  const onApplied = () =>
    read.mockImplementation(function (this: Client, ...args) {
      lateReads += 1;
      if (lateReads > 3) return send.apply(this, args);
      return Promise.reject(new BalsaError("DEADLINE_EXCEEDED", "no answer"));
    });
  expect(await migrate(db, folder, { onApplied })).toEqual(["0001_a"]);
  expect(lateReads).toBeGreaterThan(3);
});

test("each migration runs once when twenty clients migrate concurrently and the leader is killed", async () => {
  write("0001_log.sql", "CREATE TABLE log (entry TEXT)");
  for (let number = 2; number <= 9; number += 1) {
    write(`000${number}_entry.sql`, `INSERT INTO log VALUES ('${number}')`);
  }
  const clients = Array.from({ length: 20 }, () => cluster.connect({ deadlineMs: 60_000 }));
  const applied = Promise.all(
    clients.map((each) =>
      migrate(each.database(`test-${databases}`), folder, { baseline: "0005_entry" }),
    ),
  );
  const leader = await cluster.killLeader();
  const names = (await applied).flat().sort();
  leader.start();
  expect(names).toHaveLength(9);
  expect(new Set(names).size).toBe(9);
  const entries = await db.prepare("SELECT group_concat(entry, '') AS all_ FROM log").get();
  expect(entries).toEqual({ all_: "23456789" });
  expect(await migrate(db, folder)).toEqual([]);
});

test("a Drizzle- or Prisma-style table rebuild preserves the child rows", async () => {
  write(
    "0000_init.sql",
    `CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT);--> statement-breakpoint
     CREATE TABLE book (id INTEGER PRIMARY KEY, author INTEGER REFERENCES author ON DELETE CASCADE);
     INSERT INTO author VALUES (1, 'Ana'); INSERT INTO book VALUES (1, 1), (2, 1);`,
  );
  write(
    "0001_drizzle.sql",
    `PRAGMA foreign_keys=OFF;--> statement-breakpoint
     CREATE TABLE __new_author (id INTEGER PRIMARY KEY, name TEXT NOT NULL);--> statement-breakpoint
     INSERT INTO __new_author SELECT id, name FROM author;--> statement-breakpoint
     DROP TABLE author;--> statement-breakpoint
     ALTER TABLE __new_author RENAME TO author;--> statement-breakpoint
     PRAGMA foreign_keys=ON;`,
  );
  mkdirSync(join(folder, "20260101_prisma"));
  write(
    "20260101_prisma/migration.sql",
    `-- RedefineTables
     PRAGMA defer_foreign_keys=ON;
     PRAGMA foreign_keys=OFF;
     CREATE TABLE "new_author" ("id" INTEGER PRIMARY KEY, "name" TEXT NOT NULL, "email" TEXT);
     INSERT INTO "new_author" ("id", "name") SELECT "id", "name" FROM "author";
     DROP TABLE "author";
     ALTER TABLE "new_author" RENAME TO "author";
     PRAGMA foreign_keys=ON;
     PRAGMA defer_foreign_keys=OFF;`,
  );
  expect(await tryMigrations(db, folder)).toHaveLength(3);
  expect(await migrate(db, folder)).toEqual(["0000_init", "0001_drizzle", "20260101_prisma"]);
  expect(await count("book")).toBe(2);
  await expect(db.exec("INSERT INTO book VALUES (3, 9)")).rejects.toMatchObject({
    code: "SQLITE_CONSTRAINT_FOREIGNKEY",
  });
});

test("a migration that violates a foreign key or fails partway through is rolled back completely", async () => {
  write("1.sql", "CREATE TABLE parent (id INTEGER PRIMARY KEY)");
  write("2.sql", "CREATE TABLE child (parent REFERENCES parent); INSERT INTO child VALUES (7)");
  const violation = { code: "SQLITE_CONSTRAINT_FOREIGNKEY" };
  await expect(tryMigrations(db, folder)).rejects.toMatchObject(violation);
  await expect(migrate(db, folder)).rejects.toMatchObject(violation);
  write("2.sql", "CREATE TABLE child (id);\n\n-- the mistake\nINSERT INTO nowhere VALUES (1);");
  await expect(tryMigrations(db, folder)).rejects.toThrow(/2\.sql:4: no such table: nowhere/);
  await expect(migrate(db, folder)).rejects.toThrow(/2\.sql:4: no such table: nowhere/);
  await expect(count("child")).rejects.toThrow("no such table: child");
  const [first, second] = await migrationStatus(db, folder);
  expect(first).toMatchObject({ name: "1", appliedAt: expect.stringMatching(/^\d{4}-.*Z$/) });
  expect(second).toEqual({ name: "2", appliedAt: null, file: "present" });
});

test("a migration that cannot be recorded fails instead of being retried forever", async () => {
  await db.exec("CREATE TABLE db_migration (name, checksum, applied_at, author TEXT NOT NULL)");
  write("1.sql", "CREATE TABLE unrecorded (id)");
  await expect(migrate(db, folder)).rejects.toThrow(/1\.sql: table db_migration has 4 columns/);
});

test("the error for an oversized statement in a migration names its file and line", async () => {
  write("1.sql", `SELECT 1;\nSELECT '${"x".repeat(8_000_000)}'`);
  await expect(migrate(db, folder)).rejects.toThrow(/1\.sql:2: the statement \(800\d{4} bytes\)/);
});

test("down migrations are not applied", async () => {
  write("1_tree.up.sql", "CREATE TABLE tree (id)");
  write("1_tree.down.sql", "DROP TABLE tree");
  expect(await migrate(db, folder)).toEqual(["1_tree.up"]);
  expect(await count("tree")).toBe(0);
});

test("a file with its own transaction and a down section is tried and applied alike", async () => {
  write(
    "1.sql",
    "-- migrate:up\nBEGIN; CREATE TABLE t (id); COMMIT;\n-- migrate:down\nDROP TABLE t;",
  );
  write("2.sql", "INSERT INTO t VALUES (1)");
  expect(await tryMigrations(db, folder)).toEqual(["1", "2"]);
  expect(await migrate(db, folder)).toEqual(["1", "2"]);
  write("3.js", "");
  for (const run of [tryMigrations, migrate, recordMigrations])
    await expect(run(db, folder)).rejects.toThrow("3.js looks like a migration");
  expect(await migrationStatus(db, folder)).toContainEqual({
    name: "./3.js",
    appliedAt: null,
    file: "refused",
  });
});

test("a renamed migration is recorded under its new name, and does not run again", async () => {
  write("1_a.sql", "CREATE TABLE IF NOT EXISTS t (id); INSERT INTO t VALUES (1)");
  await migrate(db, folder);
  renameSync(join(folder, "1_a.sql"), join(folder, "01_b.sql"));
  expect(await migrate(db, folder)).toEqual([]);
  write("01_b.sql", "INSERT INTO t VALUES (2)");
  await expect(migrate(db, folder)).rejects.toThrow("01_b.sql has changed");
  expect(await count("t")).toBe(1);
});

test("a database with tables of its own needs a baseline, which is kept only if it works", async () => {
  write("1.sql", "CREATE TABLE t (id)");
  write("2.sql", "ALTER TABLE t ADD name");
  write("3.sql", "INSERT INTO t VALUES (1, 'a')");
  await db.blob.write("logo", Buffer.alloc(1));
  await new Jobs(db).add("mail", null);
  expect(await tryMigrations(db, folder)).toHaveLength(3);
  await db.exec("CREATE TABLE t (id, name)");
  for (const run of [tryMigrations, migrate])
    await expect(run(db, folder)).rejects.toThrow("the database has tables (t), but no");
  await expect(migrate(db, folder, { baseline: "1" })).rejects.toThrow("duplicate column name");
  const runs = Array.from({ length: 5 }, () => migrate(db, folder, { baseline: "2" }));
  expect((await Promise.all(runs)).flat()).toEqual(["3"]);
  expect([await count("t"), await count("db_migration")]).toEqual([1, 3]);
});

test("Balsa reads and writes the history of Drizzle 1.0", async () => {
  const add = (name: string) => {
    mkdirSync(join(folder, name));
    write(`${name}/migration.sql`, `CREATE TABLE "${name}" (id)`);
    write(`${name}/snapshot.json`, "{}");
  };
  add("20260105120000_a");
  await migrate(db, folder);
  add("20260105120001_b");
  add("20260105120002_c");
  await db.exec("INSERT INTO __drizzle_migrations (hash, name) VALUES ('', '20260105120001_b')");
  expect(await migrate(db, folder)).toEqual(["20260105120002_c"]);
  expect(await db.sql`SELECT name, created_at FROM __drizzle_migrations`.raw()).toEqual([
    ["20260105120000_a", Date.UTC(2026, 0, 5, 12)],
    ["20260105120001_b", null],
    ["20260105120002_c", Date.UTC(2026, 0, 5, 12, 0, 2)],
  ]);
  await expect(count("_prisma_migrations")).rejects.toThrow("no such table");
});

test("a changed migration is refused, but its comments may change", async () => {
  write("1.sql", "CREATE TABLE kept (id)");
  await migrate(db, folder);
  write("1.sql", "-- why\r\nCREATE  TABLE kept\r\n(id);");
  expect(await migrate(db, folder)).toEqual([]);
  write("1.sql", "CREATE TABLE kept (id, name)");
  await expect(migrate(db, folder)).rejects.toThrow(/1\.sql has changed since it was applied/);
  expect(await migrationStatus(db, folder)).toMatchObject([{ name: "1", file: "changed" }]);
});

test("a migration with no statements is rejected before any other migration is applied", async () => {
  write("1.sql", "CREATE TABLE before_empty (id)");
  write("2.sql", "-- add city\n");
  const refused = /2\.sql has no SQL statement/;
  await expect(tryMigrations(db, folder)).rejects.toThrow(refused);
  await expect(recordMigrations(db, folder)).rejects.toThrow(refused);
  await expect(migrate(db, folder)).rejects.toThrow(refused);
  write("2.sql", "-- add city\nCREATE TABLE after_empty (id)");
  expect(await migrate(db, folder)).toEqual(["1", "2"]);
});

const REBUILD = `PRAGMA foreign_keys = OFF; CREATE TABLE new (id INTEGER PRIMARY KEY);
  INSERT INTO new SELECT id FROM parent; DROP TABLE parent; ALTER TABLE new RENAME TO parent;
  PRAGMA foreign_keys = ON`;
const CHILD_FIRST = "INSERT INTO child VALUES (2); INSERT INTO parent VALUES (2)";
const TEMPORARY = "CREATE TEMP TABLE copy AS SELECT * FROM parent";

test.for([
  ["a cascade before a rebuild", "DELETE FROM parent", REBUILD, true],
  ["a violation before a rebuild", CHILD_FIRST, REBUILD, false],
  ["a violation after a rebuild", REBUILD, CHILD_FIRST, false],
  [
    "keys that must be off",
    "DELETE FROM parent",
    `PRAGMA foreign_keys = OFF; ${CHILD_FIRST}`,
    true,
  ],
  ["a temporary table that is created twice", TEMPORARY, TEMPORARY, true],
  ["deferred keys", "PRAGMA defer_foreign_keys = ON; DELETE FROM child", CHILD_FIRST, false],
  ["another file's temporary table", TEMPORARY, "DELETE FROM copy", false],
] as const)("a dry run agrees with the run about %s", async ([, first, second, succeeds]) => {
  await db.exec(`CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1)`);
  write("1.sql", first);
  write("2.sql", second);
  for (const run of [tryMigrations, migrate]) {
    const [result] = await Promise.allSettled([run(db, folder, RUN_ALL)]);
    expect(result?.status).toBe(succeeds ? "fulfilled" : "rejected");
  }
});

test("a migration runs after a later one only if they use different tables, or with assumeNew", async () => {
  write("3.sql", "CREATE TABLE b (id)");
  await migrate(db, folder);
  write("1.sql", "CREATE TABLE a (id)");
  expect(await migrate(db, folder)).toEqual(["1"]);
  write("4.sql", "ALTER TABLE a ADD name");
  await migrate(db, folder);
  write("2.sql", "CREATE TABLE n (id); DROP TABLE a; ALTER TABLE n RENAME TO a");
  await expect(migrate(db, folder)).rejects.toThrow("before 4, which is applied and also uses a");
  expect(await migrate(db, folder, { assumeNew: "2" })).toEqual(["2"]);
});

test("migrations can be marked as applied without running them, and can be tried in a dry run", async () => {
  write("1.sql", "CREATE TABLE made_before (id)");
  await db.exec("CREATE TABLE made_before (id)");
  expect(await recordMigrations(db, folder)).toEqual(["1"]);
  write("2.sql", "CREATE TABLE tried (id)");
  expect(await tryMigrations(db, folder)).toEqual(["2"]);
  expect(await migrationStatus(db, folder)).toMatchObject([
    { name: "1", appliedAt: expect.any(String) },
    { name: "2", appliedAt: null },
  ]);
  expect(await migrate(db, folder)).toEqual(["2"]);
});

test("migrations that Drizzle applied are not run again, and new ones follow the order of its journal", async () => {
  mkdirSync(join(folder, "meta"));
  const tags = ["zebra", "apple", "again"];
  const list = (count: number) => {
    const entries = tags.slice(0, count).map((tag, idx) => ({ idx, tag, when: idx + 1 }));
    write("meta/_journal.json", JSON.stringify({ entries }));
  };
  write("zebra.sql", "CREATE TABLE IF NOT EXISTS zoo (id)");
  list(1);
  await runDrizzle();

  write("apple.sql", "INSERT INTO zoo VALUES (1)");
  // This file has the same content as an earlier migration.
  write("again.sql", "CREATE TABLE IF NOT EXISTS zoo (id)");
  list(3);
  expect(await tryMigrations(db, folder)).toEqual(["apple", "again"]);
  const status = [{ name: "zebra", appliedAt: "1970-01-01T00:00:00Z" }, { appliedAt: null }, {}];
  expect(await migrationStatus(db, folder)).toMatchObject(status);
  expect(await migrate(db, folder)).toEqual(["apple", "again"]);
  await db.exec("DROP TABLE __drizzle_migrations");
  expect(await migrate(db, folder)).toEqual([]);
  expect((await migrationStatus(db, folder)).map(({ name }) => name)).toEqual(tags);
});

test.each([
  ["applied", migrate, 1],
  ["recorded", recordMigrations, 0],
])("Drizzle does not run a migration that Balsa %s, but runs the next", async (_, run, rows) => {
  await db.exec("DROP TABLE IF EXISTS runs; CREATE TABLE runs (id)");
  mkdirSync(join(folder, "meta"));
  const entries: object[] = [];
  const add = (tag: string) => {
    entries.push({ tag, when: 1_700_000_000_000 + entries.length });
    write("meta/_journal.json", JSON.stringify({ entries }));
    write(`${tag}.sql`, "INSERT INTO runs VALUES (1)");
  };
  add("first");
  await run(db, folder, { baseline: rows === 1 ? "none" : "first" });
  add("second");
  await runDrizzle();
  expect(await count("runs")).toBe(rows + 1);

  // Neither a new comment nor the removal of an identical file changes which migrations are
  // pending.
  write("second.sql", "INSERT INTO runs VALUES (1) -- explained later");
  rmSync(join(folder, "first.sql"));
  add("third");
  expect(await migrate(db, folder)).toEqual(["third"]);
});

test("Balsa adds its migrations to Prisma's history, and runs only those that did not finish there", async () => {
  const add = (name: string) => {
    const sql = `CREATE TABLE "${name}" (id)`;
    mkdirSync(join(folder, name));
    write(`${name}/migration.sql`, sql);
    return [name, createHash("sha256").update(sql).digest("hex")];
  };
  const first = add("1_balsa");
  await migrate(db, folder);
  const [done, failed] = [add("2_done"), add("3_failed")];
  const insert = db.prepare(
    "INSERT INTO _prisma_migrations (id, migration_name, checksum, finished_at) VALUES (?1, ?1, ?2, ?3)",
  );
  await insert.run(...done, 1798092381202);
  await insert.run(...failed, null);
  await expect(migrate(db, folder, RUN_ALL)).rejects.toThrow(/Prisma began .*3_failed/);
  expect(await migrate(db, folder, { assumeNew: "3_failed" })).toEqual(["3_failed"]);
  const finished = `SELECT migration_name, checksum FROM _prisma_migrations WHERE finished_at > 1e12 ORDER BY 1`;
  expect(await db.prepare(finished).raw().all()).toEqual([first, done, failed]);
});

test.each(["", "PRAGMA foreign_keys = ON;", "PRAGMA foreign_keys = OFF;"])(
  "a migration that begins with '%s' triggers foreign key actions as SQLite does",
  async (pragma) => {
    const schema = `DROP TABLE IF EXISTS pet; DROP TABLE IF EXISTS owner; CREATE TABLE owner (id INTEGER PRIMARY KEY, name);
      CREATE TABLE pet (owner REFERENCES owner ON DELETE CASCADE);
      INSERT INTO owner VALUES (1, 'a'); INSERT INTO pet VALUES (1);`;
    const sql = `${pragma} DELETE FROM owner; INSERT INTO owner (name) VALUES ('b')`;
    await db.exec(schema);
    write("0001_replace.sql", sql);
    expect(await tryMigrations(db, folder, RUN_ALL)).toEqual(["0001_replace"]);
    expect(await migrate(db, folder, RUN_ALL)).toEqual(["0001_replace"]);
    const control = new Sqlite(":memory:").exec(schema + sql);
    expect(await count("pet")).toBe(control.prepare("SELECT count(*) FROM pet").pluck().get());
  },
);

test("a migration cannot read the rowid of its own record", async () => {
  write("1.sql", "CREATE TABLE rowids (id); INSERT INTO rowids VALUES (last_insert_rowid())");
  await expect(migrate(db, folder)).rejects.toThrow(/has no value here/);
});

const TRIGGER =
  "CREATE TRIGGER added AFTER INSERT ON account BEGIN INSERT INTO audit VALUES (new.name); END";
const UNIQUE = "CREATE UNIQUE INDEX by_name ON account (name)";
const ACCOUNTS = `CREATE TABLE Account (id INTEGER PRIMARY KEY AUTOINCREMENT, name, note);
  CREATE TABLE audit (name); CREATE INDEX by_note ON account (note); ${UNIQUE};
  INSERT INTO account (name) VALUES ('a'), ('b'), ('c'); DELETE FROM account WHERE id = 3; ${TRIGGER};`;
const COLUMNS = "(id INTEGER PRIMARY KEY AUTOINCREMENT, name NOT NULL)";
const copy = (from: string, to: string) =>
  `CREATE TABLE ${to} ${COLUMNS}; INSERT INTO ${to} SELECT id, name FROM ${from};`;
const COPY_FIRST = `${copy("account", "n")} DROP TABLE account; ALTER TABLE n RENAME TO account;`;
const TO_BACKUP = "ALTER TABLE account RENAME TO x;";
const WITHOUT_BOTH = "DROP TRIGGER IF EXISTS Added; DROP INDEX IF EXISTS by_name;";
const column = (sql: string) => db.prepare(sql).pluck().all();
const objectNames = () =>
  column("SELECT name FROM sqlite_schema WHERE type != 'table' AND sql NOT NULL ORDER BY 1");
const nextId = () => column("INSERT INTO account (name) VALUES ('z') RETURNING id");

/** Writes the files, and applies each one at once if `isStepwise`. */
async function addFiles(files: readonly string[], isStepwise = false): Promise<void> {
  for (const [at, sql] of files.entries()) {
    if (isStepwise && at > 0) await migrate(db, folder);
    write(`${at + 1}.sql`, sql);
  }
}

/** Checks that the schema and the rows are those that SQLite has after the same statements. */
async function expectAsSqlite(sql: string): Promise<void> {
  const control = new Sqlite(":memory:").exec(sql);
  const schema = "SELECT name, sql FROM sqlite_schema WHERE tbl_name != 'db_migration' ORDER BY 1";
  for (const query of [schema, "SELECT * FROM account", "SELECT * FROM audit"])
    expect(await db.prepare(query).raw().all()).toEqual(control.prepare(query).raw().all());
}

const SHAPES: [string, ...string[]][] = [
  ["copies first", COPY_FIRST],
  ["renames first", `${TO_BACKUP} ${copy("x", "account")} DROP TABLE x;`],
  ["keeps a backup", `DROP TABLE IF EXISTS x; ${TO_BACKUP} ${copy("x", "account")}`],
  ["copies nothing", `DROP TABLE account; CREATE TABLE IF NOT EXISTS account ${COLUMNS};`],
  [
    "only seeds",
    `DROP TABLE account; CREATE TABLE account ${COLUMNS}; INSERT INTO account (name) VALUES ('s');`,
  ],
  [
    "creates its objects while the old table has them",
    `${TO_BACKUP} ${copy("x", "account")} ${TRIGGER.replace("added", "IF NOT EXISTS added")};
     ${UNIQUE.replace("by_name", "IF NOT EXISTS by_name")}; DROP TABLE x;`,
  ],
  [
    "uses other spellings",
    `BEGIN; CREATE TEMP TABLE b AS SELECT id, name FROM account; DROP TABLE IF EXISTS main.[ACCOUNT];
     CREATE TABLE "account" ${COLUMNS};
     WITH r AS (SELECT * FROM b) INSERT OR IGNORE INTO main.\`aCCount\` SELECT * FROM r; COMMIT;`,
  ],
  [
    "runs twice",
    `PRAGMA foreign_keys = OFF; ${COPY_FIRST} PRAGMA foreign_keys = ON; ${COPY_FIRST}`,
  ],
  [
    "drops the table in an earlier file",
    `${copy("account", "n")} DROP TABLE account;`,
    "ALTER TABLE n RENAME TO account;",
  ],
  [
    "renames and drops the table in an earlier file",
    `${TO_BACKUP} ${copy("x", "n")} DROP TABLE x;`,
    "ALTER TABLE n RENAME TO account;",
  ],
  ["renames the table in an earlier file", TO_BACKUP, `${copy("x", "account")} DROP TABLE x;`],
];

test.for(SHAPES.flatMap((shape) => [false, true].map((each) => [shape[0], each, shape] as const)))(
  "a rebuild that %s fails until it restores its objects, and keeps the counter (stepwise: %s)",
  async ([, isStepwise, [, ...rebuild]]) => {
    const files = [ACCOUNTS, ...rebuild];
    await addFiles(files, isStepwise);
    await expect(tryMigrations(db, folder)).rejects.toThrow("would lack the trigger added");
    const { code, message } = await migrate(db, folder).catch((error) => error);
    expect(code).toBe("REFUSED");
    expect(await count("db_migration")).toBe(files.length - 1);
    const advice = message.match(/^(?:DROP|CREATE) .*/gm).join("\n");
    expect(advice).toContain(TRIGGER);
    expect(advice).toContain(UNIQUE);
    write("9.sql", advice);
    for (const run of [tryMigrations, migrate]) expect(await run(db, folder)).toHaveLength(2);
    await expectAsSqlite(files.join("") + advice);
    expect(await nextId()).toEqual([4]);
    expect(await column("SELECT name FROM sqlite_sequence WHERE name LIKE '%:account'")).toEqual(
      [],
    );
  },
);

test.for([
  [
    "a trigger and an index under new names",
    `${COPY_FIRST} DROP TRIGGER IF EXISTS added; ${TRIGGER.replace("added", "added_2")};
     CREATE UNIQUE INDEX other ON "account"("name");`,
  ],
  ["a constraint instead of an index", `${COPY_FIRST.replace("NOT NULL", "UNIQUE")} ${TRIGGER};`],
  ["objects that it drops first", `${WITHOUT_BOTH} ${COPY_FIRST}`],
  [
    "a reset counter",
    `${WITHOUT_BOTH} ${COPY_FIRST} DELETE FROM sqlite_sequence WHERE name = 'account';`,
  ],
  ["a rename and its reversal", `${TO_BACKUP} ALTER TABLE x RENAME TO account;`],
])("a rebuild with %s does what SQLite does", async ([title, sql = ""]) => {
  await addFiles([ACCOUNTS, sql]);
  await migrate(db, folder);
  await expectAsSqlite(ACCOUNTS + sql);
  expect(await nextId()).toEqual([title === "a reset counter" ? 3 : 4]);
});

test("a row that a rebuild adds after the copy does not reuse an id", async () => {
  const seeded = COPY_FIRST.replace("DROP", "INSERT INTO n (name) VALUES ('d'); DROP");
  await addFiles([ACCOUNTS, seeded + WITHOUT_BOTH]);
  await migrate(db, folder);
  expect(await column("SELECT id FROM account")).toEqual([1, 2, 4]);
});

test("the check follows renames before and after a rebuild", async () => {
  const rebuild = `ALTER TABLE account RENAME TO client; ${COPY_FIRST.replaceAll("account", "client")}
    ALTER TABLE client RENAME TO customer;`;
  await addFiles([ACCOUNTS, rebuild]);
  await expect(migrate(db, folder)).rejects.toThrow("table customer would lack the trigger added");
  write("2.sql", rebuild + WITHOUT_BOTH);
  await migrate(db, folder);
  expect(await column("INSERT INTO customer (name) VALUES ('z') RETURNING id")).toEqual([4]);
});

test("the check covers the triggers of a view, and those that no migration has created", async () => {
  await db.exec(`CREATE VIEW v AS SELECT 1 AS a;
    CREATE TRIGGER put INSTEAD OF INSERT ON v BEGIN SELECT '${"é".repeat(20_000)}'; END`);
  write("1.sql", "DROP VIEW v; CREATE VIEW v AS SELECT 2 AS a");
  await expect(migrate(db, folder, RUN_ALL)).rejects.toThrow("would lack the trigger put");
});

test.for(["", "PRAGMA foreign_keys = OFF;"])(
  "a migration that begins with '%s' can delete statistics",
  async (pragma) => {
    const pets = `CREATE TABLE pet (a REFERENCES account ON DELETE CASCADE); INSERT INTO pet VALUES (1);`;
    await addFiles([
      `${ACCOUNTS} ${pets} ANALYZE`,
      `${pragma} ${WITHOUT_BOTH} ${COPY_FIRST} DELETE FROM sqlite_stat1`,
    ]);
    for (const run of [tryMigrations, migrate]) expect(await run(db, folder)).toHaveLength(2);
    expect([await count("sqlite_stat1 WHERE tbl = 'pet'"), await count("pet")]).toEqual([0, 1]);
    expect(await nextId()).toEqual([4]);
  },
);

test("a generated rebuild drops the indexes that its tool no longer lists, but no others", async () => {
  write(
    "1.sql",
    `CREATE TABLE t (a); CREATE UNIQUE INDEX "t_a_key" ON "t"("a");
     CREATE UNIQUE INDEX "partial" ON "t"("a") WHERE a > 0`,
  );
  write("2.sql", "-- RedefineTables\nCREATE TABLE n (a); DROP TABLE t; ALTER TABLE n RENAME TO t");
  await expect(migrate(db, folder)).rejects.toThrow("would lack the index partial");
  write("3.sql", "DROP INDEX IF EXISTS partial");
  await migrate(db, folder);
  expect(await objectNames()).toEqual([]);
});

test("Drizzle's rebuilds keep child rows, and may lose only the indexes that its snapshots drop", async () => {
  mkdirSync(join(folder, "meta"));
  const entries = ["0_a", "1_b", "2_empty"].map((tag, at) => ({ tag, when: at + 1 }));
  write("meta/_journal.json", JSON.stringify({ entries }));
  write("meta/0_snapshot.json", JSON.stringify({ tables: { t: { indexes: { Known: {} } } } }));
  write(
    "0_a.sql",
    `CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a); CREATE TABLE u (id, a REFERENCES t ON DELETE CASCADE);
     CREATE UNIQUE INDEX known ON t (a) WHERE a; CREATE UNIQUE INDEX "custom" ON "t" ("a");
     INSERT INTO t VALUES (1, 'tea'); INSERT INTO u VALUES (1, 1)`,
  );
  const rebuild = (table: string, columns: string) =>
    `CREATE TABLE \`__new_${table}\` (${columns}); INSERT INTO __new_${table} SELECT * FROM ${table};
     DROP TABLE ${table};--> statement-breakpoint\nALTER TABLE __new_${table} RENAME TO ${table};`;
  write(
    "1_b.sql",
    `PRAGMA foreign_keys=OFF; ${rebuild("t", "id INTEGER PRIMARY KEY AUTOINCREMENT, a NOT NULL")}
     PRAGMA foreign_keys=ON; ${rebuild("u", "id, a NOT NULL REFERENCES t ON DELETE CASCADE")}
     INSERT INTO t (a) VALUES ('tea'); ${"SELECT 1;".repeat(10_001)}`,
  );
  write("2_empty.sql", "-- nothing");
  await expect(migrate(db, folder)).rejects.toThrow("would lack the index custom");
  write("2_empty.sql", "DROP INDEX IF EXISTS custom");
  for (const run of [tryMigrations, migrate]) expect(await run(db, folder)).toHaveLength(2);
  expect([await count("u"), await count("t")]).toEqual([1, 2]);
});

test.for([
  ["table pet", "CREATE TABLE pet (account REFERENCES account ON DELETE CASCADE)"],
  ["view names", "CREATE VIEW names AS SELECT name FROM account"],
  ["trigger undo", "CREATE TRIGGER undo AFTER DELETE ON audit BEGIN DELETE FROM account; END"],
])("a rebuild fails if the %s would follow the old table", async ([object, sql]) => {
  await addFiles([ACCOUNTS + sql, `${WITHOUT_BOTH} ${TO_BACKUP} ${copy("x", "account")}`]);
  await expect(migrate(db, folder)).rejects.toThrow(`the ${object} would refer to "x" instead`);
  write("3.sql", `DROP ${object}; ${sql}`);
  expect(await migrate(db, folder)).toEqual(["2", "3"]);
});

test("a renamed table keeps its triggers when a later file reuses its name", async () => {
  await addFiles([ACCOUNTS, TO_BACKUP, "CREATE TABLE account (id REFERENCES x)"]);
  await migrate(db, folder);
  expect(await column("SELECT tbl_name FROM sqlite_schema WHERE type = 'trigger'")).toEqual(["x"]);
});

test.for([
  ["1.sql", "-- migrate:up", 1],
  ["1.sql", "-- +goose Up\nPRAGMA foreign_keys = ON;", 1],
  ["1.sql", "-- +migrate Up", 1],
  ["1.up.sql", "", 1],
  ["1.up.sql", "PRAGMA foreign_keys = ON;", 0],
  ["1.sql", "-- migrate:up transaction:false\nPRAGMA foreign_keys = ON;", 0],
] as const)("%s with %j has foreign keys as in its own tool", async ([name, header, pets]) => {
  await db.exec(`CREATE TABLE owner (id INTEGER PRIMARY KEY); INSERT INTO owner VALUES (1);
    CREATE TABLE pet (owner REFERENCES owner ON DELETE CASCADE); INSERT INTO pet VALUES (1)`);
  write(name, `${header}\nDELETE FROM owner`);
  for (const run of pets === 1 ? [tryMigrations, migrate] : [])
    await expect(run(db, folder, RUN_ALL)).rejects.toThrow("runs with foreign keys off");
  write(name, `${header}\nREPLACE INTO owner VALUES (1)`);
  for (const run of [tryMigrations, migrate]) await run(db, folder, RUN_ALL);
  expect(await count("pet")).toBe(pets);
});

test("PRAGMA foreign_keys = ON does not carry over into the next dbmate file", async () => {
  await addFiles([
    `-- migrate:up transaction:false
     PRAGMA foreign_keys = ON; CREATE TABLE owner (id INTEGER PRIMARY KEY); INSERT INTO owner VALUES (1);
     CREATE TABLE pet (owner REFERENCES owner ON DELETE CASCADE); INSERT INTO pet VALUES (1)`,
    "-- migrate:up\nREPLACE INTO owner VALUES (1)",
  ]);
  await migrate(db, folder);
  expect(await count("pet")).toBe(1);
});

test("a late rebuild fails if it would lose the objects of a later, applied file", async () => {
  write("1.sql", `CREATE TABLE account ${COLUMNS}; CREATE TABLE audit (name)`);
  write("3.sql", `${TRIGGER}; CREATE UNIQUE INDEX "by_name" ON "account"("name")`);
  await migrate(db, folder);
  write("2.sql", `-- RedefineTables\n${COPY_FIRST}`);
  for (const run of [tryMigrations, migrate]) {
    const { message } = await run(db, folder, { assumeNew: "2" }).catch((error) => error);
    expect(message).toContain("would lack the trigger added");
    expect(message).toContain("would lack the index by_name");
  }
});

test("Prisma's rebuild fails if it omits an index that the schema has, as after a merge", async () => {
  const migrations = join(folder, "migrations");
  const add = (name: string, sql: string) => {
    mkdirSync(join(migrations, name), { recursive: true });
    writeFileSync(join(migrations, name, "migration.sql"), sql);
  };
  const unique = (column: string) => `CREATE UNIQUE INDEX "T_${column}_key" ON "T"("${column}");`;
  add("20250101000000_init", `CREATE TABLE "T" (a, b, c); ${["a", "b", "c"].map(unique).join("")}`);
  write("migrations/migration_lock.toml", 'provider = "sqlite"');
  add(
    "20250102000000_rebuild",
    `-- RedefineTables
     CREATE TABLE n (a, b, c); DROP TABLE "T"; ALTER TABLE n RENAME TO "T"; PRAGMA foreign_key_check`,
  );
  add("20250103000000_again", unique("c"));
  write("schema.prisma", "model T {\n  a Int @unique\n  b Int\n  c Int @unique\n}\n");
  const { message } = await migrate(db, migrations).catch((error) => error);
  expect(message.match(/would lack the index \w+/g)).toEqual(["would lack the index T_a_key"]);
  add("20250104000000_repair", unique("a"));
  await migrate(db, migrations);
  expect(await objectNames()).toEqual(["T_a_key", "T_c_key"]);
});

test("a script that writes returns the rows of its checks, and stays atomic", async () => {
  const script = `PRAGMA foreign_keys = OFF; BEGIN;
    CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p); INSERT INTO c VALUES (7);
    PRAGMA main.foreign_key_check; INSERT INTO p VALUES (7); PRAGMA foreign_key_check(c);
    PRAGMA integrity_check; COMMIT`;
  const orphan = { table: "c", rowid: 1, parent: "p", fkid: 0 };
  const rowsOf = ({ results }: ExecResult) => results.flatMap(({ rows }) => rows);
  expect(rowsOf(await db.exec(script))).toEqual([orphan, { integrity_check: "ok" }]);
  for (const sql of [
    "PRAGMA foreign_keys = ON",
    "INSERT INTO p VALUES (8)",
    "WITH q AS (SELECT 1) SELECT * FROM q WHERE 0",
  ])
    expect(rowsOf(await db.exec(`${sql}; PRAGMA quick_check`))).toEqual([{ quick_check: "ok" }]);
  const inner = db.transaction((tx) => tx.exec("INSERT INTO p VALUES (9); PRAGMA quick_check"));
  expect(rowsOf(await inner)).toEqual([{ quick_check: "ok" }]);
  const failing = db.exec("DELETE FROM c; PRAGMA quick_check; INSERT INTO p VALUES (7)");
  await expect(failing).rejects.toMatchObject({ statementIndex: 2 });
  expect(await count("c")).toBe(1);
});

const [KEYS_OFF, KEYS_ON] = ["PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys = ON"];
const FAMILY = `CREATE TABLE p (id INTEGER PRIMARY KEY ON CONFLICT REPLACE, n);
  CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); CREATE TABLE log (n);
  INSERT INTO p VALUES (1, 1); INSERT INTO c VALUES (1)`;
const MANY = `SELECT 1${"; SELECT 1".repeat(10_000)}`;
const legacyRebuild = (last: string) => `PRAGMA legacy_alter_table = ON;
  ALTER TABLE p RENAME TO old; CREATE TABLE p (id INTEGER PRIMARY KEY, n);
  INSERT INTO p SELECT * FROM old; DROP TABLE old; ${last}; PRAGMA legacy_alter_table = OFF`;

test.each([
  ["updates with keys off", "UPDATE p SET n = 2; PRAGMA quick_check", "INSERT INTO log VALUES (1)"],
  ["sets legacy_alter_table", legacyRebuild("PRAGMA quick_check"), "SELECT 1"],
])("a script that %s returns its check", async (_, off, on) => {
  await db.exec(FAMILY);
  const { results } = await db.exec(`${KEYS_OFF}; ${off}; ${KEYS_ON}; ${on}`);
  const at = off.split(";").findIndex((sql) => sql.includes("quick_check")) + 1;
  expect(results[at]?.rows).toEqual([{ quick_check: "ok" }]);
  expect(results).toHaveLength(off.split(";").length + 3);
  expect(await count("c JOIN p ON p.id = c.p")).toBe(1);
});

test.each([
  ["a check", "INSERT INTO p VALUES (1, 2); PRAGMA foreign_key_check"],
  ["a check and a rename", legacyRebuild("PRAGMA foreign_key_check")],
  ["steps and a rename", legacyRebuild(MANY)],
  ["steps and a replaced row", `INSERT INTO p VALUES (1, 2); ${MANY}`],
  [
    "steps and a trigger",
    `CREATE TRIGGER t AFTER INSERT ON log BEGIN DELETE FROM p; END; INSERT INTO log VALUES (0); ${MANY}`,
  ],
])("a script with %s never runs with keys on what needs them off", async (_, off) => {
  await db.exec(FAMILY);
  const script = db.exec(`${KEYS_OFF}; ${off}; ${KEYS_ON}; INSERT INTO log VALUES (1)`);
  await expect(script).rejects.toThrow("between OFF and ON");
  expect([await count("c"), await count("log")]).toEqual([1, 0]);
});

test("a script with a check may end with keys off only if it uses them", async () => {
  await db.exec(FAMILY);
  const unused = db.exec(`${KEYS_OFF}; PRAGMA quick_check`);
  await expect(unused).rejects.toThrow("later writes would still cascade");
  await db.exec(`${KEYS_OFF}; PRAGMA quick_check; ${KEYS_ON}`);
  await db.exec(`${KEYS_OFF}; PRAGMA quick_check; REPLACE INTO p VALUES (1, 2)`);
  expect(await count("c")).toBe(1);
});

test("a large script may insert with keys off, and then cascade with them on", async () => {
  await db.exec(FAMILY.replace(" ON CONFLICT REPLACE", ""));
  const load = `INSERT INTO p VALUES (2, 2), (3, 3); INSERT INTO c VALUES (2); ${MANY};
    CREATE TABLE copy AS SELECT * FROM p; DROP TABLE copy; CREATE INDEX by_p ON c (p)`;
  await db.exec(`${KEYS_OFF}; ${load}; ${KEYS_ON}; DELETE FROM p WHERE id = 1`);
  expect([await count("p"), await count("c")]).toEqual([2, 1]);
});

test("a large migration with keys on may fire a trigger that deletes a parent", async () => {
  write("1.sql", `${FAMILY}; CREATE TRIGGER t AFTER INSERT ON log BEGIN DELETE FROM p; END`);
  write("2.sql", `${KEYS_ON}; INSERT INTO log VALUES (1); ${MANY}`);
  await migrate(db, folder);
  expect(await count("c")).toBe(0);
});

test("a check that fails after its script has committed says so", async () => {
  await db.exec(FAMILY);
  const script = `INSERT INTO log VALUES (1); ${KEYS_OFF}; PRAGMA foreign_key_check(nowhere); ${KEYS_ON}`;
  await expect(db.exec(script)).rejects.toMatchObject({ outcome: "applied", statementIndex: 2 });
  expect(await count("log")).toBe(1);
});

test("a rebuild does not run if the file that restores its objects fails", async () => {
  await addFiles([ACCOUNTS, COPY_FIRST, `DELETE FROM nowhere; ${TRIGGER}; ${UNIQUE}`]);
  await expect(migrate(db, folder)).rejects.toThrow("3.sql:1: no such table: nowhere");
  expect(await objectNames()).toEqual(["added", "by_name", "by_note"]);
  write("3.sql", `${TRIGGER}; ${UNIQUE}`);
  const runs = Array.from({ length: 3 }, () => migrate(db, folder));
  expect((await Promise.all(runs)).flat().sort()).toEqual(["2", "3"]);
});

test.for([
  ['"a" COLLATE NOCASE', true],
  ['"a" COLLATE "nocase", "b"', true],
  ['"a"||"b"', true],
  ['"a" DESC, "b"', false],
] as const)("a generated rebuild misses a unique index on (%s): %s", async ([key, isMissed]) => {
  await addFiles([
    `CREATE TABLE t (a, b); CREATE UNIQUE INDEX "i" ON "t"(${key})`,
    "-- RedefineTables\nCREATE TABLE n (a, b); DROP TABLE t; ALTER TABLE n RENAME TO t",
  ]);
  const outcome = await migrate(db, folder).catch((error) => error.message);
  expect(outcome.includes("would lack the index i")).toBe(isMissed);
});

test.for([
  "(name) SELECT 'x' WHERE NOT EXISTS (SELECT 1 FROM account)",
  "(name) SELECT * FROM (SELECT 'x')",
  "SELECT 1, 'x'",
  "VALUES (1, (SELECT count(*) FROM audit))",
])("seeds get SQLite's ids after INSERT INTO account %s", async (rows) => {
  const sql = `${WITHOUT_BOTH} DROP TABLE account; CREATE TABLE account ${COLUMNS};
    INSERT INTO account ${rows}; INSERT INTO account (name) VALUES ('y')`;
  await addFiles([ACCOUNTS, sql]);
  await migrate(db, folder);
  await expectAsSqlite(ACCOUNTS + sql);
});

test("a rebuild does not run if the second of two files that restore its objects fails", async () => {
  const ofAudit = "CREATE TRIGGER noted AFTER INSERT ON audit BEGIN SELECT 1; END";
  const rebuildAudit = "CREATE TABLE n (name); DROP TABLE audit; ALTER TABLE n RENAME TO audit";
  await addFiles([
    `${ACCOUNTS}; ${ofAudit}`,
    `${COPY_FIRST}; ${rebuildAudit}`,
    `${TRIGGER}; ${UNIQUE}`,
    `${ofAudit}; DELETE FROM nowhere`,
  ]);
  await expect(migrate(db, folder)).rejects.toThrow("4.sql:1: no such table: nowhere");
  expect(await objectNames()).toContain("noted");
});

test("a rebuild that relies on a later file runs although a file between them needs a cascade", async () => {
  await addFiles([
    `${ACCOUNTS}; CREATE TABLE owner (id INTEGER PRIMARY KEY); INSERT INTO owner VALUES (1), (2);
     CREATE TABLE pet (owner REFERENCES owner ON DELETE CASCADE); INSERT INTO pet VALUES (1), (2)`,
    `PRAGMA foreign_keys = OFF; DELETE FROM audit; ${COPY_FIRST} ${KEYS_ON}`,
    "DELETE FROM owner WHERE id = 2",
    `${TRIGGER}; ${UNIQUE}`,
  ]);
  await migrate(db, folder);
  expect(await count("pet")).toBe(1);
});
