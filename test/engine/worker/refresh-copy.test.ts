import { randomBytes } from "node:crypto";
import { copyFileSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import Sqlite from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { copyOne } from "../../../src/engine/shared/copies/copy-databases.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { pageDamage } from "../../../src/engine/shared/sqlite/page-checksums.ts";
import { refreshCopy } from "../../../src/engine/worker/refresh-copy.ts";
import { flipByte } from "../../support/faults/damage.ts";
import { freshPath } from "../support/engine-harness.ts";
import { filesOf, leaderWith } from "../support/named-harness.ts";

const insert = (count: number) => `INSERT INTO u
  WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT ${count})
  SELECT randomblob(3000) FROM s`;
const update = (id: number) => `UPDATE u SET x = randomblob(3000) WHERE rowid = ${id}`;

const imageOf = (file: string) =>
  withDatabaseFile(file, { readonly: true }, (db) => db.serialize());

/** Returns a database, and a receiver that gets one copy of it and then only the changed pages. */
async function follow() {
  const { path } = leaderWith("main", "shop");
  const [file = "", copy] = [filesOf(path).get("shop"), freshPath()];
  const db = new Sqlite(file, { timeout: 0 }).exec(`CREATE TABLE u (x); ${insert(600)}`);
  onTestFinished(() => void db.close());
  await copyOne(path, "shop", copy);
  let received = readFileSync(copy);
  /** Checks the receiver's file against SQLite's image. Returns the number of changed pages. */
  const refresh = (expected = imageOf(file)) => {
    const { bytes, changes } = refreshCopy({ path, database: "shop", copy });
    const [sent, { pages, pageBytes }] = [readFileSync(copy), changes];
    received = Buffer.concat([received, randomBytes(bytes)], bytes);
    for (const page of pages)
      sent.copy(received, page * pageBytes, page * pageBytes, (page + 1) * pageBytes);
    expect(received.equals(expected)).toBe(true);
    return pages.length;
  };
  return { db, file, copy, refresh };
}

test.for(["NOOP", "PASSIVE", "TRUNCATE"])(
  "a copy follows a file that changes, shrinks and grows between %s checkpoints",
  async (mode) => {
    const { db, refresh } = await follow();
    const change = (sql: string) => {
      db.exec(sql).pragma(`wal_checkpoint(${mode})`);
      return refresh();
    };
    expect(change(update(300))).toBeLessThanOrEqual(2);
    expect(change(update(1))).toBe(1);
    expect(change(`${update(1)}; ${update(600)}; ${update(1)}`)).toBe(2);
    expect(refresh()).toBe(0);
    change("DELETE FROM u WHERE rowid % 3; VACUUM");
    change("INSERT INTO u VALUES (zeroblob(100000))");
    change(insert(700));
  },
);

test("a copy lacks the pages that an open transaction has written to the WAL", async () => {
  const { db, file, refresh } = await follow();
  refresh();
  const committed = imageOf(file);
  db.exec("PRAGMA cache_size = 10; BEGIN; UPDATE u SET x = randomblob(3000)");
  expect(refresh(committed)).toBe(0);
  db.exec(`ROLLBACK; ${update(5)}`);
  expect(refresh()).toBe(1);
});

test("after the first refresh, pages that were not written are not compared", async () => {
  const { db, copy, refresh } = await follow();
  db.pragma("wal_checkpoint(TRUNCATE)");
  refresh();
  writeFileSync(copy, readFileSync(copy).fill(0, 1_000_000));
  db.exec(update(1));
  expect(refresh()).toBe(1);
});

test("the WAL is not pinned while many changes are sent, and no later change is missed", async () => {
  const { db, refresh } = await follow();
  refresh();
  db.exec(insert(4_500));
  refresh();
  expect(db.exec(update(7)).pragma("wal_checkpoint(TRUNCATE)")).toMatchObject([{ busy: 0 }]);
  expect(refresh()).toBe(1);
});

test("a refresh fails if the file of the database has been replaced", async () => {
  const { file, refresh } = await follow();
  refresh();
  copyFileSync(file, `${file}.new`);
  renameSync(`${file}.new`, file);
  expect(refresh).toThrow("was replaced");
});

test("a refresh fails instead of copying a page that fails its checksum", async () => {
  const { db, file, refresh } = await follow();
  db.pragma("wal_checkpoint(TRUNCATE)");
  const expected = imageOf(file);
  flipByte(file, 1_000_000);
  expect(() => refresh(expected)).toThrow("malformed");
  expect(pageDamage.take()?.reason).toContain("page 245 of");
});
