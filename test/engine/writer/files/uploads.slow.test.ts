import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import Database from "better-sqlite3";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { removeDatabaseFiles } from "../../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import {
  type CatalogRow,
  catalogPath,
  databasesDirectory,
  imagePath,
  imagesDirectory,
} from "../../../../src/engine/shared/tables/catalog.ts";
import { IdleUploads } from "../../../../src/engine/writer/files/uploads.ts";
import { CatalogChanges } from "../../../../src/engine/writer/state-machine/catalog-changes.ts";
import { UPLOAD_IDLE_MS_MAX } from "../../../../src/model/databases.ts";
import { copyName, DIRECTORY } from "../../../../src/model/moves.ts";
import { votersOnly } from "../../../../src/raft/entry.ts";
import * as files from "../../../../src/std/files.ts";
import { encodeCatalogChange, mayBecome, uploadName } from "../../../../src/wire/catalog-codec.ts";
import type { CatalogChange } from "../../../../src/wire/generated/messages.ts";
import { imageName } from "../../../../src/wire/image-codec.ts";
import {
  failureOf,
  freshPath,
  openCore,
  openFaultyCore,
  TestLeader,
} from "../../support/engine-harness.ts";
import {
  catchUp,
  change,
  contentsOf,
  faultsOf,
  filesOf,
  leaderWith,
  on,
} from "../../support/named-harness.ts";

const STAGING = uploadName("b", 1, "x");
const FILE = new Database(":memory:")
  .exec("CREATE TABLE t (n); INSERT INTO t VALUES (1)")
  .serialize();

/** A leader of three voters that has created a staging database. */
class Upload {
  readonly leader = leaderWith("main");
  readonly name: string;

  constructor() {
    this.leader.core.configure(votersOnly([1, 2, 3]));
    change(this.leader, "create", STAGING);
    this.leader.commit();
    this.name = imageName(this.leader.log.length, STAGING);
  }

  /** Gives a node the image. @returns the path of its main.db */
  deliver(path = freshPath(), file = FILE): string {
    mkdirSync(imagesDirectory(path), { recursive: true });
    writeFileSync(imagePath(path, this.name), file);
    return path;
  }

  request(fields: Partial<CatalogChange> = {}, holders = [1, 2]): Uint8Array {
    const image = { name: this.name, holders, pieces: 0, sha256: "", versions: "" };
    const file = { staging: STAGING, image, bytes: FILE.length };
    return Uint8Array.from(encodeCatalogChange({ verb: "create", name: "b", ...file, ...fields }));
  }

  /** Publishes the image, and adds the value 2 to the new database. */
  publish(fields: Partial<CatalogChange> = {}): void {
    this.deliver(this.leader.path);
    expect(this.leader.execute(this.request(fields)).kind).toBe("proposal");
    this.leader.run("INSERT INTO t VALUES (2)", [], on(fields.name ?? "b"));
    this.leader.commit();
  }
}

const valuesIn = (path: string, name = "b") =>
  withDatabaseFile(filesOf(path).get(name) ?? "", { readonly: true }, (file) =>
    file.prepare("SELECT n FROM t").pluck().all(),
  );

/** Runs code that dies right after the commit which publishes an image. */
function crashAfterPublishing(run: () => void): void {
  const spy = vi.spyOn(CatalogChanges.prototype, "removeImages").mockImplementation(() => {
    throw new Error("crashed");
  });
  onTestFinished(() => spy.mockRestore());
  expect(run).toThrow("crashed");
  spy.mockRestore();
}

const imagesOf = (path: string) => readdirSync(imagesDirectory(path));

describe.each([
  { verb: "create", name: "b" },
  { verb: "replace", name: "main" },
] as const)("an image that is published with $verb $name", (fields) => {
  test("becomes the database on each node that has it, and leaves no other files", () => {
    const upload = new Upload();
    upload.publish(fields);
    const path = upload.deliver();
    const follower = openCore({ path });
    catchUp(follower, upload.leader.log);
    expect(valuesIn(path, fields.name)).toEqual([1, 2]);
    expect(contentsOf(path)).toEqual(contentsOf(upload.leader.path));
    follower.checkpoint();
    expect(imagesOf(path)).toEqual([]);
    const names = readdirSync(databasesDirectory(path)).filter((name) => name.endsWith(".db"));
    expect(names).toHaveLength(filesOf(path).size);
  });

  test("is quarantined on a node that lacks it", () => {
    const upload = new Upload();
    upload.publish(fields);
    const follower = openFaultyCore({ path: freshPath() });
    catchUp(follower, upload.leader.log);
    expect(faultsOf(follower)).toMatch(new RegExp(`^${fields.name}: .*has not received its file`));
  });

  test.each([0, 1])(
    "is published again if a power cut takes the catalog back to %i entries before the upload",
    (earlier) => {
      const upload = new Upload();
      const [path, { log }] = [upload.deliver(), upload.leader];
      const before = openCore({ path });
      before.apply(log.slice(0, log.length - earlier));
      before.checkpoint();
      const catalog = readFileSync(catalogPath(path));
      upload.publish(fields);
      crashAfterPublishing(() => before.apply(log.slice(before.state.appliedIndex)));
      before.close();
      removeDatabaseFiles(catalogPath(path));
      writeFileSync(catalogPath(path), catalog);
      const after = openCore({ path });
      // A node checkpoints before it learns which of its entries are committed.
      after.checkpoint();
      catchUp(after, log);
      expect(valuesIn(path, fields.name)).toEqual([1, 2]);
      expect(contentsOf(path)).toEqual(contentsOf(upload.leader.path));
    },
  );

  test.each([false, true])(
    "is not published a second time by a node that starts over (after a crash: %s)",
    (crashes) => {
      const upload = new Upload();
      const [path, { log }] = [upload.deliver(), upload.leader];
      upload.publish(fields);
      let core = openCore({ path });
      if (crashes) {
        crashAfterPublishing(() => core.apply(log));
        core.close();
        core = openCore({ path });
      }
      catchUp(core, log);
      core.close();
      // A node that has lost its log sets these files aside.
      removeDatabaseFiles(catalogPath(path));
      rmSync(path);
      rmSync(databasesDirectory(path), { recursive: true });
      const restarted = openFaultyCore({ path });
      catchUp(restarted, log);
      expect(faultsOf(restarted)).toContain("has not received its file");
    },
  );

  test("gets no write before the catalog that lists it has been synced", () => {
    const upload = new Upload();
    const follower = upload.deliver();
    const core = openCore({ path: follower });
    const seen = new Map<string, unknown[]>();
    const { syncPathNow } = files;
    const spy = vi.spyOn(files, "syncPathNow").mockImplementation((synced) => {
      for (const path of [upload.leader.path, follower])
        if (synced === `${catalogPath(path)}-wal`) seen.set(path, valuesIn(path, fields.name));
      syncPathNow(synced);
    });
    onTestFinished(() => spy.mockRestore());
    upload.publish(fields);
    catchUp(core, upload.leader.log);
    expect([...seen.values()]).toEqual([[1], [1]]);
  });

  test("is still there after an entry that has not been committed", () => {
    const upload = new Upload();
    const { leader } = upload;
    const path = upload.deliver();
    const deposed = new TestLeader({ path });
    deposed.log.push(...leader.log);
    catchUp(deposed.core, leader.log);
    deposed.execute(upload.request(fields), { seed: 99 });
    deposed.core.close();
    upload.publish(fields);
    const follower = openCore({ path });
    follower.checkpoint();
    catchUp(follower, leader.log);
    expect(valuesIn(path, fields.name)).toEqual([1, 2]);
    expect(contentsOf(path)).toEqual(contentsOf(leader.path));
  });
});

test.each([
  ["only a minority has it", [1, 4], true, "a majority of the nodes has not received"],
  ["the leader lacks it", [1, 2, 3], false, "the leader has not received"],
])("an image is not published if %s", (_, holders, isDelivered, message) => {
  const upload = new Upload();
  if (isDelivered) upload.deliver(upload.leader.path);
  expect(failureOf(upload.leader.execute(upload.request({}, holders)))).toMatchObject({
    message: expect.stringContaining(message),
    facts: { upload: "interrupted" },
  });
  upload.leader.commit();
  expect(filesOf(upload.leader.path).has("b")).toBe(false);
});

test("during a change of members, an image needs a majority of both configurations", () => {
  const upload = new Upload();
  const { leader } = upload;
  upload.deliver(leader.path);
  leader.core.configure({ ...votersOnly([1, 2, 3]), outgoing: [1, 4, 5] });
  expect(leader.execute(upload.request({}, [1, 2, 3])).kind).toBe("failure");
  expect(leader.execute(upload.request({}, [1, 2, 4])).kind).toBe("proposal");
});

test("an image of another staging database or with a path in its name is refused", () => {
  const upload = new Upload();
  for (const name of [imageName(1, "_other"), "../catalog.db"]) {
    const image = { name, holders: [1, 2], pieces: 0, sha256: "", versions: "" };
    expect(failureOf(upload.leader.execute(upload.request({ image }))).code).toBe(
      "INVALID_ARGUMENT",
    );
  }
});

test("an image is kept until its staging database has been created and dropped", () => {
  const upload = new Upload();
  const [path, { leader }] = [upload.deliver(), upload];
  writeFileSync(`${imagePath(path, upload.name)}-part`, "");
  const follower = openCore({ path });
  const countAfterCheckpoint = () => {
    follower.checkpoint();
    return imagesOf(path).length;
  };
  expect(countAfterCheckpoint()).toBe(2);
  catchUp(follower, leader.log);
  expect(countAfterCheckpoint()).toBe(2);
  change(leader, "drop", STAGING);
  catchUp(follower, leader.log);
  expect(countAfterCheckpoint()).toBe(0);
});

test("a large file from an earlier client is not loaded through the log", () => {
  const upload = new Upload();
  const request = upload.request({ image: undefined, bytes: 2 ** 30 });
  expect(failureOf(upload.leader.execute(request)).message).toContain("upgrade the client");
});

test("an upload is abandoned once it has had no write while the writer was responsive", () => {
  const names = [STAGING, uploadName("c", 1, "y"), DIRECTORY, copyName("1".repeat(32))];
  const uploads = new IdleUploads();
  const check = (nowMs: number) => {
    const rows = names.map((name, id) => ({ name, id, appliedIndex: id === 1 ? nowMs : 5 }));
    return uploads.check(rows as CatalogRow[], nowMs);
  };
  const startMs = 10 * UPLOAD_IDLE_MS_MAX;
  expect([check(1), check(startMs)]).toEqual([[], []]);
  const found = Array.from({ length: UPLOAD_IDLE_MS_MAX / 1_000 }, (_, second) =>
    check(startMs + 1_000 * second),
  );
  expect([found[100], found.at(-1)]).toEqual([[], [STAGING]]);
});

test("a restore of one database skips only the uploads that are known to become another one", () => {
  const names = [uploadName("a", 1, "x", "b"), uploadName("b", 1, "x", "a"), STAGING, DIRECTORY];
  expect(names.map((name) => mayBecome("b", name))).toEqual([true, false, true, true]);
});
