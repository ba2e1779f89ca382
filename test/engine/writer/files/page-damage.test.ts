/** Tests what the writer, the readers and the copies do with a page that fails its checksum. */

import { readFileSync, writeFileSync } from "node:fs";
import { expect, test } from "vitest";
import { copyOne, packDatabases } from "../../../../src/engine/shared/copies/copy-databases.ts";
import { readContents } from "../../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import { CatalogDamaged } from "../../../../src/engine/shared/sqlite/engine-fault.ts";
import { isMarked } from "../../../../src/engine/shared/sqlite/page-checksums.ts";
import { catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import { compactFile } from "../../../../src/engine/worker/vacuum-jobs.ts";
import { CATALOG_ID } from "../../../../src/model/databases.ts";
import { fileSize } from "../../../../src/std/files.ts";
import { flipByte, rotText } from "../../../support/faults/damage.ts";
import { failureOf, freshPath } from "../../support/engine-harness.ts";
import {
  change,
  faultsOf,
  filesOf,
  leaderWith,
  load,
  on,
  readersOf,
  recover,
} from "../../support/named-harness.ts";

const VALUE = "a value that the disk damages";

/** Returns a leader whose database "a" has a damaged page, and is closed. */
function damaged() {
  const leader = leaderWith("main", "a");
  leader.run("INSERT INTO t VALUES (?)", [VALUE], on("a"));
  leader.commit();
  leader.core.close();
  const file = filesOf(leader.path).get("a") as string;
  rotText(file, VALUE);
  leader.reopen();
  return { leader, file };
}

const faultIn = (error: { facts: Record<string, string> }) =>
  JSON.parse(error.facts["fault"] ?? "null");

test("a write that reads a damaged page takes only its database out of service", () => {
  const { leader } = damaged();
  const failure = leader.fail("INSERT INTO t SELECT * FROM t", [], on("a"));
  expect(failure.code).toBe("DATABASE_REPAIRING");
  expect(faultIn(failure)).toMatchObject({
    cause: "corrupt",
    isPageDamage: true,
    reason: expect.stringContaining("checksum"),
  });
  expect(leader.run("INSERT INTO t VALUES (1)").changes).toBe(1);
});

test("a reader asks for the repair of the database or the catalog that has the damaged page", () => {
  const { leader } = damaged();
  const faultOf = (name: string) => {
    try {
      return readersOf(leader.path).read(name);
    } catch (error) {
      return faultIn(error as never);
    }
  };
  expect(faultOf("a")).toMatchObject({ id: expect.toSatisfy((id) => id > 1), isPageDamage: true });
  expect(faultOf("main")).toEqual([]);
  leader.core.close();
  const catalog = catalogPath(leader.path);
  const page = withDatabaseFile(catalog, {}, (file) =>
    file
      .prepare<[], number>("SELECT rootpage FROM sqlite_schema WHERE name = 'balsa_database'")
      .pluck()
      .get(),
  );
  flipByte(catalog, Number(page) * 4096 - 100);
  expect(faultOf("main")).toMatchObject({ id: CATALOG_ID, isPageDamage: true });
});

test("a report of damage in the catalog stops the writer", () => {
  const request = { id: CATALOG_ID, cause: "corrupt", reason: "page 3" } as const;
  expect(() => leaderWith("main").core.quarantine([request])).toThrow(CatalogDamaged);
});

test("a damaged file is left out of a pack, and is not copied alone", async () => {
  const { leader } = damaged();
  const pack = freshPath();
  await packDatabases(leader.path, pack);
  expect(readContents(pack).databases).toMatchObject([
    { name: "main", problem: null },
    { name: "a", bytes: 0, problem: expect.stringContaining("does not match its checksum") },
  ]);
  await expect(copyOne(leader.path, "a", freshPath())).rejects.toThrow(
    "does not match its checksum",
  );
});

test.each(["NOOP", "PASSIVE"])(
  "a file has all commits after a crash that follows a %s checkpoint and damage to its WAL",
  (mode) => {
    const leader = leaderWith("a");
    const file = filesOf(leader.path).get("a") as string;
    leader.run("CREATE TABLE other (n)", [], on("a"));
    leader.commit();
    const at = fileSize(`${file}-wal`) + 100;
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    leader.commit();
    withDatabaseFile(file, {}, (database) => database.pragma(`wal_checkpoint(${mode})`));
    // The log no longer completes a file that is synced.
    if (mode === "PASSIVE") leader.core.checkpoint();
    const crashed = [file, `${file}-wal`].map((path) => [path, readFileSync(path)] as const);
    leader.core.close();
    for (const [path, bytes] of crashed) writeFileSync(path, bytes);
    flipByte(`${file}-wal`, at);
    leader.reopen();
    recover(leader.core, leader.log);
    expect(faultsOf(leader.core)).toBe("");
    expect(readersOf(leader.path).read("a")).toEqual([1]);
  },
);

test("a file whose first page has lost its trailer is damaged, and is not read unchecked", async () => {
  const { leader, file } = damaged();
  writeFileSync(file, readFileSync(file).fill(0, 4096 - 24, 4096));
  expect(() => readersOf(leader.path).read("a")).toThrow("out of service");
  await expect(copyOne(leader.path, "a", freshPath())).rejects.toThrow("page 1 of");
  expect(() => compactFile({ path: file, to: freshPath(), addsChecksums: true })).toThrow(
    "page 1 of",
  );
  leader.core.close();
  leader.reopen();
  expect(leader.fail("INSERT INTO t VALUES (1)", [], on("a")).code).toBe("DATABASE_REPAIRING");
  expect(faultsOf(leader.core)).toContain("a: page 1 of");
});

test("while a member is too old for checksums, new files get none, and files with them are refused", async () => {
  const leader = leaderWith("main");
  const copy = freshPath();
  await copyOne(leader.path, "main", copy);
  leader.core.allowChecksums(false);
  change(leader, "create", "a");
  leader.commit();
  expect(isMarked(filesOf(leader.path).get("a") as string)).toBe(false);
  expect(failureOf(load(leader, "create", "b", readFileSync(copy))).message).toContain(
    "finish the upgrade",
  );
  leader.commit();
  leader.core.detectChange();
  expect(leader.core.health.withoutChecksums).toEqual({ names: ['"a"'], count: 1 });
});
