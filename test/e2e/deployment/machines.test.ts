/**
 * Follows a cluster from `balsa init` through its life, without systemd. The tests share it and run
 * in order. `make production` does the same with real machines.
 */

import { X509Certificate } from "node:crypto";
import {
  chmodSync,
  copyFileSync,
  existsSync,
  readdirSync,
  readFileSync,
  statSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { connect as connectTls } from "node:tls";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { ClusterAdmin, connect } from "../../../src/client/index.ts";
import { saveCluster } from "../../../src/deploy/folder/cluster-folder.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { certificateOf } from "../../../src/tls/certificate-files.ts";
import { InstalledCluster, refused } from "../../support/clusters/installed-cluster.ts";
import { compileExtension } from "../../support/data/extension.ts";
import { blocksOf } from "../../support/documents/guide-blocks.ts";
import { isSoak } from "../../support/runner/cases.ts";

let site: InstalledCluster;
let url = "";

const old = (machine: number) => join(site.home, `old-${machine}.balsa`);
const port = (machine: number) => Number(site.address(machine).split(":")[1]);

/** Runs SQL as the app does, with nothing but its URL. */
async function query(sql: string): Promise<unknown> {
  await using db = connect(url, { deadlineMs: 60_000 });
  const value = Object.values((await db.prepare(sql).get()) ?? {})[0];
  await db.archived(db.seenIndex);
  return value;
}

beforeAll(async () => {
  site = await InstalledCluster.prepare();
  new Sqlite(join(site.home, "app.db"))
    .exec(
      `CREATE TABLE orders (id INTEGER PRIMARY KEY, day, note);
      WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 30)
      INSERT INTO orders SELECT i, i, iif(i % 2, i * 1.0, 'it''s' || char(10, 0)) FROM n`,
    )
    .close();
  const extension = compileExtension(site.home, "example");
  await site.init([1, 2, 3], `--from app.db --extension ${extension}#deterministic`);
  for (const machine of [1, 2, 3]) copyFileSync(site.file(machine), old(machine));
});

afterAll(() => site?.remove());

test("init writes private files that git ignores, and no machine's file has the CA's key", async () => {
  const names = readdirSync(site.folder, { recursive: true, encoding: "utf8" });
  const isShared = (name: string) => (statSync(join(site.folder, name)).mode & 0o077) !== 0;
  expect([".", ...names].filter(isShared)).toEqual([]);
  expect(await site.run("git init -q . && git status --porcelain production", site.home)).toBe("");
  const { files } = JSON.parse(readFileSync(site.file(1), "utf8").split("\n")[1] ?? "");
  expect(Object.keys(files).sort()).toEqual([
    "archive.key",
    "certs/ca.pem",
    "certs/node-1.key",
    "certs/node-1.pem",
    expect.stringMatching(/^extensions\/\w+\/example.so$/),
  ]);
});

test("init never replaces keys, and leaves nothing behind when it fails", async () => {
  const keys = () => site.run("cat archive.key certs/ca.key");
  const before = await keys();
  const init = (flags: string, cwd = site.home) =>
    site.shell(`balsa init a b c --archive s3://bucket/shop ${flags}`, cwd);
  expect(await init("")).toMatchObject(refused(/never replaced/));
  expect(await init("", site.folder)).toMatchObject(refused(/never replaced/));
  expect(await keys()).toBe(before);
  writeFileSync(
    join(site.home, "two.ini"),
    "[default]\n[work]\naws_access_key_id = a\naws_secret_access_key = b",
  );
  expect(await init("--dir other --archive-credentials two.ini")).toMatchObject(
    refused(/no other profile/),
  );
  expect(await init("--dir other --from two.ini")).toMatchObject(refused(/not an SQLite database/));
  expect(readdirSync(site.home).filter((name) => name.startsWith("other"))).toEqual([]);
});

test("install changes nothing in a dry run, or if a check fails", async () => {
  const { out } = await site.install(1, site.file(1), "--dry-run");
  expect(out).toMatch(/would write .*node.env\n +BALSA_ID=1\n/);
  const cut = join(site.home, "cut.balsa");
  copyFileSync(site.file(1), cut);
  truncateSync(cut, statSync(cut).size - 1);
  expect(await site.install(1, cut)).toMatchObject(refused(/incomplete or damaged/));
  const server = createServer();
  await new Promise<void>((resolve) => server.listen(port(1), "127.0.0.1", resolve));
  expect(await site.install(1)).toMatchObject(refused(/port \d+ is in use/));
  await new Promise((resolve) => server.close(resolve));
  await site.run("mv backup unmounted", site.home);
  expect(await site.install(1)).toMatchObject(refused(/cannot use the archive/));
  await site.run("mv unmounted backup", site.home);
  expect(existsSync(site.dir(1))).toBe(false);
});

test("the installed machines form a cluster, for which an app needs only one URL", async () => {
  expect(await site.install(1)).toMatchObject({ code: 0 });
  await site.start(1).prints(/listening/);
  await site.run("mv backup mounted && mkdir backup", site.home);
  expect(await site.install(2)).toMatchObject(refused(/is not the directory that .* uses/));
  await site.run("rm -r backup && mv mounted backup", site.home);
  await site.bringUp(2, 3);
  await site.run("balsa user add report --role read");
  expect(await site.run("balsa user add report")).toContain("has the role read");
  url = (await site.run("balsa user add shop --role write --print-url")).trim();
  expect(url).toMatch(/^balsa:\/\/:[\w:@.,?=-]+$/);
  expect(await query("SELECT times(count(*)) / times(1) FROM orders")).toBe(30);
  const listing = await site.shell(`balsa archive list file://${site.archive}`, site.home);
  expect(listing).toMatchObject(refused(/is encrypted with key/));
});

test("commands use the saved cluster only in its folder or by name, and then name it", async () => {
  const named = expect.stringMatching(/^cluster production \(127/);
  const count = 'balsa sql --deadline-ms 20000 "SELECT count(*) FROM orders"';
  expect(await site.shell(count)).toMatchObject({ code: 0, err: named });
  const elsewhere = `BALSA_URL=balsa://${site.address(6)} ${count} --context production`;
  expect(await site.shell(elsewhere, site.home)).toMatchObject({ code: 0, err: named });
  expect(await site.shell(`${count} --context 1/config`, site.home)).toMatchObject({ code: 0 });
  const local = await site.shell("balsa status --json", site.home);
  expect(local.out).toContain("127.0.0.1:4001");
  expect(local.out).not.toContain(site.address(1));
  // The saved certificate would have been accepted.
  for (const line of [`--endpoints ${site.address(1)}`, `--url balsa://${site.address(1)}`]) {
    const given = await site.shell(`balsa user list --tls-ca certs/ca.pem ${line}`);
    expect(given).toMatchObject(refused(/UNAUTHENTICATED/));
  }
  const variable = `BALSA_ENDPOINTS=${site.address(1)} balsa user list --tls-ca certs/ca.pem`;
  expect(await site.shell(variable)).toMatchObject(refused(/UNAUTHENTICATED/));
  const record = join(site.folder, "balsa-cluster.json");
  chmodSync(record, 0o644);
  expect(await site.shell(count)).toMatchObject(refused(/other users have access/));
  chmodSync(record, 0o600);
});

test("a repeated install keeps the data and the id", async () => {
  await query("INSERT INTO orders VALUES (31, 31, NULL) RETURNING id");
  const environment = join(site.dir(1), "config/node.env");
  const before = readFileSync(environment, "utf8");
  expect(await site.install(1)).toMatchObject({
    code: 0,
    out: expect.not.stringMatching(/write|prepare|start/),
  });
  expect(await site.install(1, site.file(2))).toMatchObject(refused(/has the data of node 1/));
  await site.init([1], "--dir staging");
  const other = site.file(1).replace("production", "staging");
  expect(await site.install(1, other)).toMatchObject(refused(/belongs to another cluster/));
  expect(readFileSync(environment, "utf8")).toBe(before);
  expect(await query("SELECT count(*) FROM orders")).toBe(31);
});

test("the runbook for deleted rows works as printed", async () => {
  const blocks = blocksOf("docs/operating/runbooks.md").filter(
    ({ heading, kind }) => /by mistake$|^An earlier state/.test(heading) && kind === "commands",
  );
  // The cluster has an extension, so the commands have to name its folder.
  const [search = "", ...steps] = blocks.map(({ text }) =>
    text.replace(/npx (.*)/g, "$1 --context ."),
  );
  const all = "SELECT group_concat(id || quote(CAST(note AS BLOB)) || typeof(note)) FROM orders";
  const before = await query(all);
  await using db = connect(url);
  await db.prepare("DELETE FROM orders WHERE day < ?").run(20);
  const [, write] =
    /(\d+) .* main +shop +19 +DELETE FROM orders/.exec(await site.run(search)) ?? [];
  expect(steps).toHaveLength(3);
  for (const step of steps) {
    await site.run(step.replaceAll("812", `${write}`).replace(/undo .*|--replace/, "$& --yes"));
    expect(await query(all)).toBe(before);
  }
  await site.run(
    ["archive verify", "archive drill", "restore ../past.db --latest --database main"]
      .map((one) => `balsa ${one} --context .`)
      .join(" && "),
  );
});

test("a machine that has lost its disk rejoins with its first file, without the seed", async () => {
  await site.kill(3);
  removeDirectory(site.dir(3));
  await site.bringUp(3);
  const stale = `balsa sql --consistency stale "SELECT max(id) FROM orders" --context 3/config`;
  expect(await site.run(stale, site.home)).toContain("31");
});

test("a dead machine is replaced under a new id, and a running one is not", async () => {
  const replace = (dead: number) =>
    site.shell(`balsa machine replace ${site.address(dead)} ${site.address(4)}`);
  await site.kill(2);
  expect(await replace(1)).toMatchObject(refused(/is running, so it was not replaced/));
  expect(await replace(5)).toMatchObject(refused(/is not in the cluster/));
  expect(await site.shell(`balsa machine remove ${site.address(1)}`)).toMatchObject(
    refused(/node 2 is not/),
  );
  await expect.poll(() => replace(2)).toMatchObject({ code: 0 });
  expect(await replace(2)).toMatchObject({ code: 0 });
  expect(readFileSync(site.file(4), "latin1")).not.toContain("SQLite format 3");
  await site.bringUp(4);
  const { members } = JSON.parse(await site.run("balsa member list --json"));
  expect(members).toMatchObject([1, 3, 4].map((id) => ({ id, role: "voter" })));
  removeDirectory(site.dir(2));
  expect(await site.install(2, old(2))).toMatchObject(
    refused(/a cluster without node 2 is running/),
  );
});

test("machines can be added and removed, even if the last one has never started", async () => {
  await site.run(`balsa machine add ${site.address(5)}`);
  await site.bringUp(5);
  await site.run(`balsa machine add ${site.address(2)}`);
  await site.run(`balsa machine remove ${site.address(5)} ${site.address(2)}`);
  await site.kill(5);
  await site.healthy();
  expect(existsSync(site.file(5))).toBe(false);
});

test("renewed certificates are served without a restart, and an older file is then refused", async () => {
  const served = (machine: number) =>
    new Promise((resolve, reject) => {
      const socket = connectTls({
        port: port(machine),
        host: "127.0.0.1",
        rejectUnauthorized: false,
      });
      onTestFinished(() => void socket.destroy());
      socket.on("error", reject).on("secureConnect", () => {
        resolve(socket.getPeerX509Certificate()?.fingerprint256);
        socket.destroy();
      });
    });
  const before = await served(1);
  await site.run("balsa cert --replace --nodes 1=db.example.com && balsa renew");
  const names = new X509Certificate(readFileSync(join(site.folder, "certs/node-1.pem")));
  expect(names.checkHost("db.example.com")).toBeDefined();
  for (const machine of [1, 3, 4]) {
    expect(await site.install(machine)).toMatchObject({
      code: 0,
      out: expect.not.stringContaining("restart"),
    });
    const renewed = new X509Certificate(
      readFileSync(join(site.folder, `certs/node-${machine}.pem`)),
    );
    await expect.poll(() => served(machine)).toBe(renewed.fingerprint256);
  }
  expect(await served(1)).not.toBe(before);
  expect(await site.install(1, old(1))).toMatchObject(refused(/a newer file has been installed/));
  expect(await query("SELECT count(*) FROM orders")).toBe(31);
});

test("a new archive must be the same directory on all machines, and have no other backup", async () => {
  const moveTo = (name: string) => site.run(`balsa renew --archive file://${site.home}/${name}`);
  await site.run("mkdir local && cp -a 1/config config-1", site.home);
  await moveTo("local");
  expect(await site.install(1)).toMatchObject({ code: 0 });
  await site.run("rm -r local && mkdir local", site.home);
  expect(await site.install(3)).toMatchObject(refused(/is not the directory that .* uses/));
  await site.run("rm -r backup/moved-to 1/config && mv config-1 1/config", site.home);

  await site.run("mkdir foreign", site.home);
  const args = ["--archive", `file://${site.home}/foreign`];
  await using other = await TestCluster.start({ nodes: 1, args });
  const db = other.connect({ deadlineMs: 60_000 });
  await db.archived((await db.exec("CREATE TABLE other (a)")).index);
  await moveTo("foreign");
  expect(await site.install(3)).toMatchObject(refused(/encrypted/));
  await moveTo("backup");
});

test("a rebuild that only could not reach the cluster installs nothing, and renew cancels it", async () => {
  const rebuild = `balsa rebuild ${site.address(6)}`;
  expect(await site.shell(`${rebuild} --at 2999-01-01T00:00Z`)).toMatchObject(refused(/future/));
  await site.run("mv certs real && balsa cert --client admin");
  expect(await site.shell(rebuild)).toMatchObject(refused(/starts a second cluster/));
  await site.run(`${rebuild} --yes && rm -r certs && mv real certs`);
  // Another CA has hidden the cluster, so the file is written again with the real one.
  const record = join(site.folder, "balsa-cluster.json");
  const [file] = await saveCluster(site.folder, null, JSON.parse(readFileSync(record, "utf8")));
  expect(await site.install(6, file)).toMatchObject(
    refused(/a cluster without node 101 is running/),
  );
  await site.run("balsa renew");
  await site.healthy();
  expect([1, 3, 4, 6].map((machine) => existsSync(site.file(machine)))).toEqual([
    true,
    true,
    true,
    false,
  ]);
});

test("neither empty disks nor old files found a new cluster over the archive", async () => {
  expect(await site.shell(`balsa rebuild ${site.address(1)}`)).toMatchObject(
    refused(/still running/),
  );
  await query("INSERT INTO orders VALUES (32, 32, NULL) RETURNING id");
  await site.kill(1, 3, 4);
  for (const machine of [1, 3, 4]) removeDirectory(join(site.dir(machine), "data"));
  for (const machine of [1, 3, 4]) site.start(machine);
  const { ca, cert, key } = certificateOf(join(site.folder, "certs"), "client-admin");
  const admin = new ClusterAdmin({
    endpoints: [1, 3, 4].map((one) => site.address(one)),
    tls: { ca, cert, key },
  });
  onTestFinished(() => admin.close());
  const joining = { status: { role: "blank" } };
  const first = { status: { role: "blank", unavailableReason: expect.stringMatching(/is empty/) } };
  await expect
    .poll(() => admin.status(), { timeout: 90_000 })
    .toMatchObject({ nodes: [first, joining, joining] });
  await site.kill(1, 3, 4);
  for (const machine of [1, 3, 4]) removeDirectory(site.dir(machine));
  expect(await site.install(1, old(1))).toMatchObject(
    refused(/already has the backup of a cluster/),
  );
  expect(await site.install(1)).toMatchObject(refused(/it was written for a running one/));
});

test("the cluster is rebuilt from the folder and the archive, each time from the latest data", async () => {
  for (const count of isSoak ? [32, 33] : [32]) {
    await site.run(
      `balsa rebuild ${[1, 2, 3].map((machine) => site.address(machine)).join(" ")} --yes`,
    );
    await site.bringUp(1, 2, 3);
    expect(await query("SELECT count(*) FROM orders")).toBe(count);
    await query("INSERT INTO orders (day) VALUES (0) RETURNING id");
    await site.run("balsa archive drill --context .");
    await site.kill(1, 2, 3);
    for (const machine of [1, 2, 3]) removeDirectory(site.dir(machine));
    expect(await site.install(1)).toMatchObject(
      refused(/the archive has writes from .* after balsa rebuild/),
    );
  }
});

test("an old copy of the folder starts no second cluster, and uses no abandoned archive", async () => {
  const fromCopy = (machine: number) =>
    site.install(machine, site.file(machine).replace("production", "copy"));
  await site.run("cp -a . ../copy && mkdir ../new");
  await site.run(`balsa rebuild ${site.address(6)} --yes --at ${new Date().toISOString()}`);
  await site.bringUp(6);
  await site.run(`balsa rebuild ${site.address(2)} --yes --context ../copy`);
  expect(await fromCopy(2)).toMatchObject(refused(/a cluster without node \d+ is running/));
  await site.run(`balsa renew --archive file://${site.archive}/`);
  expect(await site.install(6)).toMatchObject({ code: 0 });
  expect(existsSync(join(site.archive, "moved-to"))).toBe(false);
  await site.run(`balsa renew --archive file://${site.home}/missing`);
  expect(await site.install(6)).toMatchObject(refused(/cannot use the archive/));
  await site.run(`balsa renew --archive file://${site.home}/new`);
  expect(await site.install(6)).toMatchObject({ code: 0, out: expect.stringContaining("restart") });
  await site.run(`balsa renew --archive file://${site.archive}`);
  expect(await site.install(6)).toMatchObject(refused(/has moved its backup away/));
  await site.run(`balsa machine add ${site.address(5)}`);
  expect(await site.install(5, site.file(5), `--dir ${site.home}/added`)).toMatchObject(
    refused(/has moved its backup away/),
  );
  await site.kill(6);
  expect(await fromCopy(2)).toMatchObject(refused(/has moved its backup away/));
});

test("no message or log contains a secret", () => {
  const key = readFileSync(join(site.folder, "archive.key"), "utf8").trim();
  const token = /balsa_[\w-]+/.exec(url)?.[0] ?? "";
  for (const secret of [key, token, "PRIVATE KEY"]) expect(site.messages).not.toContain(secret);
});
