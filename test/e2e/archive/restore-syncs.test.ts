/** Tests that a restore syncs each file once, and that its result survives a power cut. */

import { execFile } from "node:child_process";
import { mkdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { describe, expect, onTestFinished, test } from "vitest";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { copyOne } from "../../../src/engine/shared/copies/copy-databases.ts";
import { storedIdentity } from "../../../src/log/identity-store.ts";
import { ArchivingCluster } from "../../archive/harness.ts";
import { MAIN } from "../../cli/command.ts";
import { freshPath } from "../../engine/support/engine-harness.ts";
import { change, contentsOf, filesOf, load, on } from "../../engine/support/named-harness.ts";
import { PowerCut } from "../../support/faults/power-cut.ts";

/** Archives databases that are in the base copy, that the log creates, and that it loads. */
async function archiveDatabases(): Promise<ArchivingCluster> {
  const cluster = await ArchivingCluster.open();
  onTestFinished(() => cluster.close());
  const { writer } = cluster;
  const create = (name: string) => {
    change(writer, "create", name);
    writer.script("CREATE TABLE t (n)", on(name));
  };
  for (const name of ["old1", "old2"]) create(name);
  cluster.write("CREATE TABLE t (n)");
  await cluster.pass(2_000);
  const copy = freshPath();
  await copyOne(writer.path, "main", copy);
  for (let count = 0; count < 5; count += 1) {
    create(`new${count}`);
    load(writer, "create", `fork${count}`, readFileSync(copy));
  }
  for (const name of filesOf(writer.path).keys())
    writer.script(`INSERT INTO t VALUES ('${name}')`, on(name));
  cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(3_000);
  return cluster;
}

/** Runs a restore in a new directory, and then cuts the power. */
async function restoreAndCutPower({ dir }: ArchivingCluster, ...args: string[]) {
  const root = join(dirname(freshPath()), "root");
  mkdirSync(root);
  const power = new PowerCut(root);
  onTestFinished(() => power.dispose());
  const env = { ...process.env, ...power.environment() };
  const argv = [MAIN, "restore", `file://${dir}`, "--latest", ...args];
  await promisify(execFile)(process.execPath, argv, { cwd: root, env });
  const synced = power.trace().map(({ path }) => path);
  power.rewind();
  return { root, synced };
}

describe("after a power cut", { tags: ["power-cut"] }, () => {
  test("a restored cluster has all databases, although each file was synced only once", async () => {
    const cluster = await archiveDatabases();
    const nodes = ["--node", "1=one", "--node", "2=two"];
    const { root, synced } = await restoreAndCutPower(cluster, ...nodes);
    const digestsOf = (path: string) =>
      contentsOf(path)
        .slice(0, -1)
        .map(({ name, digest }) => [name, digest]);
    const expected = digestsOf(cluster.writer.path);
    for (const node of ["one", "two"]) {
      expect(digestsOf(join(root, node, "main.db"))).toEqual(expected);
      expect(storedIdentity(join(root, node))).not.toBeNull();
    }
    const databases = synced.filter((path) => /\/\d+\.db/.test(path));
    expect(databases).toHaveLength(2 * expected.length);
    expect(synced.findLastIndex((path) => /\.db$/.test(path))).toBeLessThan(
      synced.findIndex((path) => path.includes("/log")),
    );
    expect(synced.filter((path) => path.includes("/seed-")).length).toBeLessThan(expected.length);
  });

  test("a restored file is complete, although it was synced only once", async () => {
    const cluster = await archiveDatabases();
    const { root, synced } = await restoreAndCutPower(cluster, "out.db", "--database", "fork4");
    expect(readFileContent(join(root, "out.db")).digest).toBe(
      readFileContent(filesOf(cluster.writer.path).get("fork4") ?? "").digest,
    );
    expect(synced.filter((path) => /\d+\.db|restored\.db$|\.rebuilt/.test(path))).toHaveLength(1);
  });
});
