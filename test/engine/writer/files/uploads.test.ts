import { existsSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import {
  type CatalogRow,
  databasesDirectory,
} from "../../../../src/engine/shared/tables/catalog.ts";
import {
  IdleUploads,
  STEP_BYTES,
  STEP_PARTS_MIN,
} from "../../../../src/engine/writer/files/uploads.ts";
import { UPLOAD_IDLE_MS_MAX } from "../../../../src/model/databases.ts";
import { copyName, DIRECTORY } from "../../../../src/model/moves.ts";
import { fileSize } from "../../../../src/std/files.ts";
import {
  encodeCatalogChange,
  hashPart,
  mayBecome,
  nextUploadDigest,
  uploadName,
} from "../../../../src/wire/catalog-codec.ts";
import { failureOf, freshPath, openCore } from "../../support/engine-harness.ts";
import { change, contentsOf, filesOf, leaderWith, on } from "../../support/named-harness.ts";

const STAGING = uploadName("b", 1, "x");

function fileWith(bytes: number): Buffer {
  return new Database(":memory:")
    .exec(`CREATE TABLE t (n); INSERT INTO t VALUES (randomblob(${bytes}))`)
    .serialize();
}

class Upload {
  readonly leader = leaderWith();
  #sha256 = "";
  #bytes = 0;

  constructor() {
    change(this.leader, "create", STAGING);
    this.leader.script("CREATE TABLE part (position, data)", on(STAGING));
  }

  send(file: Buffer, partBytes: number): this {
    this.#bytes = file.length;
    for (let at = 0; at < file.length; at += partBytes) {
      const part = file.subarray(at, at + partBytes);
      this.leader.run("INSERT INTO part VALUES (?, ?)", [at, part], on(STAGING));
      this.#sha256 = nextUploadDigest(this.#sha256, at, hashPart(part));
      this.leader.commit();
    }
    return this;
  }

  load() {
    const file = { staging: STAGING, sha256: this.#sha256, bytes: this.#bytes };
    const batch = encodeCatalogChange({ verb: "create", name: "b", ...file });
    const outcome = this.leader.execute(Uint8Array.from(batch));
    this.leader.commit();
    return outcome;
  }
}

const beside = (path: string, suffix: string) => `${filesOf(path).get(STAGING)}-${suffix}`;

function valueIn(file: string | Buffer): string {
  const database = new Database(file, { readonly: true });
  const value = database.prepare<[], Buffer>("SELECT n FROM t").pluck().get();
  database.close();
  return hashPart(value ?? Buffer.of());
}

describe("a file of many parts", () => {
  const PART_BYTES = 1024;
  const file = fileWith(100 * PART_BYTES);

  test("is assembled during its upload, on the leader and on a follower", () => {
    const { leader } = new Upload().send(file, PART_BYTES);
    for (const path of [leader.path, leader.follower(() => 1)])
      expect(file.length - fileSize(beside(path, "assembled"))).toBeLessThan(
        STEP_PARTS_MIN * PART_BYTES,
      );
  });

  test("can be overwritten by a smaller version, and leaves no other files", () => {
    const smaller = fileWith(50 * PART_BYTES);
    const upload = new Upload().send(file, PART_BYTES).send(smaller, PART_BYTES);
    const { leader } = upload;
    expect(upload.load().kind).toBe("proposal");
    expect(valueIn(filesOf(leader.path).get("b") ?? "")).toBe(valueIn(smaller));
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
    leader.core.checkpoint();
    const names = readdirSync(databasesDirectory(leader.path));
    expect(names.filter((name) => !/-(wal|shm)$/.test(name))).toHaveLength(2);
  });

  test.each([
    ["its assembled file", (path: string) => rmSync(beside(path, "assembled"))],
    ["its progress", (path: string) => writeFileSync(beside(path, "progress"), "")],
  ])("is loaded by a follower that has lost %s", (_, lose) => {
    const upload = new Upload().send(file, PART_BYTES);
    const { leader } = upload;
    const [path, before] = [freshPath(), leader.log.length];
    const follower = openCore({ path });
    follower.apply(leader.log);
    lose(path);
    upload.load();
    expect(follower.apply(leader.log.slice(before)).mismatch).toBeNull();
    expect(valueIn(filesOf(path).get("b") ?? "")).toBe(valueIn(file));
  });
});

test("a leader that is behind assembles one step for each request to load the file", () => {
  const file = fileWith(STEP_BYTES + 2 ** 21);
  const upload = new Upload().send(file, 2 ** 20);
  const { path } = upload.leader;
  expect(existsSync(beside(path, "assembled"))).toBe(false);
  expect(failureOf(upload.load()).facts).toEqual({ waitingParts: "3" });
  expect(fileSize(beside(path, "assembled"))).toBe(STEP_BYTES);
  expect(upload.load().kind).toBe("proposal");
  expect(valueIn(filesOf(path).get("b") ?? "")).toBe(valueIn(file));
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
