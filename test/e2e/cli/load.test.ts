/** `balsa load`: large files, foreign keys, and resuming after a failure. */

import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { killAll, RunningCommand, until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";

let home = "";
let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-load-test-"));
  cluster = await TestCluster.start({ nodes: 1 });
  db = cluster.connect();
});

beforeEach(() => db.exec("DROP TABLE IF EXISTS child; DROP TABLE IF EXISTS t"));
afterEach(killAll);

afterAll(async () => {
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

const endpoints = () => ["--endpoints", cluster.endpoints.join(",")];

function load(lines: readonly string[], ...options: readonly string[]) {
  const file = join(home, "file.sql");
  writeFileSync(file, lines.join("\n"));
  return balsa("load", file, ...options, ...endpoints());
}

async function count(from: string): Promise<number> {
  return Number((await db.prepare(`SELECT count(*) AS n FROM ${from}`).get())?.["n"]);
}

const range = (length: number) => Array.from({ length }, (_, at) => at + 1);
const rows = (length: number) => range(length).map((id) => `INSERT INTO t VALUES(${id});`);
const TABLE = "CREATE TABLE t(id INTEGER PRIMARY KEY);";

test("balsa load runs a file that is too large for a single request", async () => {
  expect(await load([TABLE, ...rows(12_000)])).toMatchObject({ code: 0 });
  expect(await count("t")).toBe(12_000);
});

test("balsa sql suggests balsa load when a script is too long for a request", async () => {
  const { code, err } = await balsa("sql", "SELECT 1;".repeat(10_001), ...endpoints());
  expect(code).toBe(1);
  expect(err).toMatch(/LIMIT_EXCEEDED: .*Use balsa load/);
});

test("balsa load runs a file that fits into one request as one transaction", async () => {
  const { code, err } = await load([
    "BEGIN;",
    TABLE,
    ...rows(3),
    "INSERT INTO t VALUES(3);",
    "COMMIT;",
  ]);
  expect(code).toBe(1);
  expect(err).toMatch(/statement 6 \(line 6\): SQLITE_CONSTRAINT_PRIMARYKEY.*\nNothing was loaded/);
  await expect(count("t")).rejects.toThrow("no such table");
});

test.each([3, 12_000])("a dump with %i rows and an orphaned row can be loaded", async (size) => {
  const child = "CREATE TABLE child(up REFERENCES t(id)); INSERT INTO child VALUES(20000);";
  const dump = ["PRAGMA foreign_keys=OFF;", "BEGIN;", child, TABLE, ...rows(size), "COMMIT;"];
  expect(await load(dump)).toMatchObject({ code: 0 });
  expect([await count("child"), await count("t")]).toEqual([1, size]);
  if (size > 3) return;
  await db.exec("DROP TABLE child; DROP TABLE t");
  expect(await balsa("sql", dump.join(""), ...endpoints())).toMatchObject({ code: 0 });
  expect(await count("child")).toBe(1);
});

test.each([3, 12_000])(
  "balsa load cascades deletes after %i rows when foreign_keys=ON",
  async (size) => {
    const child = "CREATE TABLE child(up REFERENCES t(id) ON DELETE CASCADE);";
    const off = [
      "PRAGMA foreign_keys=OFF;",
      child,
      TABLE,
      ...rows(size),
      "INSERT INTO child VALUES(1);",
    ];
    expect(await load([...off, "PRAGMA foreign_keys=ON;", "DELETE FROM t;"])).toMatchObject({
      code: 0,
    });
    expect(await count("child")).toBe(0);
  },
);

test("with deferred foreign keys, balsa load inserts child rows after their parents", {
  tags: ["soak"],
}, async () => {
  const dump = [
    "PRAGMA defer_foreign_keys=TRUE;",
    "BEGIN TRANSACTION;",
    // Without the indexes for UNIQUE, SQLite would scan both tables for each parent row.
    "CREATE TABLE child(id INTEGER PRIMARY KEY, code TEXT UNIQUE REFERENCES t(code));",
    ...range(6_000).map((id) => `INSERT INTO child VALUES(${id},'c${id}');`),
    "CREATE TABLE t(id INTEGER PRIMARY KEY, code TEXT, next UNIQUE REFERENCES t(id));",
    // Rows 1 and 2 reference each other, and every later row references the next one.
    "INSERT INTO t VALUES(1,'c1',2);",
    "INSERT INTO t VALUES(2,'c2',1);",
    ...range(5_998).map((n) => `INSERT INTO t VALUES(${n + 2},'c${n + 2}',nullif(${n + 3},6001));`),
    "CREATE TRIGGER g AFTER INSERT ON child BEGIN UPDATE t SET code = 'changed'; END;",
    "CREATE UNIQUE INDEX i ON t(code);",
    "COMMIT;",
  ];
  expect(await load(dump)).toMatchObject({ code: 0 });
  expect(await count("child JOIN t USING (id, code)")).toBe(6_000);
  expect(await count("sqlite_schema WHERE name IN ('g', 'i')")).toBe(2);
  expect(await db.prepare("PRAGMA foreign_key_check").all()).toEqual([]);
});

test("balsa load saves orphaned rows to a file and loads the rest", async () => {
  const { code, err } = await load([
    "PRAGMA defer_foreign_keys=TRUE;",
    "CREATE TABLE child(id INTEGER PRIMARY KEY, up REFERENCES t(id));",
    "INSERT INTO child VALUES(1, 20000);",
    TABLE,
    ...rows(12_000),
  ]);
  expect(code).toBe(1);
  expect(await count("t")).toBe(12_000);
  expect(await count("child")).toBe(0);
  const path = /To continue:\nbalsa load (\S+)/.exec(err)?.[1] ?? "";
  expect(readFileSync(path, "utf8")).toContain("INSERT INTO child VALUES(1, 20000);");
  await db.exec("INSERT INTO t VALUES(20000)");
  expect(await balsa("load", path, ...endpoints())).toMatchObject({ code: 0 });
  expect(await count("child")).toBe(1);
  rmSync(join(path, ".."), { recursive: true });
});

test("balsa load rejects a truncated dump", async () => {
  for (const end of ["", "INSERT INTO t VALUES('cu"]) {
    const { code, err } = await load(["BEGIN;", TABLE, ...rows(2), end]);
    expect(err).toMatch(/the BEGIN on line 1 has no COMMIT.*\nNothing was loaded/);
    expect(code).toBe(1);
  }
});

test("a failed balsa load can be resumed with the printed --from option", async () => {
  const lines = [TABLE, ...rows(15_000)];
  lines[14_000] = "INSERT INTO t VALUES(1);";
  const { code, err } = await load(lines);
  expect(code).toBe(1);
  expect(err).toContain("statement 14001 (line 14001): SQLITE_CONSTRAINT_PRIMARYKEY");
  const from = /--from (\d+)/.exec(err)?.[1] ?? "";
  expect(await count("t")).toBe(Number(from) - 2);
  lines[14_000] = "INSERT INTO t VALUES(14000);";
  expect(await load(lines, "--from", from)).toMatchObject({ code: 0 });
  expect(await count("t")).toBe(15_000);
});

test("a failed balsa load prints each resume command on its own line", async () => {
  const orphan = "CREATE TABLE child(up REFERENCES t(id)); INSERT INTO child VALUES(20000);";
  const broken = "INSERT INTO nowhere VALUES(1);";
  const { code, err } = await load([
    ...["PRAGMA defer_foreign_keys=TRUE;", TABLE, orphan],
    ...[...rows(12_000), broken],
  ]);
  expect(code).toBe(1);
  const [, rest = "", postponed = ""] =
    /To continue:\nbalsa load (.+) --from \d+ --endpoints \S+\nbalsa load (.+) --endpoints \S+\n$/.exec(
      err,
    ) ?? [];
  expect(rest).toBe(join(home, "file.sql"));
  expect(readFileSync(postponed, "utf8")).toContain("INSERT INTO child VALUES(20000);");
  rmSync(join(postponed, ".."), { recursive: true });
});

test("Ctrl-C stops balsa load after the current request and prints the number of executed statements", async () => {
  const loading = new RunningCommand(["load", "-", ...endpoints()], "pipe");
  // Standard input stays open.
  loading.child.stdin?.on("error", () => {});
  loading.child.stdin?.write([TABLE, ...rows(30_000)].join("\n"));
  await until(
    async () => (await count("t").catch(() => 0)) > 0,
    () => `nothing was loaded: ${loading.err}`,
  );
  loading.child.kill("SIGINT");
  expect((await loading.ended).code).toBe(1);
  const from = Number(
    /interrupted\n.*To continue:\nbalsa load - --from (\d+) --endpoints/.exec(loading.err)?.[1],
  );
  expect(await count("t")).toBe(from - 2);
});
