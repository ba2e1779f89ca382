/** Tests replacing the content of main, and the link main.db that follows it. */

import fs, {
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { expect, onTestFinished, test, vi } from "vitest";
import { LocalDatabase } from "../../../../src/embedded/local-database.ts";
import { LocalSnapshots } from "../../../../src/embedded/local-snapshots.ts";
import { copyOne } from "../../../../src/engine/shared/copies/copy-databases.ts";
import { catalogOf } from "../../../../src/engine/shared/data-dir/pack.ts";
import { databasesDirectory } from "../../../../src/engine/shared/tables/catalog.ts";
import { MetaTable } from "../../../../src/engine/shared/tables/meta-table.ts";
import type { StateMachine } from "../../../../src/engine/writer/state-machine/state-machine.ts";
import type { BalsaError } from "../../../../src/model/errors.ts";
import {
  freshPath,
  openCore,
  openFaultyCore,
  type TestLeader,
} from "../../support/engine-harness.ts";
import {
  catchUp,
  contentsOf,
  leaderWith,
  load,
  on,
  readersOf,
  recover,
  upload,
} from "../../support/named-harness.ts";

const INSERT = "INSERT INTO t VALUES (?)";
const REPAIRING = "DATABASE_REPAIRING";
const FILE_OPERATIONS = ["fsyncSync", "renameSync", "rmSync", "symlinkSync"] as const;

/** The files of a node, by their path in its directory. A link has its target as its content. */
type Image = ReadonlyMap<string, Buffer>;

const isLink = (name: string) => name.startsWith("main.db");

const fileWith = (n: number) =>
  new Database(":memory:").exec(`CREATE TABLE t (n); INSERT INTO t VALUES (${n})`).serialize();

/** Returns a leader whose main has the row 1. */
function leaderWithRow(): TestLeader {
  const leader = leaderWith("main", "a");
  leader.run(INSERT, [1]);
  leader.commit();
  return leader;
}

/** Replaces main with the row 7, and then writes to both databases. */
function replaceAndWrite(leader: TestLeader): void {
  expect(load(leader, "replace", "main", fileWith(7)).kind).toBe("proposal");
  for (const name of ["main", "a"]) leader.run(INSERT, [8], on(name));
  leader.commit();
}

function rowsOrCode(read: () => unknown[]): string {
  try {
    return read().join();
  } catch (error) {
    return (error as BalsaError).code;
  }
}

function readMain(path: string): string {
  const { readers, read } = readersOf(path);
  const found = rowsOrCode(() => read("main"));
  readers.close();
  return found;
}

/**
 * Returns the different states in which a kill before or after any commit or file operation would
 * leave a node's files.
 */
function imagesDuring(path: string, run: () => void): Image[] {
  const dir = dirname(path);
  const images: Image[] = [];
  const take = () => {
    const names = readdirSync(dir, { recursive: true, encoding: "utf8" }).filter(
      (name) => !name.endsWith("-shm") && !lstatSync(join(dir, name)).isDirectory(),
    );
    const read = (name: string) =>
      isLink(name) ? readlinkSync(join(dir, name), "buffer") : readFileSync(join(dir, name));
    const image = new Map(names.map((name) => [name, read(name)]));
    const last = images.at(-1);
    const isSame =
      last?.size === image.size &&
      [...image].every(([name, bytes]) => last.get(name)?.equals(bytes));
    if (!isSame) images.push(image);
  };
  const watch = (owner: object, name: string) => {
    const methods = owner as Record<string, (...args: unknown[]) => unknown>;
    const original = methods[name];
    return vi.spyOn(methods, name).mockImplementation(function (this: unknown, ...args) {
      take();
      const result = original?.apply(this, args);
      take();
      return result;
    });
  };
  const spies = FILE_OPERATIONS.map((name) => watch(fs, name));
  spies.push(watch(MetaTable.prototype, "commit"));
  syncBuiltinESMExports();
  try {
    run();
  } finally {
    for (const spy of spies) spy.mockRestore();
    syncBuiltinESMExports();
  }
  return images;
}

/** @returns the path of main.db */
function restore(image: Image): string {
  const path = freshPath();
  mkdirSync(databasesDirectory(path));
  for (const [name, bytes] of image) {
    if (isLink(name)) symlinkSync(bytes, join(dirname(path), name));
    else writeFileSync(join(dirname(path), name), bytes);
  }
  return path;
}

/**
 * Returns the leader after `replaceAndWrite`, and the images of a follower that has applied those
 * entries together.
 */
function followerImages(): { leader: TestLeader; images: Image[] } {
  const leader = leaderWithRow();
  const path = leader.follower();
  replaceAndWrite(leader);
  const core = openCore({ path });
  const images = imagesDuring(path, () => {
    catchUp(core, leader.log);
    core.checkpoint();
  });
  return { leader, images };
}

/**
 * Asserts that a node gets the leader's content, links to the new file, and keeps no earlier one.
 */
function expectComplete(core: StateMachine, path: string, leader: TestLeader): void {
  recover(core, leader.log);
  catchUp(core, leader.log);
  core.checkpoint();
  expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  expect(readMain(path)).toBe(readMain(leader.path));
  const ids = readdirSync(databasesDirectory(path)).map((name) => Number.parseInt(name, 10));
  expect(new Set(ids)).toEqual(new Set(catalogOf(path).map(({ id }) => id)));
  expect(readlinkSync(path)).toBe(`databases/${catalogOf(path)[0]?.id}.db`);
}

/**
 * Restarts from each image.
 * @returns what readers got from main before the restarts, without repetitions
 */
function restartFromEach(images: readonly Image[], leader: TestLeader): string[] {
  expect(images.some((image) => image.has("main.db.link"))).toBe(true);
  const seen = images.map((image) => {
    const path = restore(image);
    const found = readMain(path);
    const core = openCore({ path });
    expectComplete(core, path, leader);
    core.close();
    return found;
  });
  return seen.filter((found, at) => found !== seen[at - 1]);
}

test("a leader that is killed at any step of a replacement completes it, and never serves anything in between", () => {
  const leader = leaderWithRow();
  const images = imagesDuring(leader.path, () => {
    replaceAndWrite(leader);
    leader.core.checkpoint();
  });
  expect(restartFromEach(images, leader)).toEqual(["1", "7", "7,8"]);
});

test("a follower that is killed at any step of a replacement completes it, with the writes of the same batch", () => {
  const { leader, images } = followerImages();
  expect(restartFromEach(images, leader)).toEqual(["1", "7,8"]);
});

test.each(["is killed", "shuts down"])(
  "a replacement that is executed but never committed leaves main.db untouched if the writer %s",
  (how) => {
    const leader = leaderWithRow();
    const replace = upload(leader, "replace", "main", fileWith(7));
    leader.commit();
    leader.core.checkpoint();
    const fileNow = () => [statSync(leader.path).ino, readFileSync(leader.path).toString("hex")];
    const before = fileNow();
    expect(leader.execute(replace).kind).toBe("proposal");
    leader.core.detectChange();
    leader.core.quarantine([]);
    expect(fileNow()).toEqual(before);
    expect(leader.core.checkpoint()).toBeNull();
    if (how === "shuts down") leader.core.shutDown();
    leader.log.pop();
    leader.reopen();
    recover(leader.core, leader.log);
    leader.core.checkpoint();
    expect(fileNow()).toEqual(before);
    leader.run(INSERT, [2]);
    leader.commit();
    expect(readMain(leader.path)).toBe("1,2");
    // The next replacement takes the same id.
    leader.execute(upload(leader, "replace", "main", fileWith(9), { staging: "_other" }));
    leader.commit();
    expect(readMain(leader.path)).toBe("9");
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
  },
);

test("of two replacements in one batch the second counts, whatever step a kill interrupts", () => {
  const leader = leaderWithRow();
  const path = leader.follower();
  const replacements = [6, 7].map((n) =>
    upload(leader, "replace", "main", fileWith(n), { staging: `_s${n}` }),
  );
  leader.run(INSERT, [2]);
  for (const replace of replacements) expect(leader.execute(replace).kind).toBe("proposal");
  leader.commit();
  expect(readMain(leader.path)).toBe("7");
  const core = openCore({ path });
  const images = imagesDuring(path, () => catchUp(core, leader.log));
  expect(restartFromEach(images, leader)).toEqual(["1", "7"]);
});

test("a follower does not apply the writes between two replacements to the second", () => {
  const leader = leaderWithRow();
  replaceAndWrite(leader);
  load(leader, "replace", "main", fileWith(3));
  leader.run(INSERT, [4]);
  leader.commit();
  for (const size of [1, 100]) expect(readMain(leader.follower(() => size))).toBe("3,4");
});

test("a replacement brings its own pragma settings, ends the sessions of main, and keeps the users", async () => {
  const leader = leaderWithRow();
  leader.set("user.ada", "admin");
  leader.commit();
  leader.transact({ kind: "setting", setting: { name: "foreign_keys", value: "off" } }, on("a"));
  const session = leader.openSession();
  leader.commit();
  const copy = freshPath();
  await copyOne(leader.path, "a", copy);
  const { users } = leader.core.state.settings;
  load(leader, "replace", "main", readFileSync(copy));
  expect(leader.fail(INSERT, [2], { session, sequence: 1 }).code).toBe("SESSION_EXPIRED");
  for (const core of [leader.core, openCore({ path: leader.follower() })])
    expect(core.state.settings).toMatchObject({ foreignKeys: false, users });
});

test("a write follows a replacement in the same commit", () => {
  const leader = leaderWithRow();
  leader.execute(upload(leader, "replace", "main", fileWith(7)));
  leader.run(INSERT, [8]);
  leader.commit();
  for (const path of [leader.path, leader.follower()]) expect(readMain(path)).toBe("7,8");
});

const WRONG_LINKS = {
  "is missing": () => {},
  "points to another directory": (path: string) => symlinkSync("/elsewhere/databases/1.db", path),
  "has become an empty file": (path: string) => writeFileSync(path, ""),
};

test.each(Object.entries(WRONG_LINKS))("a link that %s is corrected", (_, spoil) => {
  const leader = leaderWithRow();
  for (const correct of [() => leader.core.detectChange(), () => leader.reopen()]) {
    rmSync(leader.path);
    spoil(leader.path);
    correct();
    expect(readlinkSync(leader.path)).toBe("databases/1.db");
    expect(leader.core.health).toMatchObject({ quarantined: [], setAside: [] });
  }
});

test("a node needs a file system with symbolic links, but a restore does not", () => {
  const spy = vi.spyOn(fs, "symlinkSync").mockImplementation(() => {
    throw Object.assign(new Error("not permitted"), { code: "EPERM" });
  });
  syncBuiltinESMExports();
  onTestFinished(() => {
    spy.mockRestore();
    syncBuiltinESMExports();
  });
  expect(() => openCore({ path: freshPath() })).toThrow("not permitted");
  expect(openCore({ path: `${freshPath()}.part` }).health.quarantined).toEqual([]);
});

test("a file in the place of the link is neither used nor deleted, and is reported", () => {
  const leader = leaderWithRow();
  const notices = [() => leader.core.detectChange(), () => leader.reopen()];
  for (const [n, notice] of notices.entries()) {
    expect(leader.core.health.setAside).toHaveLength(n);
    writeFileSync(`${leader.path}.new`, fileWith(n));
    renameSync(`${leader.path}.new`, leader.path);
    notice();
    expect(readlinkSync(leader.path)).toBe("databases/1.db");
    expect(readMain(leader.path)).toBe("1");
  }
  replaceAndWrite(leader);
  leader.core.checkpoint();
  leader.reopen();
  leader.core.detectChange();
  const kept = leader.core.health.setAside.map(({ name, path }) => [name, readFileSync(path)]);
  expect(kept).toEqual([0, 1].map((n) => ["main", fileWith(n)]));
});

test("node.local refuses reads while main is quarantined, and follows a repair and a replacement", async () => {
  const leader = leaderWithRow();
  const path = leader.follower();
  const core = openFaultyCore({ path });
  const file = new LocalSnapshots(path);
  onTestFinished(() => file.close());
  const select = new LocalDatabase(file).prepare("SELECT n FROM t ORDER BY n").pluck();
  /** Reads after a write through node.db. */
  const read = () => {
    catchUp(core, leader.log);
    file.requireIndex(leader.log.length);
    return rowsOrCode(() => select.all());
  };
  expect(read()).toBe("1");
  core.quarantine([{ id: 1, cause: "corrupt", reason: "" }]);
  leader.run(INSERT, [2]);
  leader.commit();
  expect([read(), read()]).toEqual([REPAIRING, REPAIRING]);
  const copy = freshPath();
  await copyOne(leader.path, "main", copy);
  core.repair({ id: 1, generation: 0, attempt: 1, copy });
  expect(read()).toBe("1,2");
  const old = select.iterate();
  old.next();
  replaceAndWrite(leader);
  expect([read(), [...old]]).toEqual(["7,8", [2]]);
  // This entry advances only the catalog and another database.
  leader.run(INSERT, [9], on("a"));
  leader.commit();
  expect(read()).toBe("7,8");
});
