/** Tests restores from an archive in a directory, into a plain file and into a new cluster. */

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { OperatorError } from "../../src/model/operator.ts";
import { waitForTarget } from "../../src/recovery/archive-waits.ts";
import { restorePast } from "../../src/recovery/past-database.ts";
import { restoreCluster, restoreToFile } from "../../src/recovery/restore.ts";
import { ArchivingCluster } from "../archive/harness.ts";
import { rowsIn } from "./plain-files.ts";
import { recorder, temporaryDirectory } from "./recorder.ts";

/** Archives three entries. The task's target is the second, after which `t` has one row. */
async function prepare() {
  const cluster = await ArchivingCluster.open();
  onTestFinished(() => cluster.close());
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(1_000);
  const index = cluster.write("INSERT INTO t VALUES (7)");
  cluster.write("DELETE FROM t");
  await cluster.pass(1_500);
  const target = { kind: "index", index } as const;
  const dir = temporaryDirectory();
  const task = { archive: cluster.archive, target, extensions: [] };
  return { task, dir, path: join(dir, "out.db") };
}

test("an aborted restore writes no file, and the next one resumes up to the target", async () => {
  const { task, dir, path } = await prepare();
  const [first, second] = [recorder("applying the log"), recorder()];
  await expect(restoreToFile(task, path, false, first)).rejects.toThrow();
  expect(readdirSync(dir)).toEqual(["out.db.balsa-restore"]);
  expect(first.messages).toEqual([expect.stringMatching(/^notice: the downloaded data is kept/)]);

  expect(await restoreToFile(task, path, false, second)).toMatchObject({ index: 2, damaged: [] });
  expect(second.messages).toEqual([expect.stringMatching(/^notice: resumed an interrupted/)]);
  expect(readdirSync(dir)).toEqual(["out.db"]);
  expect(rowsIn(path, "SELECT a FROM t")).toEqual([[7]]);
  expect(rowsIn(path, "SELECT name FROM sqlite_schema")).toEqual([["t"]]);
});

test("a restore does not replace an existing file unless it may", async () => {
  const { task, path } = await prepare();
  writeFileSync(path, "mine");
  await expect(restoreToFile(task, path, false, recorder())).rejects.toThrow("already exists");
  expect(readFileSync(path, "utf8")).toBe("mine");
});

test("a target beyond the archive is the caller's error, and leaves nothing behind", async () => {
  const { task, path } = await prepare();
  const target = { kind: "index", index: 9 } as const;
  const error = await restoreToFile({ ...task, target }, path, false, recorder()).catch((e) => e);
  expect(error).toBeInstanceOf(OperatorError);
  expect(error.code).toBe("INVALID_ARGUMENT");
  expect(readdirSync(dirname(path))).toEqual([]);
});

test("every node of a restored cluster has the rows as of the target", async () => {
  const { task, dir } = await prepare();
  const places = new Map([1, 2].map((id) => [id, join(dir, `node${id}`)]));
  expect(await restoreCluster(task, places, recorder())).toMatchObject({ index: 2, lost: [] });
  for (const place of places.values())
    expect(rowsIn(join(place, "main.db"), "SELECT a FROM t")).toEqual([[7]]);
});

test("a lack of local space reaches the caller unchanged, and is not blamed on the archive", async () => {
  const { task, path } = await prepare();
  const full = new OperatorError("REFUSED", "no space for the copy");
  const one = { ...task, database: "main", beforeFetch: () => Promise.reject(full) };
  await expect(restorePast(one, path, recorder())).rejects.toBe(full);
});

test("with a complete archive, a later time means its end, and a later write is an error", async () => {
  const { archive } = (await prepare()).task;
  const [{ onEvent }, timeMs] = [recorder(), Date.UTC(2026, 0, 2)];
  const end = await waitForTarget(archive, { kind: "time", timeMs }, onEvent, timeMs);
  expect(end).toEqual({ kind: "index", index: 3 });
  const beyond = waitForTarget(archive, { kind: "index", index: 9 }, onEvent, timeMs);
  await expect(beyond).rejects.toThrow("the cluster's last write is 3");
});
