/** Tests `node.local.database(name)` on the files of a real writer. */

import { copyFileSync, renameSync, rmSync } from "node:fs";
import { expect, onTestFinished, test } from "vitest";
import { LocalDatabase } from "../../src/embedded/local-database.ts";
import { LocalSnapshots } from "../../src/embedded/local-snapshots.ts";
import { encodeCatalogChange, limitsChange } from "../../src/wire/catalog-codec.ts";
import { filesOf, leaderWith, on } from "../engine/support/named-harness.ts";

const SELECT = "SELECT n FROM t ORDER BY n";
const failsWith = (code: string) => expect.objectContaining({ code });

function setUp() {
  const leader = leaderWith("a", "b");
  const snapshots = new LocalSnapshots(leader.path);
  onTestFinished(() => snapshots.close());
  const local = new LocalDatabase(snapshots);
  const insert = (name: string, n: number) => {
    leader.run("INSERT INTO t VALUES (?)", [n], on(name));
    leader.commit();
  };
  const select = (name: string) => local.database(name).prepare(SELECT).pluck();
  insert("a", 1);
  return { leader, snapshots, local, insert, select };
}

test("a transaction keeps the snapshot of its own database, and of no other", () => {
  const { local, insert, select } = setUp();
  const seen = local.database("a").transaction(() => {
    const before = select("b").all();
    insert("a", 2);
    insert("b", 3);
    return [before, select("a").all(), select("b").all()];
  });
  expect(seen).toEqual([[], [1], [3]]);
  expect(select("a").all()).toEqual([1, 2]);
});

test("an abandoned iterator hides new writes only until the next sweep", async () => {
  const { insert, select } = setUp();
  const rows = select("a").iterate();
  insert("a", 2);
  expect(select("a").all()).toEqual([1]);
  await expect.poll(() => select("a").all(), { timeout: 10_000 }).toEqual([1, 2]);
  expect([...rows]).toEqual([1]);
});

test("a dropped database is missing, unless the node may lack the entry that creates it", () => {
  const { leader, snapshots, select } = setUp();
  expect(select("a").all()).toEqual([1]);
  leader.execute(encodeCatalogChange({ verb: "drop", name: "a" }));
  leader.commit();
  expect(() => select("a").all()).toThrow(failsWith("NO_SUCH_DATABASE"));
  snapshots.requireIndex(leader.log.length + 1);
  for (const name of ["a", "b"]) expect(() => select(name).all()).toThrow(failsWith("UNAVAILABLE"));
  expect([0, 1].map((more) => snapshots.has(leader.log.length + more))).toEqual([true, false]);
});

test("an untrusted database and the catalog are refused", () => {
  const { leader, local, select } = setUp();
  leader.execute(encodeCatalogChange(limitsChange("a", { untrusted: true })));
  leader.commit();
  expect(() => select("a").all()).toThrow(failsWith("REFUSED"));
  expect(select("b").all()).toEqual([]);
  expect(() => local.database("*")).toThrow(failsWith("INVALID_ARGUMENT"));
});

test("a file that was swapped under the same name is reopened", () => {
  const { leader, insert, select } = setUp();
  const file = filesOf(leader.path).get("a") as string;
  expect(select("a").all()).toEqual([1]);
  leader.core.close();
  for (const suffix of ["", "-wal"]) {
    copyFileSync(file + suffix, `${file}.new`);
    renameSync(`${file}.new`, file + suffix);
  }
  rmSync(`${file}-shm`);
  leader.reopen();
  insert("a", 2);
  expect(select("a").all()).toEqual([1, 2]);
});
