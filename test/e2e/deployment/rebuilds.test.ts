/**
 * Checks which backup a rebuild restores, and that no other cluster uses its archive. The tests
 * share a cluster, and run in order.
 */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { InstalledCluster, refused } from "../../support/clusters/installed-cluster.ts";

let site: InstalledCluster;
let url: string;
let lostAt: string;

/** Writes on a machine, and waits until the write is archived. */
async function write(machine: number, sql: string): Promise<void> {
  await using db = connect(url.replace(site.address(1), site.address(machine)));
  await db.archived((await db.exec(sql)).index, { deadlineMs: 60_000 });
}

const names = () => site.run("balsa sql 'SELECT group_concat(name) FROM t' | tail -n 1");

/** Returns what the first machine of such a rebuild would do. */
async function tryRebuild(flags: string) {
  await site.run(`balsa rebuild ${site.address(5)} --yes ${flags}`);
  return site.install(5, site.file(5), "--dry-run");
}

beforeAll(async () => {
  site = await InstalledCluster.prepare();
  await site.init([1]);
});

afterAll(() => site?.remove());

test("another cluster writes nothing to the archive, and is sent to an empty location", async () => {
  await site.bringUp(1);
  url = (await site.run("balsa user add shop --print-url")).trim();
  await write(1, "CREATE TABLE t (name); INSERT INTO t VALUES ('first')");
  await site.init([6], "--dir staging");
  const staged = await site.install(6, site.file(6).replace("production", "staging"));
  expect(staged).toMatchObject(refused(/choose an empty location/));
  expect(readdirSync(join(site.archive, "machines"))).toHaveLength(1);
});

test("a rebuild does not guess between two clusters that were running at the same time", async () => {
  await site.kill(1);
  await site.run(`balsa rebuild ${site.address(2)} --yes`);
  await site.bringUp(2);
  await write(2, "INSERT INTO t VALUES ('rebuilt')");
  await site.start(1).prints(/listening/);
  await write(1, "INSERT INTO t VALUES ('stray')");
  await site.kill(1, 2);
  await site.run(`balsa rebuild ${site.address(3)} --yes`);
  const result = await site.install(3);
  expect(result).toMatchObject(refused(/at the same time.*--cluster/s));
  await site.run(
    `balsa rebuild ${site.address(3)} --yes --cluster ${/[0-9a-f]{32}/.exec(result.err)}`,
  );
  await site.bringUp(3);
  expect(await names()).toBe("first,rebuilt\n");
});

test("a cluster that is lost during a rotation is rebuilt from its former archive", async () => {
  await write(3, "INSERT INTO t VALUES ('last')");
  await site.run(`mkdir ../next && balsa rotate begin --archive file://${site.home}/next`);
  await site.kill(3);
  const rebuild = `balsa rebuild ${site.address(4)} --yes`;
  await site.run(rebuild);
  expect(await site.install(4)).toMatchObject(refused(/has no backup.*--from/s));
  await site.run(`${rebuild} --from file://${site.archive}`);
  await site.bringUp(4);
  expect(await names()).toBe("first,rebuilt,last\n");
  const formerKey = /^\w{64}$/m.exec(
    readFileSync(join(site.folder, "former-archives.key"), "utf8"),
  );
  expect(await site.shell(`grep -rlF ${formerKey} ${site.dir(4)}`)).toMatchObject({ code: 1 });
  expect(existsSync(join(site.archive, "moved-to"))).toBe(true);

  await write(4, "INSERT INTO t VALUES ('new')");
  await site.kill(4);
  lostAt = new Date().toISOString();
  removeDirectory(site.dir(4));
  expect(await site.install(4)).toMatchObject(refused(/has writes from .* after balsa rebuild/));
});

test("a rebuild from a former location is refused if the current one has later writes", async () => {
  const from = `--from file://${site.archive}`;
  const result = await tryRebuild(from);
  expect(result).toMatchObject(refused(/there are later ones:\n.*next, cluster/));
  expect(await tryRebuild(`${from} ${/--at \S+Z/.exec(result.err)}`)).toMatchObject({ code: 0 });
});

test("a rebuild does not restore a location that only a dead machine had moved to", async () => {
  for (const machine of [1, 2, 3]) removeDirectory(site.dir(machine));
  await site.run(`balsa rebuild ${[1, 2, 3].map((one) => site.address(one)).join(" ")} --yes`);
  await site.bringUp(1, 2, 3);
  await site.run(`mkdir ../third && balsa renew --archive file://${site.home}/third`);
  await site.rollOut(1);
  const copies = async () => (await site.shell("find ../third -name manifest.json")).out;
  await expect.poll(copies, { timeout: 90_000, interval: 500 }).not.toBe("");
  await site.kill(1);
  await write(2, "INSERT INTO t VALUES ('unmoved')");
  await site.kill(2, 3);
  expect(await tryRebuild("")).toMatchObject(refused(/not installed on node \d+, \d+,.*--from/s));
  await site.run(`balsa rebuild ${site.address(4)} --yes --from file://${site.home}/next`);
  await site.bringUp(4);
  expect(await names()).toBe("first,rebuilt,last,new,unmoved\n");
});

test("a rebuild to a time that no cluster's archive has is refused if a later one exists", async () => {
  await site.kill(4);
  const result = await tryRebuild(`--from file://${site.home}/next --at ${lostAt}`);
  expect(result).toMatchObject(refused(/there are later ones:\n.*next, cluster/));
});

test("a rebuild from a former location is refused if the archive has moved twice since", async () => {
  await site.run(`mkdir ../fourth && balsa renew --archive file://${site.home}/fourth`);
  const result = await tryRebuild(`--from file://${site.archive}`);
  expect(result).toMatchObject(refused(/then moved to a location that is not the folder's/));
});
