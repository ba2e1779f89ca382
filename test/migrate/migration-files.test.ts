/** Tests which files in a folder count as migrations. */

import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { readMigrations } from "../../src/migrate/migration-files.ts";

const before = process.cwd();
let folder = "";

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), "balsa-migration-files-"));
  for (const name of ["0002_prisma", "meta", "deeper/0003_no"]) {
    mkdirSync(join(folder, name), { recursive: true });
  }
  const files = ["0001_first.sql", "0002_prisma/migration.sql", "meta/0000_snapshot.json"];
  for (const name of [...files, "deeper/0003_no/migration.sql", "notes.md"]) {
    writeFileSync(join(folder, name), "SELECT 1");
  }
  process.chdir(folder);
});

afterEach(() => {
  process.chdir(before);
  rmSync(folder, { recursive: true });
});

test("SQL files and Prisma folders are found as migrations regardless of the working directory", async () => {
  for (const given of [folder, `${folder}/`, ".", "./"]) {
    const names = (await readMigrations(given)).map(({ name }) => name);
    expect(names, given).toEqual(["0001_first", "0002_prisma"]);
  }
});

test("an empty migration is considered unfinished unless Drizzle or Prisma generated it", async () => {
  const empty = "-- add city\n ;";
  for (const name of ["0001_first.sql", "0002_prisma/migration.sql", "0003_drizzle.sql"]) {
    writeFileSync(join(folder, name), empty);
  }
  writeFileSync(join(folder, "0004_written.sql"), "SELECT 1");
  const entries = [{ tag: "0003_drizzle", when: 1 }];
  writeFileSync(join(folder, "meta/_journal.json"), JSON.stringify({ entries }));
  const unwritten = (await readMigrations(folder)).filter((migration) => migration.isUnwritten);
  expect(unwritten.map(({ name }) => name)).toEqual(["0001_first"]);
});
