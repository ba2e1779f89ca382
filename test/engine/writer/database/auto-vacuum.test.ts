/**
 * The auto_vacuum mode is fixed when the file is created and does not affect the content of tables.
 */

import { statSync } from "node:fs";
import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { AUTO_VACUUM } from "../../../../src/model/settings.ts";
import {
  freshPath,
  openCore,
  openReader,
  readAll,
  TestLeader,
} from "../../support/engine-harness.ts";

const MODES = { none: 0, full: 1, incremental: 2 };

function busy(autoVacuum: keyof typeof MODES): TestLeader {
  const leader = new TestLeader({ autoVacuum });
  leader.exec("CREATE TABLE t (v); CREATE TABLE u (v); CREATE VIRTUAL TABLE f USING fts5(x)");
  for (let i = 0; i < 20; i += 1) {
    leader.run("INSERT INTO t VALUES (randomblob(20000))");
    leader.run("INSERT INTO f VALUES (hex(randomblob(40)))");
  }
  leader.run("DELETE FROM t WHERE rowid % 3 > 0");
  leader.run("PRAGMA incremental_vacuum(30)");
  leader.run("DROP TABLE u");
  leader.run("INSERT INTO t VALUES (random())");
  leader.commit();
  return leader;
}

test.each(AUTO_VACUUM)(
  "a file created with auto_vacuum %s reports that mode through PRAGMA auto_vacuum",
  (autoVacuum) => {
    const leader = busy(autoVacuum);
    const rows = readAll(openReader(leader.path), "PRAGMA auto_vacuum");
    expect(rows).toStrictEqual([{ auto_vacuum: MODES[autoVacuum] }]);
  },
);

test("an existing file keeps its auto_vacuum mode", () => {
  const path = freshPath();
  openCore({ path, autoVacuum: "incremental" }).close();
  openCore({ path, autoVacuum: "full" }).close();
  openCore({ path }).close();
  const file = new Database(path);
  expect(file.pragma("auto_vacuum", { simple: true })).toBe(2);
  file.close();
});

test("nodes with different auto_vacuum modes have the same digests and content", () => {
  const leader = busy("incremental");
  const expected = readFileContent(leader.path);
  const sizes = new Set<number>();
  for (const autoVacuum of AUTO_VACUUM) {
    const path = freshPath();
    const core = openCore({ path, autoVacuum });
    expect(core.apply(leader.log).mismatch).toBeNull();
    core.close();
    expect(readFileContent(path)).toStrictEqual(expected);
    sizes.add(statSync(path).size);
  }
  expect(sizes.size).toBeGreaterThan(1);
});
