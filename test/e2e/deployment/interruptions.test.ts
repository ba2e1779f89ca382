/**
 * Repeats commands from the states in which a kill can leave them. `soak/operations/` kills them at
 * random. The tests share a cluster of one machine, and run in order.
 */

import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { parseAddress } from "../../../src/rpc/addresses.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { writeCertificates } from "../../../src/tls/certificate-files.ts";
import { InstalledCluster, refused } from "../../support/clusters/installed-cluster.ts";
import { compileExtension } from "../../support/data/extension.ts";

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

test("a rotation does not continue with the old archive key after an interrupted begin", async () => {
  const begin = `balsa rotate begin --archive file://${site.home}/next`;
  await site.run(
    `mkdir ../next ../before && cp -a archive.key *.json *.balsa ../before && ${begin}`,
  );
  await site.run("cp -a ../before/* . && rm former-archives.key && balsa renew");
  await site.rollOut(1);
  const switched = await site.shell("balsa rotate switch --yes");
  expect(switched).toMatchObject(refused(/the next step is balsa rotate begin/));
  await site.run(begin);
  await site.rollOut(1);
  await site.run("balsa rotate switch --yes");
});

test("a copy of the folder replaces a lost one only after it has named that revision", async () => {
  await site.run("cp -a . ../copy && balsa renew --set MOTTO=lost");
  await site.rollOut(1);
  await site.run("rm -r production && mv copy production", site.home);
  await site.run("balsa renew");
  const result = await site.install(1, site.file(1), "--discard");
  expect(result).toMatchObject(refused(/would roll that change back/));
  await site.run(`${/balsa renew --supersede \S+/.exec(result.err)}`);
  expect(await site.install(1)).toMatchObject(refused(/use balsa renew --set MOTTO/));
  expect(await site.install(1, site.file(1), "--discard")).toMatchObject({ code: 0 });
});

test("an expired certificate's error names only the command for a folder", async () => {
  const nodes = new Map([[101, ["127.0.0.1"]]]);
  await writeCertificates({ dir: join(site.folder, "certs"), nodes, clients: [], days: -0.01 });
  await site.stop(1);
  await site.run(`cp certs/node-101.* ${site.dir(1)}/config/certs`);
  const node = site.start(1);
  await node.prints(/listening/);
  const { err } = await site.shell("balsa status");
  await site.stop(1);
  for (const text of [err, node.out + node.err]) {
    expect(text).toMatch(/expired.*run balsa renew/);
    expect(text).not.toContain("balsa cert");
  }
});

test("install does not take the extensions of an interrupted rebuild for a change", async () => {
  await site.run(`balsa renew --extension ${compileExtension(site.home, "geo")}`);
  const machines = [3, 4, 5].map((machine) => site.address(machine));
  await site.run(`balsa rebuild ${machines.join(" ")} --yes`);
  expect(await site.install(3)).toMatchObject({ code: 0 });
  removeDirectory(join(site.dir(3), "config"));
  // A node that is still starting returns no status.
  const starting = createServer((socket) => socket.destroy()).listen(parseAddress(site.address(4)));
  onTestFinished(() => void starting.close());
  expect(await site.install(3)).toMatchObject({ code: 0, err: "" });
});
