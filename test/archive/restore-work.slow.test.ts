/** Tests that a restore does only the work that its result needs, and skips no necessary check. */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import type { BaseManifest } from "../../src/archive/base-copy.ts";
import { openArchive } from "../../src/archive/open-archive.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import type { Inspection } from "../../src/engine/shared/content/whole-file.ts";
import { copyOne } from "../../src/engine/shared/copies/copy-databases.ts";
import { databasesDirectory } from "../../src/engine/shared/tables/catalog.ts";
import { ProcessFileWorker } from "../../src/engine/supervisor/children/file-worker-client.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { uploadName } from "../../src/wire/catalog-codec.ts";
import { balsa } from "../cli/in-process.ts";
import { freshPath } from "../engine/support/engine-harness.ts";
import { damageTable } from "../engine/support/file-faults.ts";
import { inlineWorker } from "../engine/support/inline-worker.ts";
import { change, filesOf, on, upload } from "../engine/support/named-harness.ts";
import { ArchivingCluster, changeInPack } from "./harness.ts";

const LATEST = { kind: "latest" } as const;
let cluster: ArchivingCluster;
let url = "";

beforeEach(async () => {
  cluster = await ArchivingCluster.open();
  url = `file://${cluster.dir}`;
  cluster.write("CREATE TABLE t (n); INSERT INTO t VALUES (1)");
});

afterEach(() => cluster.close());

function create(name: string): void {
  change(cluster.writer, "create", name);
  cluster.writer.script(`CREATE TABLE t (n); INSERT INTO t VALUES ('${name}')`, on(name));
}

async function archiveAll(): Promise<void> {
  cluster.write("INSERT INTO t VALUES (2)");
  await cluster.pass(3_000);
}

/** Restores one database. @returns the number of steps, and each database file that ever existed */
async function restoreOne(database: string) {
  const [files, worker] = [new Set<string>(), inlineWorker()];
  let steps = 0;
  worker.attempt = (name, input) =>
    worker.run(name, input).finally(() => {
      if (name !== "rollForward") return;
      steps += 1;
      for (const file of readdirSync(databasesDirectory((input as { path: string }).path)))
        if (/^\d+\.db$/.test(file)) files.add(file);
    });
  const { path } = await cluster.restore(LATEST, { database, worker });
  const [restored = "", own = ""] = [path, cluster.writer.path].map((at) =>
    filesOf(at).get(database),
  );
  expect(readFileContent(restored).digest).toBe(readFileContent(own).digest);
  return { steps, files: [...files], own: basename(own) };
}

test("the restore of one database creates no file for those that the log creates, loads or recreates", async () => {
  await cluster.pass(2_000);
  const { writer } = cluster;
  const copy = freshPath();
  await copyOne(writer.path, "main", copy);
  for (const name of ["wanted", "other", "again"]) create(name);
  change(writer, "drop", "again");
  create("again");
  for (const [verb, name] of [
    ["create", "fork"],
    ["replace", "other"],
    ["replace", "main"],
  ] as const) {
    const staging = uploadName("wanted", 1, "a", name);
    const loaded = writer.execute(upload(writer, verb, name, readFileSync(copy), { staging }));
    expect(loaded.kind).toBe("proposal");
    writer.commit();
    writer.script("INSERT INTO t VALUES (3)", on(name));
  }
  await archiveAll();
  const { files, own } = await restoreOne("wanted");
  expect(files).toEqual([own]);
  for (const name of ["again", "fork", "other", "main"]) await restoreOne(name);
});

test("the steps of a restore do not grow with the number of other databases", async () => {
  await cluster.pass(2_000);
  for (let count = 0; count < 20; count += 1) create(`other${count}`);
  await archiveAll();
  expect((await restoreOne("main")).steps).toBe(2);
});

test("an entry that precedes the creation of its database stops the restore of another one", async () => {
  await cluster.pass(2_000);
  create("other");
  cluster.write("INSERT INTO t VALUES (2)");
  const { log } = cluster.writer;
  const [created, written] = log.slice(-3) as [Entry, Entry];
  log[created.index - 1] = { ...created, payload: written.payload };
  log[written.index - 1] = { ...written, payload: created.payload };
  await cluster.pass(3_000);
  await expect(cluster.restore(LATEST, { database: "main" })).rejects.toThrow(
    `The last restorable index is ${created.index - 1}`,
  );
});

test("a restore checks a database once, and only verify and --recheck compute its digest again", async () => {
  await archiveAll();
  const attempts = vi.spyOn(ProcessFileWorker.prototype, "attempt");
  onTestFinished(() => attempts.mockRestore());
  const takeChecks = () =>
    attempts.mock.calls.splice(0).flatMap(([name, input]) => {
      if (name === "inspectFile") return (input as Inspection).digest ? "values" : "pages";
      return name === "makePlain" ? "result" : [];
    });
  const checksOf = async (...args: string[]) => {
    expect(await balsa(...args)).toMatchObject({ code: 0 });
    return takeChecks();
  };
  const restore = ["restore", url, "--latest"];
  const node = () => ["--node", `1=${join(dirname(freshPath()), "node")}`];
  expect(await checksOf(...restore, freshPath())).toEqual(["result"]);
  expect(await checksOf(...restore, freshPath(), "--recheck")).toEqual(["values", "result"]);
  expect(await checksOf(...restore, ...node())).toEqual(["pages"]);
  expect(await checksOf(...restore, ...node(), "--recheck")).toEqual(["values"]);
  expect(await checksOf("archive", "verify", url)).toContain("values");
  await (await openArchive(url)).close();
  expect(takeChecks()).toEqual(["result"]);
});

/** Rewrites the result of the check of main in the only base copy. */
async function markMain(check: BaseManifest["main"]["check"]): Promise<void> {
  const [base] = (await cluster.bases()) as [BaseManifest];
  await cluster.archive.putManifest({ ...base, main: { ...base.main, check }, marked: [] });
}

test("a restore claims nothing about the values of a copy that was not checked", async () => {
  await archiveAll();
  await markMain({ kind: "unchecked", reason: "a test" });
  expect(await balsa("restore", url, freshPath(), "--latest")).toMatchObject({
    code: 0,
    out: expect.stringContaining("no stored values were compared"),
    err: expect.stringContaining('database "main" was not checked'),
  });
});

test.each([
  { kind: "unchecked", reason: "a test" },
  { kind: "intact", contentDigest: "0" },
] as const)("a damaged copy that is marked as $kind is not restored to a file", async (check) => {
  create("other");
  cluster.alterCopy = (pack) => changeInPack(pack, "main", damageTable);
  await archiveAll();
  await markMain(check);
  const file = freshPath();
  const damaged = /is damaged|malformed/;
  const { code, err } = await balsa("restore", url, file, "--latest");
  expect([code, err, existsSync(file)]).toEqual([1, expect.stringMatching(damaged), false]);
  expect(err).toContain("--recheck");
  await expect(openArchive(url)).rejects.toThrow(damaged);
});

test("a restored file or cluster has no deleted rows, although the log has them", async () => {
  const secret = "a deleted secret";
  await cluster.pass(3_000);
  cluster.write(`INSERT INTO t VALUES (printf('%.9000c', 'x') || '${secret}')`);
  cluster.write("DELETE FROM t WHERE n <> 1");
  await cluster.pass(3_000);
  const { path } = await cluster.restore(LATEST);
  expect(readFileSync(path).includes(secret)).toBe(true);
  const [file, node] = [freshPath(), join(dirname(freshPath()), "node")];
  expect(await balsa("restore", url, "--latest", "--node", `1=${node}`)).toMatchObject({ code: 0 });
  expect(readFileSync(join(node, "main.db")).includes(secret)).toBe(false);
  expect(await balsa("restore", url, file, "--latest")).toMatchObject({ code: 0 });
  expect(readFileSync(file).includes(secret)).toBe(false);
});
