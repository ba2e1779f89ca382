/**
 * Tests the crashes and mix-ups that the rules in docs/decisions/databases.md#one-log prevent, one
 * at a time.
 */

import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import {
  copyOne,
  describe as manifestOf,
  packDatabases,
} from "../../../../src/engine/shared/copies/copy-databases.ts";
import { catalogPath, databasesDirectory } from "../../../../src/engine/shared/tables/catalog.ts";
import { ContentSnapshot } from "../../../../src/engine/worker/content-snapshot.ts";
import { openLog } from "../../../../src/log/open-log.ts";
import { durably, seedLog } from "../../../../src/log/seed-log.ts";
import { recoverNode } from "../../../../src/server/recover-node.ts";
import { OpenSessionResponseCodec } from "../../../../src/wire/generated/codecs.ts";
import { NamedFiles, watchSyncs } from "../../../sim/named-files.ts";
import { freshPath, onlyResult, openCore, TestLeader } from "../../support/engine-harness.ts";
import {
  change,
  contentsOf,
  crashAtCommit,
  filesOf,
  install,
  leaderWith,
  load,
  on,
  readersOf,
  recover,
  saved,
} from "../../support/named-harness.ts";

const INSERT = "INSERT INTO t VALUES (?)";

function openSession(leader: TestLeader, name: string, seed: number): number {
  const outcome = leader.transact("openSession", on(name, { seed }));
  if (outcome.kind !== "proposal") throw new Error(outcome.kind);
  return OpenSessionResponseCodec.decode(outcome.result).session;
}

/**
 * Returns a leader whose database `a` has committed entry 3, while the catalog is still at entry 2.
 */
function leaderWithFileAhead(): TestLeader {
  const leader = leaderWith("a");
  leader.run(INSERT, [1], on("a"));
  const survive = crashAtCommit(2);
  expect(() => leader.commit()).toThrow("crashed");
  survive();
  return leader;
}

test.each([1, 2, 3, 4])(
  "a writer that dies at file %i of a commit loses and repeats nothing",
  (at) => {
    const leader = leaderWith("main", "a", "b");
    for (const name of ["main", "a", "b"]) leader.run(INSERT, [1], on(name));
    const survive = crashAtCommit(at);
    expect(() => leader.commit()).toThrow("crashed");
    survive();
    leader.reopen();
    expect(contentsOf(leader.path)).toEqual(contentsOf(leader.follower()));
  },
);

test.each([1, 2, 3, 4])(
  "a recovery is completed by the next writer if the first one dies at commit %i",
  (at) => {
    const leader = leaderWith("a", "b");
    leader.core.checkpoint();
    const [, ...named] = filesOf(leader.path).values();
    const cuts = named.map(saved);
    for (const [n, name] of ["a", "b", "a", "b"].entries()) {
      leader.run(INSERT, [n], on(name));
      leader.commit();
    }
    const { floor } = leader.core.state;
    leader.core.close();
    for (const cut of cuts) cut();
    leader.reopen();
    const survive = crashAtCommit(at);
    expect(() => recover(leader.core, leader.log, floor)).toThrow("crashed");
    survive();
    leader.reopen();
    recover(leader.core, leader.log, floor);
    expect(contentsOf(leader.path)).toEqual(contentsOf(leader.follower()));
  },
);

test("a file that was closed while a reader blocked its checkpoint is synced before the floor passes it", () => {
  onTestFinished(watchSyncs());
  const path = freshPath();
  const files = new NamedFiles(databasesDirectory(path));
  const leader = new TestLeader({ path, openLimit: { count: 1 } });
  for (const name of ["a", "b"]) change(leader, "create", name);
  leader.commit();
  const reader = new Database(filesOf(path).get("a"), { readonly: true });
  reader.exec("BEGIN; SELECT * FROM balsa_meta");
  for (const name of ["a", "b"]) {
    leader.script("CREATE TABLE t (n)", on(name));
    leader.commit();
  }
  leader.core.checkpoint();
  const { floor } = leader.core.state;
  expect(floor).toBe(leader.log.length);
  reader.close();
  leader.core.close();
  files.crashed({ chance: () => true });
  leader.reopen();
  recover(leader.core, leader.log, floor);
  expect(contentsOf(path)).toEqual(contentsOf(leader.follower()));
});

test("a new file is on disk as soon as the catalog lists it", () => {
  onTestFinished(watchSyncs());
  const leader = new TestLeader();
  const files = new NamedFiles(databasesDirectory(leader.path));
  change(leader, "create", "a");
  leader.commit();
  leader.core.close();
  files.crashed({ chance: () => true });
  expect(existsSync(filesOf(leader.path).get("a") as string)).toBe(true);
});

test("a retry finds its result in its own database, even if the catalog has lost the commit", () => {
  const leader = leaderWith("a", "b");
  const numbers = { session: openSession(leader, "a", 7), sequence: 1 };
  leader.commit();
  const cut = saved(catalogPath(leader.path));
  const insert = [{ sql: "INSERT INTO t VALUES (random()) RETURNING n" }];
  const first = onlyResult(leader.batch(insert, on("a", numbers)));
  leader.commit();
  leader.core.close();
  cut();
  leader.reopen();
  const retry = leader.batch(insert, on("a", numbers));
  expect([retry.kind, onlyResult(retry)]).toEqual(["answer", first]);
  for (const name of ["main", "b"])
    expect(leader.fail(INSERT, [1], on(name, numbers)).code).toBe("SESSION_EXPIRED");
});

test("a file from an entry that never committed does not become part of a later database", () => {
  const leader = leaderWith("a");
  change(leader, "create", "b", { seed: 77 });
  leader.script("CREATE TABLE secret (n)", on("b"));
  const survive = crashAtCommit(2);
  expect(() => leader.commit()).toThrow("crashed");
  survive();
  leader.log.length = 2;
  leader.reopen();
  // The same seed gives the same id, which otherwise happens only when the entry is redone.
  change(leader, "create", "c", { seed: 77 });
  leader.commit();
  expect(readersOf(leader.path).read("c", "SELECT name FROM sqlite_schema")).not.toContain(
    "secret",
  );
});

test("a database does not get the id of a dropped one", () => {
  const leader = leaderWith("a");
  const before = filesOf(leader.path).get("a");
  change(leader, "drop", "a");
  change(leader, "create", "a");
  leader.commit();
  expect(filesOf(leader.path).get("a")).not.toBe(before);
});

test("a restored database neither knows nor reissues the session ids of the original", async () => {
  const leader = leaderWith("a");
  const before = openSession(leader, "a", 1_000);
  leader.commit();
  const copy = freshPath();
  await copyOne(leader.path, "a", copy);
  const after = openSession(leader, "a", 2_000);
  load(leader, "replace", "a", readFileSync(copy));
  expect([before, after]).not.toContain(openSession(leader, "a", 3_000));
  for (const session of [before, after])
    expect(leader.fail(INSERT, [1], on("a", { session, sequence: 1 })).code).toBe(
      "SESSION_EXPIRED",
    );
});

test("a content check does not read a file that is ahead of the catalog", () => {
  const snapshot = new ContentSnapshot(leaderWithFileAhead().path, [], 0);
  onTestFinished(() => snapshot.close());
  expect(() => snapshot.open()).toThrow("already has later entries");
});

test("balsa recover refuses a node whose log ends before the last entry in its pack", async () => {
  const path = freshPath();
  const at = await packDatabases(leaderWithFileAhead().path, path);
  await install(path, manifestOf(at, path));
  const dir = dirname(path);
  await seedLog(dir, 1, "e".repeat(64), at);
  const log = openLog({ dir: join(dir, "log"), nodeId: 1 });
  const formed = { phase: "formed", clusterId: "c".repeat(32), members: [1] } as const;
  await durably(log, (done) => log.setIdentity({ ...log.identity, ...formed }, done));
  await new Promise<void>((resolve) => log.close(resolve));
  await expect(recoverNode(dir)).rejects.toThrow("entries up to 3, but its log ends at 2");
});

test("the number of open databases changes neither the results nor the log", () => {
  const scripts = [
    `CREATE TABLE p (id INTEGER PRIMARY KEY AUTOINCREMENT, v, w); CREATE INDEX by_v ON p (v); CREATE INDEX by_w ON p (w);
     CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); CREATE VIRTUAL TABLE f USING fts5(text)`,
    "INSERT INTO p (v, w) VALUES (1, 3), (1, 2), (1, 1), (random(), datetime('now', 'subsec'))",
    "INSERT INTO c VALUES (last_insert_rowid() + changes() + 1) RETURNING *",
    "INSERT INTO f SELECT hex(randomblob(4)) FROM p",
    "ANALYZE",
    "INSERT INTO c SELECT id FROM p WHERE v = 1 AND w > 0 RETURNING *",
    "INSERT INTO c VALUES (99)",
    "PRAGMA foreign_keys = OFF; DELETE FROM p WHERE id = 4",
    "DELETE FROM p WHERE id > 1 RETURNING *",
    "INSERT INTO p (v) SELECT count(*) FROM c UNION ALL SELECT text FROM f RETURNING *",
  ];
  const [small, large] = [1, 256].map((count) => {
    const leader = new TestLeader({ openLimit: { count } });
    for (const name of ["a", "b"]) change(leader, "create", name);
    const outcomes = scripts.flatMap((sql) =>
      ["a", "b"].map((name) => {
        leader.commit();
        return leader.script(sql, on(name));
      }),
    );
    leader.commit();
    const follower = openCore({ path: freshPath(), openLimit: { count: 257 - count } });
    expect(follower.apply(leader.log).mismatch).toBeNull();
    return { outcomes, contents: contentsOf(leader.path) };
  });
  const failures = small?.outcomes.flatMap((one) => ("failure" in one ? one.failure.message : []));
  expect([...new Set(failures)]).toEqual([
    expect.stringContaining("last_insert_rowid"),
    expect.stringContaining("FOREIGN KEY"),
  ]);
  expect(small).toEqual(large);
});
