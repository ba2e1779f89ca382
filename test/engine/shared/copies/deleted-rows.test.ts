/** Tests that copies of a database have all of its rows, and nothing of those that were deleted. */

import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { inspectFile } from "../../../../src/engine/shared/content/whole-file.ts";
import { beginCopy, makeCopy } from "../../../../src/engine/shared/copies/copy-databases.ts";
import { eraseUnused } from "../../../../src/engine/shared/copies/erase-unused.ts";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import {
  createWithChecksums,
  isMarked,
  openConnection,
  verifyPages,
} from "../../../../src/engine/shared/sqlite/page-checksums.ts";
import { freshPath } from "../../support/engine-harness.ts";
import { leaderWith, on } from "../../support/named-harness.ts";

const numbers = (count: number) =>
  `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ${count})`;
/** Scattered keys and sizes make pages split and merge, and values overflow. */
const CHURN = `
  CREATE TABLE t (k UNIQUE, v); CREATE TABLE w (k PRIMARY KEY, v) WITHOUT ROWID;
  CREATE TABLE dropped (v DEFAULT 'SECRET');
  ${numbers(1_500)} INSERT INTO t SELECT (i * 7919 % 1501) || word, replace(hex(zeroblob(
    iif(i % 50 < 2, i * 9, i % 13))), '00', word) FROM (SELECT i, iif(i % 3, 'SECRET', 'public') AS word FROM n);
  INSERT INTO w SELECT * FROM t; INSERT INTO dropped SELECT v FROM t; DROP TABLE dropped;
  DELETE FROM t WHERE k LIKE '%SECRET'; DELETE FROM w WHERE k LIKE '%SECRET';
  UPDATE t SET v = v || 'x' WHERE rowid % 2`;

const hasSecret = (path: string) => readFileSync(path).includes("SECRET");

function fileWith(sql: string, open = openConnection): string {
  const path = freshPath();
  open(path).exec(sql).close();
  return path;
}

describe.each([
  ["with", createWithChecksums],
  ["without", openConnection],
])("in a file %s checksums", (_, open) => {
  test.for([
    [512, "NONE"],
    [4_096, "INCREMENTAL"],
    [65_536, "NONE"],
  ] as const)("erasing pages of %i bytes with auto_vacuum %s keeps the content", ([size, mode]) => {
    const path = fileWith(
      `PRAGMA page_size = ${size}; PRAGMA auto_vacuum = ${mode}; ${CHURN}`,
      open,
    );
    const { digest } = readFileContent(path);
    expect(hasSecret(path)).toBe(true);
    eraseUnused(path);
    expect(hasSecret(path)).toBe(false);
    expect(isMarked(path)).toBe(open === createWithChecksums);
    const bytes = readFileSync(path);
    if (isMarked(path))
      verifyPages(
        path,
        bytes,
        bytes.readUInt16BE(16) === 1 ? 65_536 : bytes.readUInt16BE(16),
        1,
        bytes.length,
      );
    const check = inspectFile({ path, check: "integrity_check", digest: true });
    expect(check).toEqual({ kind: "intact", contentDigest: digest });
  });
});

test("a file whose free list has a page that is in use stays as it is", () => {
  const path = fileWith(CHURN);
  const bytes = readFileSync(path);
  bytes.writeUInt32BE(2, (bytes.readUInt32BE(32) - 1) * 4_096 + 8);
  writeFileSync(path, bytes);
  eraseUnused(path);
  expect(readFileSync(path).equals(bytes)).toBe(true);
});

test("erasing does not give a damaged page a valid checksum", () => {
  const path = fileWith(CHURN, createWithChecksums);
  const bytes = readFileSync(path);
  const trunk = bytes.readUInt32BE(32);
  bytes.fill(7, trunk * 4_096 - 40, trunk * 4_096 - 30);
  writeFileSync(path, bytes);
  eraseUnused(path);
  expect(() => verifyPages(path, readFileSync(path), 4_096, 1, bytes.length)).toThrow();
});

test("a pack and the copy of one database lack deleted rows, unless it is for a move", async () => {
  const leader = leaderWith("main", "acme");
  for (const name of ["main", "acme"])
    leader.script(CHURN.replaceAll(/\b([tw])\b/g, "$1$1"), on(name));
  leader.commit();
  const [pack, one, exact] = [freshPath(), freshPath(), freshPath()];
  await makeCopy({ path: leader.path, database: null, to: pack });
  await beginCopy({ path: leader.path, database: "acme", to: one });
  await beginCopy({ path: leader.path, database: "acme", to: exact, isExact: true });
  expect([pack, one, exact].map(hasSecret)).toEqual([false, false, true]);
});

const TEXT = "INSERT INTO x VALUES ('secret'), ('public'); DELETE FROM x WHERE a = 'secret'";
const BOXES =
  "INSERT INTO x (id, a, b) VALUES (1, 2, 3), (0x736563726574, 4, 5); DELETE FROM x WHERE id > 1";

test.for([
  ["FTS5", `CREATE VIRTUAL TABLE x USING fts5(a); ${TEXT}`, "a MATCH 'public'"],
  ["FTS4", `CREATE VIRTUAL TABLE x USING FTS4(a); ${TEXT}`, "a MATCH 'public'"],
  ["R*Tree", `CREATE VIRTUAL TABLE x USING rtree(id, a, b, +c); ${BOXES}`, "a = 2 AND b = 3"],
  ["sqlite_stat4", `CREATE TABLE x (a UNIQUE); ${TEXT.replace(";", "; ANALYZE;")}`, "a = 'public'"],
] as const)("a plain file has nothing of a deleted row in %s", ([, sql, match]) => {
  const [path, control] = [fileWith(`${sql}; VACUUM`), freshPath()];
  copyFileSync(path, control);
  makePlain(path);
  expect([control, path].map((one) => readFileSync(one).includes("secret"))).toEqual([true, false]);
  const query = `SELECT count(*) FROM x WHERE ${match}`;
  expect(withDatabaseFile(path, {}, (file) => file.prepare(query).pluck().get())).toBe(1);
  expect(inspectFile({ path, check: "integrity_check" }).kind).toBe("intact");
});
