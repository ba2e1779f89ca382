/** Tests that a full archive disk or node disk causes no gap, delays no write, and is reported. */

import { mkdirSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa, killAll } from "../../cli/command.ts";
import { SmallDisk } from "../../support/faults/small-disk.ts";

const MIB = 1024 * 1024;

let home = "";
let disk: SmallDisk;
let cluster: TestCluster | null = null;

beforeEach(() => {
  home = mkdtempSync(join(tmpdir(), "balsa-full-"));
});

afterEach(async () => {
  killAll();
  await cluster?.stop();
  disk.unmount();
  rmSync(home, { recursive: true, force: true });
});

async function start(archive: string, dir: string, args: readonly string[] = []) {
  mkdirSync(dir, { recursive: true });
  const flags = ["--archive", `file://${archive}`, "--archive-interval-ms", "200", ...args];
  cluster = await TestCluster.start({ nodes: 1, dir, args: flags });
  const started = cluster;
  await started.ready();
  /** Waits until `balsa status` would show this reason. */
  const untilProblem = (expected: RegExp) =>
    started.until(`the status does not show ${expected}`, 60_000, async () => {
      const { nodes } = await started.status();
      const problems = nodes.flatMap(({ status }) => (status ? [status.archiveProblem ?? ""] : []));
      return problems.some((problem) => expected.test(problem)) || null;
    });
  return { db: started.connect(), untilProblem };
}

test("archiving resumes without a gap after the archive's disk was full", {
  tags: ["root"],
}, async () => {
  const archive = join(home, "archive");
  mkdirSync(archive);
  disk = new SmallDisk(archive, 8 * MIB);
  const { db, untilProblem } = await start(archive, join(home, "data"));
  const { index: first } = await db.exec("CREATE TABLE t (a)");
  await db.archived(first, { deadlineMs: 60_000 });
  disk.fill();
  await db.prepare("INSERT INTO t VALUES (randomblob(100000))").run();
  await untilProblem(/ENOSPC/);
  const { index } = await db.prepare("INSERT INTO t VALUES (1)").run();
  await expect(db.archived(index, { deadlineMs: 1_000 })).rejects.toThrow(/ENOSPC/);
  disk.empty();
  await db.archived(index, { deadlineMs: 60_000 });
  await untilProblem(/^$/);
  expect(await balsa("archive", "verify", `file://${archive}`)).toMatchObject({
    code: 0,
    out: expect.stringContaining("all objects are intact"),
  });
  const files = readdirSync(archive, { recursive: true, encoding: "utf8" });
  expect(files.filter((name) => name.includes(".part-"))).toEqual([]);
});

test("a node with no space for a base copy accepts writes, and resumes archiving once space is freed", {
  tags: ["root"],
}, async () => {
  const data = join(home, "data");
  mkdirSync(data);
  disk = new SmallDisk(data, 224 * MIB);
  const archive = join(home, "archive");
  const { db, untilProblem } = await start(archive, data, ["--min-free-bytes", `${MIB}`]);
  await db.exec("CREATE TABLE t (a)");
  await untilProblem(/archive does not exist: create it/);
  disk.fill(32 * MIB);
  mkdirSync(archive);
  await untilProblem(/a copy of the database was not archived: no space/);
  const { index } = await db.prepare("INSERT INTO t VALUES (1)").run();
  disk.empty();
  await db.archived(index, { deadlineMs: 100_000 });
  await untilProblem(/^$/);
});
