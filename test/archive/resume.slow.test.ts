/** Tests what a restore reuses of a failed one, and what it leaves behind. */

import {
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { basename, dirname, join } from "node:path";
import Database from "better-sqlite3";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { ProcessFileWorker } from "../../src/engine/supervisor/children/file-worker-client.ts";
import { balsa } from "../cli/in-process.ts";
import { freshPath } from "../engine/support/engine-harness.ts";
import { change, filesOf, on } from "../engine/support/named-harness.ts";
import { useGzipCopies } from "./gzip-copies.ts";
import { ArchivingCluster } from "./harness.ts";

const DAY_MS = 86_400_000;
/** These fill three pieces. */
const ROWS = 4_500;
let cluster: ArchivingCluster;
let [home, file, scratch] = ["", "", ""];

beforeEach(async () => {
  cluster = await ArchivingCluster.open();
  home = join(dirname(freshPath()), "home");
  mkdirSync(home);
  [file, scratch] = [join(home, "out.db"), join(home, "out.db.balsa-restore")];
});

afterEach(() => cluster.close());

async function archiveRows(count: number, into = cluster): Promise<void> {
  into.write(`CREATE TABLE t (id INTEGER PRIMARY KEY, a);
    WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < ${count})
    INSERT INTO t (a) SELECT randomblob(4000) FROM s`);
  await into.pass(3_000);
}

/** Runs a restore, whose store fails at a key. @returns also the pieces with pages that it read */
async function restore(args: string[], failsAt?: RegExp, { dir } = cluster) {
  const pieces: string[] = [];
  const { get } = DirectoryStore.prototype;
  const spy = vi.spyOn(DirectoryStore.prototype, "get");
  spy.mockImplementation(async function (this: DirectoryStore, key) {
    if (failsAt?.test(key)) throw new Error("the bucket is gone");
    if (/\/(base|image)\/.*\/\d+\.(br|gz)$/.test(key)) pieces.push(basename(key).slice(4, 5));
    return get.call(this, key);
  });
  const result = await balsa("restore", `file://${dir}`, ...args).finally(() => spy.mockRestore());
  return { ...result, pieces: pieces.join() };
}

/** Runs a restore that fails after it has applied the log, or before it rebuilds the file. */
async function failAfterDownload(job: "rollForward" | "makePlain", args: string[], from = cluster) {
  const { attempt } = ProcessFileWorker.prototype;
  const spy = vi.spyOn(ProcessFileWorker.prototype, "attempt");
  let steps = 0;
  spy.mockImplementation(async function (this: ProcessFileWorker, name, ...more) {
    if (name === job && job === "makePlain") throw new Error("a fault");
    const result = await attempt.call(this, name, ...more);
    // The first step applies no entries.
    if (name === job && ++steps === 2) throw new Error("a fault");
    return result;
  });
  const { err } = await restore(args, undefined, from).finally(() => spy.mockRestore());
  expect(err).toContain("the downloaded data is kept");
}

function expectRestored(index = cluster.writer.log.length): void {
  expect(readFileContent(file).digest).toBe(cluster.digests.get(index));
  expect(readdirSync(home)).toEqual(["out.db"]);
}

test.each([
  // The fourth piece has the catalog, and an incremental copy has a first piece of its own.
  ["a gzip copy", "3,4"],
  ["a full copy", "3,4"],
  ["an incremental copy", "1,3,4"],
])("a restore from %s downloads only what a failed one lacks", async (kind, missing) => {
  useGzipCopies(kind === "a gzip copy");
  await archiveRows(ROWS);
  if (kind === "an incremental copy") {
    cluster.nowMs += DAY_MS;
    cluster.write("UPDATE t SET a = randomblob(4000) WHERE id = 100");
    await cluster.pass(3_000);
    expect((await cluster.bases()).at(-1)?.parents).toHaveLength(1);
  }
  const args = [file, "--latest"];
  const failed = await restore(args, /\/00003\.(br|gz)$/);
  expect(failed).toMatchObject({ code: 1, err: expect.stringContaining(`is kept in ${scratch}:`) });
  expect(statSync(scratch).mode & 0o777).toBe(0o700);
  // An attempt that fails at once must not lose the download.
  await restore(args, /manifest/);
  const { code, err, pieces } = await restore(args);
  expect([code, pieces.split(",").sort().join()]).toEqual([0, missing]);
  expect(err).toMatch(/^resumed an interrupted restore: 16\.0 MiB of 17\.\d MiB were already/);
  expectRestored();
});

test.each(["full", "incremental"])(
  "a torn leftover is replaced if the copy is %s",
  async (kind) => {
    await archiveRows(ROWS);
    if (kind === "incremental") {
      cluster.nowMs += DAY_MS;
      cluster.write("DELETE FROM t WHERE id = 1");
      await cluster.pass(3_000);
    }
    await restore([file, "--latest"], /\/00003\.br$/);
    const [name = ""] = readdirSync(join(scratch, "leftovers"));
    const path = join(scratch, "leftovers", name);
    writeFileSync(path, readFileSync(path).fill(0, 9e6, 9e6 + 512));
    expect((await restore([file, "--latest"])).pieces).toMatch(/^2,3/);
    expectRestored();
  },
);

test.each(["rollForward", "makePlain"] as const)(
  "a restore to an earlier point has none of the writes of one that failed in %s",
  async (job) => {
    await archiveRows(ROWS);
    const index = cluster.writer.log.length;
    cluster.write("UPDATE t SET a = randomblob(4000) WHERE id = 100");
    await cluster.pass(3_000);
    await failAfterDownload(job, [file, "--latest"]);
    const { code, pieces } = await restore([file, "--index", `${index}`]);
    expect([code, pieces]).toEqual([0, expect.not.stringContaining("2")]);
    expectRestored(index);
  },
);

test("a restore takes nothing from the larger leftovers of another cluster", async () => {
  const other = await ArchivingCluster.open();
  onTestFinished(() => other.close());
  await archiveRows(20, other);
  await archiveRows(10);
  await failAfterDownload("makePlain", [file, "--latest"], other);
  expect(await restore([file, "--latest"])).toMatchObject({ code: 0, err: "" });
  expectRestored();
});

test("the restore of a cluster reuses a piece that small databases share", async () => {
  for (const name of ["a", "b"]) {
    change(cluster.writer, "create", name);
    cluster.writer.script(`CREATE TABLE t (n); INSERT INTO t VALUES ('${name}')`, on(name));
  }
  change(cluster.writer, "create", "large");
  cluster.writer.script("CREATE TABLE t AS SELECT randomblob(2000000) AS n", on("large"));
  await archiveRows(1);
  const args = ["--latest", "--node", `1=${join(home, "one")}`, "--node", `2=${join(home, "two")}`];
  expect((await restore(args, /\/00002\.br$/)).code).toBe(1);
  expect(
    readdirSync(home, { recursive: true }).filter((path) => !`${path}`.includes("restore/")),
  ).toEqual(["one", "two", "one/balsa-restore"]);
  // The third piece lists the databases.
  expect(await restore(args)).toMatchObject({ code: 0, pieces: "3,2" });
  const digests = (main: string) =>
    [...filesOf(main).values()].map((at) => readFileContent(at).digest);
  expect(digests(join(home, "two", "main.db"))).toEqual(digests(cluster.writer.path));
  expect(existsSync(join(home, "one", "balsa-restore"))).toBe(false);
});

test("leftovers do not let a restore overwrite the data of a node", async () => {
  await archiveRows(1);
  const args = ["--latest", "--node", `1=${home}`];
  await restore(args);
  mkdirSync(join(home, "balsa-restore"), 0o700);
  expect((await restore(args)).err).toContain("is not empty");
  expect(existsSync(join(home, "catalog.db"))).toBe(true);
});

test("an error that a retry cannot fix removes the leftovers", async () => {
  await archiveRows(1);
  await failAfterDownload("makePlain", [file, "--latest"]);
  const { err } = await restore([file, "--latest", "--database", "unknown"]);
  expect(err).toContain('there was no database "unknown"');
  expect(readdirSync(home)).toEqual([]);
});

test.each(["a link", "open to others"])(
  "a scratch directory that is %s is refused",
  async (kind) => {
    await archiveRows(1);
    const dir = kind === "a link" ? join(home, "elsewhere") : scratch;
    mkdirSync(dir, 0o700);
    if (kind === "a link") symlinkSync(dir, scratch);
    else chmodSync(dir, 0o777);
    expect((await restore([file, "--latest"])).err).toContain("is not a private directory");
    expect(readdirSync(dir)).toEqual([]);
  },
);

test.each([
  ["intact", () => {}, "3"],
  ["torn", (pieces: string) => writeFileSync(join(pieces, "1"), ""), "2,3"],
  ["wrong", (pieces: string) => copyFileSync(join(pieces, "0"), join(pieces, "1")), "3,1,2,3"],
])(
  "a restore resumes the download of an image whose kept pieces are %s",
  async (_, alter, expected) => {
    await archiveRows(1);
    const image = new Database(":memory:")
      .exec("CREATE TABLE t AS SELECT randomblob(1e7) AS a")
      .serialize();
    (await cluster.upload("replace", "main", image)).publish();
    await cluster.pass(3_000);
    expect((await restore([file, "--latest"], /\/image\/.*3\.br$/)).code).not.toBe(0);
    const [name = ""] = readdirSync(join(scratch, "pieces"));
    alter(join(scratch, "pieces", name));
    // The first piece is that of the base copy, whose catalog the roll-forward has changed.
    expect(await restore([file, "--latest"])).toMatchObject({ code: 0, pieces: `1,${expected}` });
    expect(readFileContent(file).digest).toBe(readFileContent(cluster.writer.path).digest);
    expect(readdirSync(home)).toEqual(["out.db"]);
  },
);
