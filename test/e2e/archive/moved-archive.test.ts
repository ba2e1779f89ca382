/** Tests restores from a location that a node has left because its `--archive` was changed. */

import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { openArchive } from "../../../src/archive/open-archive.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { temporaryDirectory } from "../../recovery/recorder.ts";

test("--latest is refused at a location for as long as the cluster has left it", async () => {
  const home = temporaryDirectory();
  const url = (name: string) => `file://${home}/${name}`;
  for (const name of ["a", "b"]) mkdirSync(join(home, name));
  const runWith = async (name: string | null, isMarked = () => true) => {
    const args = name === null ? [] : ["--archive", url(name)];
    await using cluster = await TestCluster.start({ nodes: 1, dir: join(home, "data"), args });
    const db = cluster.connect({ deadlineMs: 60_000 });
    await cluster.admin.addUser("app", "write");
    const { index } = await db.exec("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)");
    if (name !== null) await db.archived(index);
    await expect.poll(isMarked).toBe(true);
    return (await db.status()).nodes[0]?.status?.clusterId;
  };
  const latest = (name: string) =>
    balsa("restore", url(name), join(home, "out.db"), "--latest", "--force");
  const id = await runWith("a");
  const hasMark = (name: string) => existsSync(join(home, name, "left", `${id}`, "1"));

  await runWith("b", () => hasMark("a"));
  const refused = await latest("a");
  expect(refused).toMatchObject({ code: 1, err: expect.stringContaining(`to "${url("b")}"`) });
  await expect(openArchive(url("a"))).rejects.toThrow("has moved its backup");
  expect(await latest("b")).toMatchObject({ code: 0 });
  const index = /--index (\d+)/.exec(refused.err)?.[1] ?? "";
  const forced = await balsa(
    "restore",
    url("a"),
    "--index",
    index,
    "--node",
    `1=${home}/new`,
    "--json",
  );
  expect(JSON.parse(forced.out)).toMatchObject({ revoked: ["user app (write)"] });

  await runWith("a", () => hasMark("b") && !hasMark("a"));
  expect([(await latest("a")).code, (await latest("b")).code]).toEqual([0, 1]);

  // A single node of several may have had another location for a while.
  mkdirSync(join(home, "a", "left", `${id}`), { recursive: true });
  writeFileSync(join(home, "a", "left", `${id}`, "2"), `${url("b")}\n${Number(index) + 1}\n`);
  expect(await latest("a")).toMatchObject({ code: 0 });

  await runWith(null, () => hasMark("a"));
  expect((await latest("a")).err).toContain("has stopped archiving here");
});
