/**
 * Changes a running cluster through its folder, without systemd, and checks what `install` refuses.
 * The tests share the cluster and run in order.
 */

import { randomBytes, X509Certificate } from "node:crypto";
import { appendFileSync, existsSync, readFileSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { InstalledCluster, refused } from "../../support/clusters/installed-cluster.ts";
import { compileExtension } from "../../support/data/extension.ts";

let site: InstalledCluster;

const newKey = () => `${randomBytes(32).toString("hex")}\n`;
const config = (machine: number, name: string) => join(site.dir(machine), "config", name);
const read = (path: string) => readFileSync(path, "utf8");
const inCopy = (machine: number) => site.file(machine).replace("production", "copy");

beforeAll(async () => {
  site = await InstalledCluster.prepare();
  await site.init([1, 2, 3], "--set BALSA_ARCHIVE_INTERVAL_MS=200");
});

afterAll(() => site?.remove());

test("install drops a machine's own lines only after they are adopted or discarded", async () => {
  await site.bringUp(1, 2, 3);
  await site.run("balsa sql 'CREATE TABLE t (n); INSERT INTO t VALUES (21)' && cp -a . ../copy");
  const path = config(1, "node.env");
  const extension = compileExtension(site.home, "example");
  const lines = [
    "BALSA_ARCHIVE_KEEP_DAYS=30",
    `BALSA_EXTENSIONS=${extension}#deterministic`,
    "HTTP_PROXY=hidden",
  ];
  appendFileSync(path, `# Ann's\n${lines.join("\n")}\n`);
  const before = read(path);
  const first = await site.install(1);
  expect(first).toMatchObject(
    refused(/renew --set BALSA_ARCHIVE_KEEP_DAYS=30\n.*renew --extension/),
  );
  expect(first.err).not.toContain("hidden");
  writeFileSync(join(site.home, "app.js"), "export const add = (tx, a, b) => a + b;");
  await site.run("balsa renew --set BALSA_ARCHIVE_KEEP_DAYS=30 --procedures ../app.js");
  const second = await site.install(1);
  expect(second).toMatchObject(refused(/#deterministic.*\n.*HTTP_PROXY/));
  expect(second.err).not.toContain("KEEP_DAYS");
  expect(read(path)).toBe(before);
  // The node is not running with the extension, but its file says so.
  await site.stop(1);
  expect(await site.install(1, site.file(1), "--discard")).toMatchObject({
    code: 0,
    out: expect.stringContaining("remove BALSA_EXTENSIONS"),
  });
  expect(read(path)).toMatch(/# Ann's\n.*KEEP_DAYS=30/s);
});

test("install refuses a restart that would cost the majority", async () => {
  const before = read(config(2, "node.env"));
  await expect.poll(() => site.shell("balsa sql 'SELECT 1'")).toMatchObject({ code: 0 });
  expect(await site.install(2)).toMatchObject(refused(/would stop all writes, because node 1/));
  expect(read(config(2, "node.env"))).toBe(before);
});

test("an older copy of the folder rolls nothing back, even on a machine that lacks the change", async () => {
  const renewed = await site.shell("balsa renew --context ../copy");
  expect(renewed.err).toContain("this is an old copy of the folder");
  for (const machine of [1, 2])
    expect(await site.install(machine, inCopy(machine))).toMatchObject(refused(/would roll that/));
});

test("a repeated install asks for the restart until the node has its settings", async () => {
  await site.rollOut(1);
  for (const _ of [1, 2]) expect((await site.install(2)).out).toContain("restart the node with");
  await site.rollOut(2, 3);
  await site.healthy();
  expect(await site.run("balsa sql 'CALL add(1, 2)'")).toBe("3\n");
});

test("install refuses a new address that a running node could not use", {
  tags: ["linux"],
}, async () => {
  const path = config(1, "node.env");
  const before = read(path);
  const installWith = (listen: string) => {
    writeFileSync(path, before.replace(/^BALSA_LISTEN=.*/m, `BALSA_LISTEN=${listen}`));
    // As if an older file was put back.
    utimesSync(path, 1, 1);
    return site.install(1, site.file(1), "--dry-run");
  };
  expect(await installWith(site.address(2))).toMatchObject(refused(/is in use.*BALSA_LISTEN/));
  for (const usable of [site.address(6), site.address(1).replace("127.0.0.1", "localhost")])
    expect((await installWith(usable)).out).toContain("restart the node with");
  expect(await installWith(site.address(1))).toMatchObject({
    code: 0,
    out: expect.not.stringContaining("restart"),
  });
});

test("a line that was changed back to a former value is not dropped either", async () => {
  const path = config(1, "node.env");
  const before = read(path);
  await site.run("balsa renew --set BALSA_ARCHIVE_KEEP_DAYS=90");
  await site.run("balsa renew --set BALSA_ARCHIVE_KEEP_DAYS=30");
  writeFileSync(path, before.replace("KEEP_DAYS=30", "KEEP_DAYS=90"));
  expect(await site.install(1)).toMatchObject(refused(/--set BALSA_ARCHIVE_KEEP_DAYS=90/));
  writeFileSync(path, before);
});

test("neither renew nor install lets go of an archive key", async () => {
  const path = join(site.folder, "archive.key");
  const [old, added] = [read(path), newKey()];
  writeFileSync(path, added);
  expect(await site.shell("balsa renew")).toMatchObject(refused(/has lost the key/));
  expect(read(`${path}.previous`)).toBe(old);
  await site.run("rm *.balsa && balsa renew");
  expect(await site.install(1, site.file(1), "--discard")).toMatchObject(
    refused(/lacks the archive key/),
  );
  writeFileSync(path, added + old);
  await site.run("balsa renew");
  expect(await site.install(1)).toMatchObject(refused(/Add a new key as the last line/));
  expect(read(config(1, "archive.key"))).toBe(old);
  writeFileSync(path, old);
  await site.run("rm *.balsa && balsa renew");
});

test("install refuses other extensions and another CA while the other nodes run", async () => {
  await site.run("balsa renew --extension ../example.so#deterministic");
  expect(await site.install(1)).toMatchObject(refused(/Stop the apps and all nodes first/));
  await site.run("balsa renew --remove example && cp -a . ../other && rm -r ../other/certs");
  await site.run(
    "balsa cert --dir ../other/certs --client admin && balsa renew --context ../other",
  );
  const other = site.file(1).replace("production", "other");
  expect(await site.install(1, other)).toMatchObject(refused(/this node could not reach node 2/));
});

test("install fails, also when it is repeated, if the cluster is worse off", async () => {
  await site.run(`balsa renew --set BALSA_MIN_FREE_BYTES=${2 ** 40}`);
  await expect(site.rollOut(1)).rejects.toThrow("the cluster is worse off");
  expect(await site.install(1)).toMatchObject(refused(/worse off/));
  await site.run("balsa renew --remove BALSA_MIN_FREE_BYTES");
  await site.rollOut(1, 2, 3);
});

test("an older copy of the folder does not reuse the id of a removed machine", async () => {
  const add = async (folder: string) => {
    await site.run(`balsa machine add ${site.address(4)} --context ../${folder}`);
    const { members } = JSON.parse(await site.run("balsa member list --json"));
    const removal = await site.run(`balsa machine remove ${site.address(4)}`);
    expect(removal).toMatch(/Its disk still has .* rotate the secrets/);
    return members.at(-1).id;
  };
  expect([await add("production"), await add("copy")]).toEqual([4, 5]);
});

test("a new machine waits for the folder of an upgraded cluster, and gets the shared names", async () => {
  await site.run("balsa cert --replace --nodes 1=lb.example,2=lb.example,3=lb.example+own.example");
  await site.run(`balsa machine add ${site.address(4)}`);
  const names = new X509Certificate(read(join(site.folder, "certs/node-6.pem"))).subjectAltName;
  expect(names?.match(/\w+\.example/g)).toEqual(["lb.example"]);
  // Release 0.3.0 has left no such object.
  await site.run("mv backup/folders folders", site.home);
  expect(await site.install(4)).toMatchObject(refused(/Install on one of them first/));
  await site.run("mv folders backup", site.home);
  const begin = "balsa rotate begin --archive file:///next --context ../copy";
  expect(await site.shell(begin)).toMatchObject(refused(/which this folder has not added/));
  await site.run(`balsa machine remove ${site.address(4)}`);
});

test("after a rotation, nothing of the thief's works, and both archives can be restored", async () => {
  const next = `file://${site.home}/next`;
  const rotate = (words: string) => site.shell(`balsa rotate ${words}`);
  const works = async (url: string) => {
    await using db = connect(url.trim(), { deadlineMs: 5_000 });
    return await db.exec("INSERT INTO t VALUES (0)").then(
      () => true,
      (error) => error.code,
    );
  };
  const step = async (words: string, following: string) => {
    for (const _ of [1, 2]) await site.run(`balsa rotate ${words}`);
    await site.rollOut(1, 2);
    expect(await rotate(following)).toMatchObject(refused(/is not in effect on [\d.:]+\. /));
    await site.rollOut(3);
  };
  await site.run("mkdir ../next && cp -a . ../stolen && balsa database create acme");
  await site.run("balsa user add shop");
  expect(await rotate("distrust")).toMatchObject(refused(/the next step is balsa rotate begin/));
  expect(await rotate(`begin --archive file://${site.archive}`)).toMatchObject(
    refused(/new location/),
  );

  await site.run(`balsa rotate begin --archive ${next}`);
  const [keys, machinesKey] = [read(config(1, "archive.key")), newKey()];
  writeFileSync(config(1, "archive.key"), keys + machinesKey);
  expect(await site.install(1)).toMatchObject(
    refused(/at the end of the folder's former-archives.key/),
  );
  appendFileSync(join(site.folder, "former-archives.key"), machinesKey);
  await step(`begin --archive ${next}`, "switch --yes");
  const both = await site.run("balsa user token shop --print-url");
  await site.run("balsa user token admin --context ../stolen");
  await site.run("balsa database token acme --role write --context ../stolen");
  expect(await rotate("switch")).toMatchObject(refused(/deployed with both CAs/));
  await step("switch --yes", "distrust");
  await step("distrust", "finish --yes");
  const last = await site.run("balsa user token shop --print-url");
  expect([await works(both), await works(last)]).toEqual([true, true]);
  const finished = await site.run("balsa rotate finish --yes");
  expect(finished).toMatch(/database acme .*\nuser admin .*\nuser shop .*\nNothing accepts/);

  expect([await works(both), await works(last)]).toEqual(["UNAUTHENTICATED", true]);
  expect(await site.run("balsa database token acme --list --json")).toBe("[]\n");
  const thief = "balsa user list --context ../stolen --tls-ca certs/ca.pem --deadline-ms 3000";
  expect(await site.shell(thief)).toMatchObject(refused(/unknown CA/));
  const oldKey = read(join(site.home, "stolen/archive.key")).trim();
  const oldCa = read(join(site.home, "stolen/certs/ca.pem")).split("\n")[3];
  const holders = `grep -rlF -e ${oldKey} -e ${oldCa} [123]/config production | sort`;
  expect(await site.run(holders, site.home)).toBe(
    "production/archive.key.previous\nproduction/former-archives.key\n",
  );
  expect(Buffer.from(`${last.split("base64:")[1]}`, "base64url").toString()).not.toContain(oldCa);
  const former = `file://${site.archive} ../old.db --archive-key former-archives.key --database main`;
  const moved = await site.shell(`balsa restore ${former} --latest`);
  expect(moved).toMatchObject(refused(/has moved its backup/));
  await site.run(`balsa archive drill && balsa restore ${former} ${/--index \d+/.exec(moved.err)}`);
  const stolenKey = "balsa archive verify --archive-key ../stolen/archive.key";
  expect(await site.shell(stolenKey)).toMatchObject(refused(/is encrypted with key/));
});

test("a rebuilt cluster has the folder's settings and procedures", async () => {
  await site.run("rm -r ../copy && cp -a . ../copy");
  await site.kill(1, 2, 3);
  const rebuild = `balsa rebuild ${site.address(5)} --yes`;
  await site.run(rebuild);
  await site.bringUp(5);
  expect(read(config(5, "node.env"))).toContain("BALSA_ARCHIVE_KEEP_DAYS=30");
  expect(await site.run("balsa sql 'CALL add(1, 2)'")).toBe("3\n");
  await site.kill(5);
  removeDirectory(site.dir(5));
  // The laptop of this copy cannot read the archive, so it chooses the same id again.
  await site.run(`mv ../next ../away && ${rebuild} --context ../copy && mv ../away ../next`);
  expect(await site.install(5, inCopy(5))).toMatchObject(refused(/may have had the id 101/));
  expect(existsSync(site.dir(5))).toBe(false);
});
