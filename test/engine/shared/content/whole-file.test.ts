/**
 * Tests checking and compacting a whole database file. Valid content is not reported as corrupt,
 * and a copy behaves like the original.
 */

import { closeSync, openSync, readFileSync, rmSync, writeFileSync, writeSync } from "node:fs";
import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { findDamage } from "../../../../src/engine/shared/content/find-damage.ts";
import { inspectFile } from "../../../../src/engine/shared/content/whole-file.ts";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import { checkSeed, finishSeed } from "../../../../src/engine/shared/copies/import-database.ts";
import { openWriterConnection } from "../../../../src/engine/writer/database/writer-connection.ts";
import { freshPath, openCore, TestLeader } from "../../support/engine-harness.ts";
import { compactDatabase, inspectDatabase } from "../../support/inline-worker.ts";

function rowsOf(path: string, sql: string): unknown[] {
  const database = new Database(path, { readonly: true });
  try {
    return database.prepare(sql).raw().all();
  } finally {
    database.close();
  }
}

test("a snapshot is valid even if a time-dependent CHECK constraint no longer holds", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a CHECK (a > CURRENT_TIMESTAMP))");
  leader.run("INSERT INTO t VALUES ('2024-03-01')");
  leader.commit();
  expect(() => inspectDatabase(leader.path)).not.toThrow();
});

const FAILING_COLUMN = "kind TEXT AS (json_extract(body, '$.kind'))";

test.each([FAILING_COLUMN, "b NOT NULL DEFAULT (-NULL)"])(
  "a database with the added column %s can be copied, compacted, exported and imported",
  (column) => {
    const leader = new TestLeader();
    leader.exec("CREATE TABLE t (body); CREATE INDEX i ON t (body); INSERT INTO t VALUES ('')");
    leader.exec(`ALTER TABLE t ADD COLUMN ${column}`);
    leader.commit();
    const [path, compact] = [leader.follower(), freshPath()];
    const { digest } = readFileContent(path);
    for (const check of ["quick_check", "integrity_check"] as const)
      expect(inspectFile({ path, check, digest: true })).toEqual({
        kind: "intact",
        contentDigest: digest,
      });
    compactDatabase(path, compact);
    makePlain(compact);
    checkSeed(compact, compact);
    expect(readFileContent(compact).digest).toBe(digest);
  },
);

test.each([
  ["(body, v)", "CREATE INDEX i ON t (v COLLATE NOCASE DESC)"],
  ["(body, v UNIQUE)", ""],
  ["(body, v)", "CREATE INDEX i ON t (body, substr(v, 1, 9) || '' DESC) WHERE (t.v >= 'm') -- end"],
  ["(body PRIMARY KEY, v) WITHOUT ROWID", "CREATE INDEX i ON t (v)"],
])("a generated column that fails does not hide a corrupt index on t %s (%s)", (columns, index) => {
  const path = freshPath();
  const file = new Database(path);
  file.exec(`PRAGMA synchronous = OFF; CREATE TABLE t ${columns}; ${index}`);
  file.exec(
    `INSERT INTO t VALUES ('', 'a'), ('{}', 'marker'); ALTER TABLE t ADD ${FAILING_COLUMN}`,
  );
  expect([...findDamage(file, "integrity_check")]).toEqual([]);
  file.close();
  const bytes = readFileSync(path);
  bytes.write("z", bytes.lastIndexOf("marker") + 5);
  writeFileSync(path, bytes);
  const damaged = new Database(path, { readonly: true });
  const found = [...findDamage(damaged, "integrity_check")];
  damaged.close();
  expect(found).toEqual([expect.stringMatching(/^index \w+ differs from its table t$/)]);
});

test.each([
  ["INSERT INTO names SELECT name FROM sqlite_schema", "names"],
  ["ANALYZE", "sqlite_stat1"],
])("%s has the same effects on a node that has run balsa vacuum", (sql, table) => {
  const leader = new TestLeader();
  leader.exec(`CREATE VIEW v AS SELECT 1; CREATE TABLE a (x UNIQUE); CREATE TABLE b (x UNIQUE);
    CREATE TABLE c (x UNIQUE); CREATE TABLE names (n);
    INSERT INTO a VALUES (1); INSERT INTO b VALUES (1); INSERT INTO c VALUES (1)`);
  leader.commit();
  const [before, after] = [leader.follower(), freshPath()];
  compactDatabase(before, after);
  rmSync(before);
  leader.exec(sql);
  leader.commit();
  const follower = openCore({ path: after });
  expect(follower.apply(leader.log.slice(follower.state.appliedIndex)).mismatch).toBeNull();
  follower.close();
  const rows = `SELECT rowid, * FROM ${table}`;
  expect(rowsOf(after, rows)).toEqual(rowsOf(leader.path, rows));
});

/**
 * Imports a file in schema format 1, which SQLite wrote until 2012 and which ignores DESC in
 * indexes. `VACUUM INTO` upgrades it to format 4.
 */
function importLegacy(path: string): void {
  let file = new Database(path);
  file.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t(a) VALUES (1), (2), (3)");
  file.close();
  const bytes = openSync(path, "r+");
  writeSync(bytes, Buffer.from([0, 0, 0, 1]), 0, 4, 44);
  closeSync(bytes);
  file = new Database(path);
  file.exec("CREATE INDEX ta ON t(a DESC); CREATE TABLE o (id INTEGER PRIMARY KEY, a)");
  file.exec(
    "CREATE TABLE w (k, PRIMARY KEY (k DESC)) WITHOUT ROWID; INSERT INTO w VALUES (1), (2)",
  );
  file.close();
  checkSeed(path, path);
  finishSeed(path, { index: 1, term: 1 });
}

test("balsa vacuum does not change the content digest of an imported legacy file", () => {
  const [path, compact] = [freshPath(), freshPath()];
  importLegacy(path);
  compactDatabase(path, compact);
  expect(readFileContent(compact)).toEqual(readFileContent(path));
});

test("after balsa vacuum of an imported legacy file, a write has the same effects", () => {
  const [path, compact] = [freshPath(), freshPath()];
  importLegacy(path);
  compactDatabase(path, compact);
  const rows = [path, compact].map((file) => {
    openWriterConnection(file).close();
    const database = new Database(file);
    database.exec("INSERT INTO o(a) SELECT a FROM t WHERE a > 0");
    const found = database.prepare("SELECT * FROM o").raw().all();
    database.close();
    return found;
  });
  expect(rows[1]).toEqual(rows[0]);
});
