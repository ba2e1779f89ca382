/**
 * Repeats commands from the states in which a kill can leave them. `soak/operations/` kills them at
 * random. The tests share a cluster of one machine, and run in order.
 */

import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { InstalledCluster } from "../../support/installed-cluster.ts";

let site: InstalledCluster;

beforeAll(async () => {
  site = await InstalledCluster.prepare();
  await site.init([1], "--set MOTTO=old");
});

afterAll(() => site?.remove());

test("a repeated renew --remove writes the files that the first run has not", async () => {
  await site.bringUp(1);
  const before = readFileSync(site.file(1));
  await site.run("balsa renew --remove MOTTO");
  writeFileSync(site.file(1), before);
  expect((await site.shell("balsa renew --remove MOTTO")).err).toMatch(/has no MOTTO to remove/);
  expect(readFileSync(site.file(1), "utf8")).not.toContain("MOTTO");
});

test("install removes the keys that a killed run has left", async () => {
  const stage = join(site.dir(1), `.balsa-install-${2 ** 30}-abcdef`);
  mkdirSync(stage);
  expect(await site.install(1)).toMatchObject({ code: 0 });
  expect(existsSync(stage)).toBe(false);
});

test("machine remove updates the folder if the cluster has already removed the node", async () => {
  await site.run(`balsa machine add ${site.address(2)} && balsa member remove --id 2`);
  expect(await site.run(`balsa machine remove ${site.address(2)}`)).toMatch(/Erase the disk/);
  expect(existsSync(site.file(2))).toBe(false);
});

test("install continues a rebuild that has restored the data and written nothing else", async () => {
  await using db = connect((await site.run("balsa user add shop --print-url")).trim());
  await db.archived((await db.exec("CREATE TABLE kept (a)")).index, { deadlineMs: 60_000 });
  await site.kill(1);
  removeDirectory(site.dir(1));
  await site.run(`balsa rebuild ${site.address(1)} --yes`);
  expect(await site.install(1)).toMatchObject({ code: 0 });
  removeDirectory(join(site.dir(1), "config"));
  await site.bringUp(1);
  await site.run("balsa sql 'SELECT * FROM kept'");
});
