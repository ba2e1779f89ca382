/** Tests the copies of named databases: packs, single copies, and files that are loaded through the log. */

import {
  appendFileSync,
  existsSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
} from "node:fs";
import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { withDatabaseFile } from "../../src/engine/database-file.ts";
import { makePlain } from "../../src/engine/import-export/export-database.ts";
import { finishSeed } from "../../src/engine/import-export/import-database.ts";
import { catalogOf, unpack } from "../../src/engine/snapshot/pack.ts";
import {
  checkCopy,
  checkSnapshot,
  copyOne,
  describe as manifestOf,
  packDatabases,
} from "../../src/engine/snapshot/snapshot-main.ts";
import { namedDirectory, namedPath } from "../../src/engine/state-machine/catalog.ts";
import { failureOf, freshPath, openCore, type TestLeader } from "./support/engine-harness.ts";
import {
  contentsOf,
  crashAtCommit,
  filesOf,
  leaderWith,
  load,
  on,
  readersOf,
} from "./support/named-harness.ts";

async function packOf({ path }: TestLeader) {
  const pack = freshPath();
  return { pack, manifest: manifestOf(await packDatabases(path, pack), pack, `${pack}.hashes`) };
}

describe("a pack", () => {
  test("gives the receiver all databases, with nothing to recover", async () => {
    const leader = leaderWith("main", "a", "b");
    const { pack, manifest } = await packOf(leader);
    expect(manifest.through).toBeUndefined();
    checkSnapshot(pack, manifest);
    expect(contentsOf(pack)).toEqual(contentsOf(leader.path));
    expect(openCore({ path: pack }).state).toMatchObject({ appliedIndex: 5, floor: 5 });
  });

  test("whose catalog has a path as an id is refused, and so is that id anywhere else", async () => {
    const { pack } = await packOf(leaderWith("a"));
    const dir = namedDirectory(pack);
    const [named] = unpack(pack, dir);
    const bytes = readFileSync(named?.path ?? "");
    withDatabaseFile(pack, {}, (main) => main.exec("UPDATE balsa_database SET id = '../planted'"));
    expect(() => catalogOf(pack).map(({ id }) => namedPath(pack, id))).toThrow(/not an integer/);
    appendFileSync(pack, bytes);
    expect(() => unpack(pack, dir)).toThrow(/not an integer/);
    expect(existsSync(`${dir}/../planted.db`)).toBe(false);
  });

  test("with a file that is ahead says so, and the receiver applies that entry only once", async () => {
    const leader = leaderWith("a");
    leader.timeMs += 1_000;
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    const survive = crashAtCommit(2);
    expect(() => leader.commit()).toThrow("crashed");
    survive();
    const { pack, manifest } = await packOf(leader);
    expect(manifest).toMatchObject({ index: 2, through: { index: 3, timeMs: leader.timeMs } });
    checkSnapshot(pack, manifest);
    const core = openCore({ path: pack });
    expect(core.state.originIndex).toBe(3);
    expect(core.apply(leader.log.slice(2)).mismatch).toBeNull();
    expect(readersOf(pack).read("a")).toEqual([1]);
  });

  test("has a content digest that covers the named databases", async () => {
    const leader = leaderWith("a");
    const before = checkCopy((await packOf(leader)).pack);
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    leader.commit();
    const after = checkCopy((await packOf(leader)).pack);
    expect([before.kind, after.kind]).toEqual(["intact", "intact"]);
    expect(after).not.toEqual(before);
  });

  test("is neither made nor unpacked without one of its files", async () => {
    const leader = leaderWith("a");
    const { pack } = await packOf(leader);
    const header = readFileSync(pack);
    truncateSync(pack, header.readUInt16BE(16) * header.readUInt32BE(28));
    expect(() => unpack(pack, namedDirectory(pack))).toThrow("its catalog lists 1");
    rmSync(filesOf(leader.path).get("a") as string);
    await expect(packOf(leader)).rejects.toThrow();
  });
});

test("a reader does not block the first write to a database of a restored cluster", () => {
  const leader = leaderWith("a");
  leader.core.close();
  const file = filesOf(leader.path).get("a") as string;
  makePlain(file);
  finishSeed(file, { index: leader.log.length, term: 1 });
  leader.reopen();
  withDatabaseFile(file, { readonly: true }, (reader) => {
    reader.exec("BEGIN; SELECT * FROM t");
    expect(leader.run("INSERT INTO t VALUES (1)", [], on("a")).changes).toBe(1);
  });
});

describe("loading a file", () => {
  const plain = () =>
    new Database(":memory:").exec("CREATE TABLE t (n); INSERT INTO t VALUES (7)").serialize();

  test.each([
    ["create", "b"],
    ["replace", "a"],
  ] as const)(
    "%s gives every node a writable database, and drops the staging one",
    (verb, name) => {
      const leader = leaderWith("a");
      const { read } = readersOf(leader.path);
      expect(read("a")).toEqual([]);
      load(leader, verb, name, plain());
      leader.run("INSERT INTO t VALUES (8)", [], on(name));
      leader.commit();
      expect(read(name)).toEqual([7, 8]);
      expect([...filesOf(leader.path).keys()]).not.toContain("_s");
      expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
    },
  );

  test("a fork of main keeps its pragma settings, but not its users, sessions or catalog", async () => {
    const leader = leaderWith("main", "a");
    leader.set("user.ada", "admin");
    leader.set("foreign_keys", "off");
    leader.transact("openSession");
    leader.commit();
    const copy = freshPath();
    await copyOne(leader.path, "main", copy);
    load(leader, "create", "b", readFileSync(copy));
    expect(readersOf(leader.path).read("b", "PRAGMA foreign_keys")).toEqual([0]);
    const file = filesOf(leader.path).get("b") as string;
    expect(catalogOf(file)).toEqual([]);
    expect(readFileSync(file).includes("ada")).toBe(false);
    expect(
      withDatabaseFile(file, { readonly: true }, (b) =>
        b.prepare("SELECT * FROM balsa_session").all(),
      ),
    ).toEqual([]);
  });

  test.each([
    ["differs from its digest", plain(), Buffer.of(1)],
    ["is not a database", Buffer.alloc(4_096, 1), undefined],
  ])("a file that %s is refused, and changes nothing", (_, file, digestOf) => {
    const leader = leaderWith("a");
    expect(failureOf(load(leader, "replace", "a", file, digestOf)).code).toBe("REFUSED");
    expect(readersOf(leader.path).read("a")).toEqual([]);
    expect(
      readdirSync(namedDirectory(leader.path)).filter((name) => name.endsWith(".db")),
    ).toHaveLength(2);
  });

  test("a follower that dies after a write to the loaded file loads it again", () => {
    const leader = leaderWith("a");
    load(leader, "replace", "a", plain());
    leader.run("INSERT INTO t VALUES (8)", [], on("a"));
    leader.commit();
    const path = freshPath();
    const first = openCore({ path });
    first.apply(leader.log.slice(0, 5));
    const survive = crashAtCommit(2);
    expect(() => first.apply(leader.log.slice(5))).toThrow("crashed");
    survive();
    first.close();
    expect(openCore({ path }).apply(leader.log.slice(5)).mismatch).toBeNull();
    expect(readersOf(path).read("a")).toEqual([7, 8]);
  });
});
