/**
 * Tests the copies of named databases: packs, single copies, and files that are loaded through the
 * log.
 */

import {
  existsSync,
  promises,
  readdirSync,
  readFileSync,
  rmSync,
  type StatsFs,
  statSync,
  writeFileSync,
} from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import Database from "better-sqlite3";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import {
  copyOne,
  makeCopy,
  describe as manifestOf,
  packDatabases,
} from "../../../../src/engine/shared/copies/copy-databases.ts";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";
import { finishSeed } from "../../../../src/engine/shared/copies/import-database.ts";
import {
  catalogOf,
  finishPack,
  readContents,
  unpack,
} from "../../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import {
  Catalog,
  catalogPath,
  databasePath,
  databasesDirectory,
} from "../../../../src/engine/shared/tables/catalog.ts";
import { compactAll } from "../../../../src/engine/supervisor/children/vacuum-files.ts";
import { checkCopy } from "../../../../src/engine/supervisor/snapshots/check-pack.ts";
import { failureOf, freshPath, openCore, type TestLeader } from "../../support/engine-harness.ts";
import { addColumn, FILE_FAULTS, UNREBUILDABLE_COLUMN } from "../../support/file-faults.ts";
import { inlineWorker } from "../../support/inline-worker.ts";
import {
  contentsOf,
  crashAtCommit,
  filesOf,
  install,
  leaderWith,
  load,
  on,
  readersOf,
} from "../../support/named-harness.ts";

async function packOf({ path }: TestLeader) {
  const pack = freshPath();
  return { pack, manifest: manifestOf(await packDatabases(path, pack), pack) };
}

describe("a pack", () => {
  test("gives the receiver all databases, with nothing to recover", async () => {
    const leader = leaderWith("main", "a", "b");
    const { pack, manifest } = await packOf(leader);
    expect(manifest.through).toBeUndefined();
    await install(pack, manifest);
    expect(contentsOf(pack)).toEqual(contentsOf(leader.path));
    expect(openCore({ path: pack }).state).toMatchObject({ appliedIndex: 5, floor: 5 });
  });

  test("whose catalog has a path as an id is refused, and so is that id anywhere else", async () => {
    const { pack } = await packOf(leaderWith("a"));
    const dir = databasesDirectory(pack);
    const contents = readContents(pack);
    const named = contents.databases.map((part) => ({
      ...part,
      id: "../planted" as unknown as number,
    }));
    finishPack(pack, { ...contents, databases: named });
    expect(() => unpack(pack, dir)).toThrow(/not an integer/);
    expect(() => databasePath(pack, named[0]?.id ?? 0)).toThrow(/not an integer/);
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
    await install(pack, manifest);
    const core = openCore({ path: pack });
    expect(core.state.originIndex).toBe(3);
    expect(core.apply(leader.log.slice(2)).mismatch).toBeNull();
    expect(readersOf(pack).read("a")).toEqual([1]);
  });

  test("has a content digest for each database", async () => {
    const leader = leaderWith("a", "b");
    const digests = async () => {
      const { databases } = await checkCopy(inlineWorker(), (await packOf(leader)).pack);
      return Object.fromEntries(databases.map(({ name, check }) => [name, check]));
    };
    const before = await digests();
    leader.run("INSERT INTO t VALUES (1)", [], on("a"));
    leader.commit();
    const after = await digests();
    expect(after).toEqual({ ...before, a: { kind: "intact", contentDigest: expect.any(String) } });
    expect(after).not.toEqual(before);
  });

  test("is refused if it lacks a database of its catalog", async () => {
    const { pack, manifest } = await packOf(leaderWith("a"));
    const contents = readContents(pack);
    finishPack(pack, { ...contents, databases: contents.databases.slice(0, 1) });
    const cut = manifestOf(manifest, pack);
    await expect(install(pack, cut)).rejects.toThrow('lacks the database "a"');
  });

  test.each(Object.entries(FILE_FAULTS))(
    "with a file that %s marks only that database, and the receiver quarantines it",
    async (_, spoil) => {
      const leader = leaderWith("main", "a", "bad", "c");
      const others = contentsOf(leader.path).filter(({ name }) => name !== "bad");
      leader.core.close();
      spoil(filesOf(leader.path).get("bad") as string);
      const { pack, manifest } = await packOf(leader);
      const reported: unknown[] = [];
      const { databases } = await checkCopy(inlineWorker(), pack, (found) => reported.push(found));
      expect(databases.filter(({ check }) => check.kind !== "intact")).toMatchObject([
        { name: "bad" },
      ]);
      expect(reported).toMatchObject([{ name: "bad", generation: 0 }]);

      const findings = await install(pack, manifest);
      expect(findings).toEqual([expect.stringContaining('database "bad" is damaged')]);
      expect(catalogOf(pack).filter(({ fault }) => fault !== null)).toMatchObject([
        { name: "bad" },
      ]);
      withDatabaseFile(catalogPath(pack), {}, (catalog) =>
        catalog.exec("DELETE FROM balsa_database WHERE name = 'bad'"),
      );
      expect(contentsOf(pack)).toEqual(others);
    },
  );

  test("keeps a quarantined database quarantined, with its file and its saved entries", async () => {
    const leader = leaderWith("a");
    leader.core.close();
    const fault = { cause: "diverged", reason: "other effects" } as const;
    const id = catalogOf(leader.path)[1]?.id ?? 0;
    withDatabaseFile(catalogPath(leader.path), {}, (catalog) => {
      const { quarantine } = new Catalog(catalog);
      quarantine.set(id, fault);
      quarantine.save(id, { index: 3, term: 1, kind: "command", payload: Buffer.of(1) });
    });
    const { pack, manifest } = await packOf(leader);
    await install(pack, manifest);
    expect(catalogOf(pack)).toMatchObject([{ fault: null }, { fault }]);
    expect(
      withDatabaseFile(catalogPath(pack), {}, (catalog) =>
        new Catalog(catalog).quarantine.savedRange(id, 0),
      ),
    ).toMatchObject({ count: 1 });
    expect(contentsOf(pack)).toEqual(contentsOf(leader.path));
  });
});

test.each([
  ["main", "a"],
  ["a", "main"],
])(
  "a copy of %s needs space for that database only, while one of %s is refused",
  async (small, large) => {
    const leader = leaderWith("main", "a");
    leader.script("INSERT INTO t VALUES (zeroblob(3e6))", on(large));
    leader.commit();
    const spy = vi.spyOn(promises, "statfs");
    spy.mockResolvedValue({ bavail: 66, bsize: 2 ** 20 } as StatsFs);
    syncBuiltinESMExports();
    onTestFinished(() => {
      spy.mockRestore();
      syncBuiltinESMExports();
    });
    const copy = (database: string | number | null) =>
      makeCopy({ path: leader.path, database, to: freshPath() });
    const idOf = (name: string) => catalogOf(leader.path).find((row) => row.name === name)?.id ?? 0;
    for (const database of [small, idOf(small)]) await copy(database);
    for (const database of [large, idOf(large), null])
      await expect(copy(database)).rejects.toThrow("no space for a snapshot");
  },
);

test("a vacuum names the databases that it cannot compact, and compacts the others", async () => {
  const leader = leaderWith("main", "good", "quoted", "missing", "garbage");
  for (const name of ["main", "good", "quoted"])
    leader.script("INSERT INTO t VALUES (zeroblob(2e5)); DELETE FROM t", on(name));
  leader.commit();
  leader.core.close();
  const fileOf = (name: string) => filesOf(leader.path).get(name) as string;
  addColumn(fileOf("quoted"), UNREBUILDABLE_COLUMN);
  rmSync(fileOf("missing"));
  writeFileSync(fileOf("garbage"), "garbage".repeat(1_000));
  const { skipped } = await compactAll(inlineWorker(), {
    mainPath: leader.path,
    to: freshPath(),
    addsChecksums: true,
  });
  expect(skipped.map((line) => /"(\w+)"/.exec(line)?.[1]).sort()).toEqual([
    "garbage",
    "missing",
    "quoted",
  ]);
  for (const name of ["main", "good"]) expect(statSync(fileOf(name)).size).toBeLessThan(100_000);
  expect(readersOf(leader.path).read("main", "PRAGMA auto_vacuum")).toEqual([0]);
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
    ["replace", "main"],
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

  test("a fork of main keeps its pragma settings, but not its sessions or the users", async () => {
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
      readdirSync(databasesDirectory(leader.path)).filter((name) => name.endsWith(".db")),
    ).toHaveLength(3);
  });

  test("a follower that dies after a write to the loaded file loads it again", () => {
    const leader = leaderWith("a");
    const before = [...leader.log];
    load(leader, "replace", "a", plain());
    leader.run("INSERT INTO t VALUES (8)", [], on("a"));
    leader.commit();
    const path = freshPath();
    const first = openCore({ path });
    const last = leader.log.slice(before.length);
    first.apply(before);
    // The first commit is the loaded file's, and the second the catalog's.
    const survive = crashAtCommit(2);
    expect(() => first.apply(last)).toThrow("crashed");
    survive();
    first.close();
    expect(openCore({ path }).apply(last).mismatch).toBeNull();
    expect(readersOf(path).read("a")).toEqual([7, 8]);
  });
});
