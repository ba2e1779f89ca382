/** Tests restores from a location that a node has left because its `--archive` was changed. */

import { randomBytes } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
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

/** Archives a cluster with the user "app" in the location "a". */
async function archiveFirstCluster() {
  const home = temporaryDirectory();
  const url = (name: string) => `file://${home}/${name}`;
  for (const name of ["a", "b"]) mkdirSync(join(home, name));
  const run = async (dir: string, args: string[], act?: (cluster: TestCluster) => unknown) => {
    await using cluster = await TestCluster.start({ nodes: 1, dir: join(home, dir), args });
    const db = cluster.connect({ deadlineMs: 60_000 });
    await act?.(cluster);
    const { index } = await db.exec("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)");
    await db.archived(index);
    return { index, id: `${(await db.status()).nodes[0]?.status?.clusterId}` };
  };
  const first = await run("first", ["--archive", url("a")], ({ admin }) =>
    admin.addUser("app", "write"),
  );
  const restore = (dir: string, ...point: string[]) =>
    balsa("restore", url("a"), ...point, "--node", `1=${join(home, dir, "node1")}`, "--json");
  const point = ["--cluster", first.id, "--index", `${first.index}`];
  const isMarked = () => existsSync(join(home, "a", "left"));
  return { home, url, run, restore, point, isMarked };
}

test("a recovered cluster marks the location that its predecessor used", async () => {
  const { home, url, run, restore, point, isMarked } = await archiveFirstCluster();
  // The first write may be only in the first base copy.
  await run("first", ["--archive", url("a")]);
  const recover = () => balsa("recover", "--dir", join(home, "first", "node1"), "--yes");
  expect([(await recover()).code, (await recover()).code]).toEqual([0, 0]);
  await run("first", ["--archive", url("b")], () => expect.poll(isMarked).toBe(true));
  expect((await restore("new", "--latest")).err).toContain("has moved its backup");
  expect(JSON.parse((await restore("new", ...point)).out).revoked).toEqual(["user app (write)"]);
  const warned = { code: 0, err: expect.stringMatching(/"left\/.*--latest is refused/) };
  for (const check of ["status", "verify"])
    expect(await balsa("archive", check, url("a"))).toMatchObject(warned);

  // If only a copy of a node was recovered, the former cluster writes after the mark.
  const mark = join(home, "a", "left", `${point[1]}`, "1");
  const earlier = (timeMs: string) => `${Number(timeMs) - 3_600_000}\n`;
  writeFileSync(mark, readFileSync(mark, "utf8").replace(/\d+\n$/, earlier));
  expect(JSON.parse((await restore("latest", "--latest")).out).revoked).toEqual([
    "user app (write)",
  ]);
  const lifted = { code: 0, err: expect.stringMatching(/warning: .*may lack the latest writes/) };
  expect(await balsa("archive", "status", url("a"))).toMatchObject(lifted);
  expect(await balsa("restore", url("a"), join(home, "out.db"), "--latest")).toMatchObject(lifted);
});

test.for(["ran beside the old one", "has moved its archive", "has another key"] as const)(
  "a user stays removed if the rebuilt cluster %s",
  async (how) => {
    const { home, url, run, restore, point, isMarked } = await archiveFirstCluster();
    expect(await restore("second", "--latest")).toMatchObject({ code: 0 });
    const [here, key] = [["--archive", url("a")], join(home, "key")];
    writeFileSync(key, `${randomBytes(32).toString("hex")}\n`, { mode: 0o600 });
    const remove = ({ admin }: TestCluster) => admin.removeUser("app");
    if (how === "has another key") await run("second", [...here, "--archive-key", key], remove);
    else if (how === "ran beside the old one") {
      await run("second", here, remove);
      await run("first", here);
    } else {
      await run("second", here);
      await run("second", ["--archive", url("b")], async (cluster) => {
        await remove(cluster);
        await expect.poll(isMarked).toBe(true);
      });
    }
    const { out, err } = await restore("third", ...point);
    expect(JSON.parse(out).revoked).toEqual(["user app (write)"]);
    expect(err.includes("no user or token was restored")).toBe(how !== "ran beside the old one");
  },
);

test("a cluster that was abandoned earlier takes no user away, whatever its indexes", async () => {
  const { url, run, restore, point } = await archiveFirstCluster();
  const here = ["--archive", url("a")];
  await restore("abandoned", ...point);
  const abandoned = await run("abandoned", here);
  const { id } = await run("first", here, async ({ admin }) => {
    await admin.addUser("fresh", "read");
    await admin.removeUser("app");
  });
  const revokedIn = async (cluster: string) =>
    JSON.parse((await restore(cluster, "--cluster", cluster, "--latest")).out).revoked;
  expect([await revokedIn(id), await revokedIn(abandoned.id)]).toEqual([[], ["user app (write)"]]);
});

test("a user stays removed if the old cluster has written last", async () => {
  const { url, run, restore } = await archiveFirstCluster();
  const here = ["--archive", url("a")];
  await restore("second", "--latest");
  await run("second", here, ({ admin }) => admin.removeUser("app"));
  const { id } = await run("first", here);
  const { out } = await restore("third", "--cluster", id, "--latest");
  expect(JSON.parse(out).revoked).toEqual(["user app (write)"]);
});

test("a rebuilt cluster keeps its own users and tokens if the old cluster has written last", async () => {
  const { url, run, restore } = await archiveFirstCluster();
  const here = ["--archive", url("a")];
  await restore("second", "--latest");
  await run("second", here);
  const { id } = await run("second", here, async (cluster) => {
    const { admin } = cluster;
    await cluster.connect({ deadlineMs: 60_000 }).databases.create("acme");
    await admin.addUser("fresh", "read");
    for (const user of ["fresh", "app"]) await admin.addToken(user);
    await admin.addDatabaseToken("acme", "read");
  });
  await run("first", here, ({ admin }) => admin.removeUser("app"));
  const { out } = await restore("third", "--cluster", id, "--latest");
  expect(JSON.parse(out).revoked).toEqual([
    "user app (write)",
    expect.stringMatching(/^token .* app$/),
  ]);
});
