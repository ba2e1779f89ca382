/** Checks what goes into a folder, and that folders and files from elsewhere are not trusted. */

import { once } from "node:events";
import { chownSync, existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  type MachineSettings,
  withMachineFile,
  writeMachineFile,
} from "../../../src/deploy/folder/machine-file.ts";
import { InstalledCluster, refused } from "../../support/clusters/installed-cluster.ts";
import { compileExtension } from "../../support/data/extension.ts";

let site: InstalledCluster;
let original: MachineSettings;

const record = () => readFileSync(join(site.folder, "balsa-cluster.json"), "utf8");
const base64 = (text: string) => Buffer.from(text).toString("base64");
const CREDENTIALS = "[default]\naws_access_key_id = a\naws_secret_access_key = b\n";

beforeAll(async () => {
  site = await InstalledCluster.prepare();
  await site.run("git init -q . && printf node_modules > Dockerfile.dockerignore", site.home);
  // Any process that loads this extension crashes.
  const extension = compileExtension(site.home, "crashing", "CRASHES");
  await site.init([1]);
  await site.run(`balsa renew --extension ${extension}`);
  original = await withMachineFile(site.file(1), async (file) => file);
});

afterAll(() => site?.remove());

test("init keeps the folder out of the project's images", async () => {
  const ignored = await site.run("cat .dockerignore Dockerfile.dockerignore", site.home);
  expect(ignored).toBe("production\nnode_modules\nproduction\n");
});

test.for([
  ["--set BALSA_ARCHIVE_KEEP_DAY=30", /did you mean BALSA_ARCHIVE_KEEP_DAYS/],
  ["--set BALSA_ARCHIVE_KEEP_DAYS=month", /not a whole number/],
  ["--set BALSA_HEARTBEAT_MS=1000 --set BALSA_ELECTION_MS=500", /electionMs/],
  ["--set BALSA_PROCEDURES=/opt/app.js", /use balsa renew --procedures/],
  ["--set BALSA_INSECURE=1", /BALSA_INSECURE is not a setting: leave it out/],
  ["--set $'TZ=a\\nb'", /control character/],
  ["--remove procedures", /has no procedures to remove, but crashing/],
  ["--archive-ca certs/ca.key", /only certificates/],
  ["--procedures ../imports.js", /cannot be loaded by itself.*esbuild/s],
] as const)("renew %s is refused, and changes nothing", async ([flags, message]) => {
  writeFileSync(join(site.home, "imports.js"), 'export * from "./other.js";');
  writeFileSync(join(site.home, "other.js"), "export const one = () => 1;");
  const before = record();
  expect(await site.shell(`balsa renew ${flags}`)).toMatchObject(refused(message));
  expect(record()).toBe(before);
});

test("being in a folder neither loads its extensions nor sends it a token", async () => {
  const load = "balsa database import sample seed.db --deadline-ms 500";
  expect(await site.shell(load)).toMatchObject(refused(/would load its extensions.*--context \./));
  const token = `BALSA_TOKEN=balsa_${"a".repeat(43)} balsa status`;
  expect(await site.shell(token)).toMatchObject(refused(/would send BALSA_TOKEN/));
  const elsewhere = "balsa init a --dir s3 --archive 's3://b/c?endpoint=http://127.0.0.1:1'";
  expect(await site.shell(`${elsewhere} && cd s3 && balsa archive list`, site.home)).toMatchObject(
    refused(/would send your AWS credentials/),
  );
  const intercepted =
    "balsa init a --dir ca --archive s3://b/c --archive-ca production/certs/ca.pem";
  expect(
    await site.shell(`${intercepted} && cd ca && balsa archive list`, site.home),
  ).toMatchObject(refused(/would send your AWS credentials/));
});

test.for<[string, object, string, RegExp]>([
  ["missing credentials", {}, "rm archive-credentials && balsa archive list", /send your AWS/],
  ["linked credentials", {}, "ln -sf ../s3.ini archive-credentials && balsa archive list", /links/],
  ["a link to overwrite", {}, "ln -s ../../outside certs/ca.pem.part && balsa renew", /links/],
  [
    "a path as an id",
    { machines: [{ id: "/../../../x", address: "a:1" }] },
    "balsa renew",
    /paths/,
  ],
])("being in a folder with %s reaches none of the user's files", async ([, changed, line, why]) => {
  const dir = join(site.home, "hostile");
  writeFileSync(join(site.home, "s3.ini"), CREDENTIALS);
  await site.run(
    "rm -rf hostile && cp -a s3 hostile && cp s3.ini hostile/archive-credentials",
    site.home,
  );
  const path = join(dir, "balsa-cluster.json");
  const before = JSON.parse(readFileSync(path, "utf8"));
  writeFileSync(
    path,
    JSON.stringify({ ...before, optionalFiles: ["archive-credentials"], ...changed }),
  );
  expect(await site.shell(line, dir)).toMatchObject(refused(why));
});

test("a move to another bucket does not send the user's AWS credentials to the folder's", async () => {
  const signers = new Set<string | undefined>();
  await using store = createServer((request, response) => {
    signers.add(/Credential=(\w+)/.exec(`${request.headers.authorization}`)?.[1]);
    response.writeHead(403, { connection: "close" }).end();
  });
  await once(store.listen(0, "127.0.0.1"), "listening");
  const archive = `s3://b/c?endpoint=http://127.0.0.1:${(store.address() as AddressInfo).port}`;
  const flags = `--dir moving --archive '${archive}' --archive-credentials s3.ini`;
  await site.run(`balsa init ${site.address(3)} ${flags}`, site.home);
  const own = "AWS_ACCESS_KEY_ID=own AWS_SECRET_ACCESS_KEY=own";
  await site.run(`${own} balsa renew --archive s3://other/c`, join(site.home, "moving"));
  expect([...signers]).toEqual(["a"]);
});

test("root does not trust another account's folder, or run a file's code", {
  tags: ["root"],
}, async () => {
  chownSync(join(site.folder, "balsa-cluster.json"), 65_534, 65_534);
  expect(await site.shell("balsa status")).toMatchObject(refused(/folder of another account/));
  chownSync(join(site.folder, "balsa-cluster.json"), 0, 0);
  const install = await site.shell(`balsa install ${site.file(1)} --dir ${site.dir(1)}`);
  expect(install).toMatchObject(refused(/would run as root/));
  await site.init([2], "--dir preload --set LD_PRELOAD=/mnt/backup/evil.so");
  const preload = await site.shell(`balsa install ../preload/*.balsa --dir ${site.dir(2)}`);
  expect(preload).toMatchObject(refused(/would run as root/));
});

test("a dry run does not load the file's extension, and a real one stops at it", async () => {
  expect(await site.install(1, site.file(1), "--dry-run")).toMatchObject({ code: 0 });
  expect(await site.install(1)).toMatchObject(refused(/SIGSEGV/));
  expect(existsSync(site.dir(1))).toBe(false);
});

test.for<[string, object, object]>([
  ["a path outside", {}, { "../outside": "" }],
  ["an environment file", {}, { "node.env": "" }],
  ["an extension outside", { extensions: [{ path: "../outside" }] }, { "../outside": "" }],
  ["a line in a setting", { settings: { TZ: "a\nBALSA_INSECURE=1" } }, {}],
  ["a line in the archive's URL", { archive: "file:///a\nUser=root" }, {}],
  [
    "credentials that run a program",
    { optionalFiles: ["archive-credentials"] },
    { "archive-credentials": base64(`${CREDENTIALS}credential_process = touch outside`) },
  ],
])("install refuses a file with %s", async ([, changed, added]) => {
  const [{ machine, files }, path] = [original, join(site.home, "forged.balsa")];
  const extensions =
    "extensions" in changed ? Object.keys(files).filter((name) => name.startsWith("ext")) : [];
  const kept = Object.entries({ ...files, ...added }).filter(
    ([name]) => !extensions.includes(name),
  );
  const forged = {
    machine,
    record: { ...original.record, ...changed },
    files: Object.fromEntries(kept),
  };
  await writeMachineFile(path, forged, null);
  expect(await site.install(1, path, "--dry-run")).toMatchObject(refused(/do not trust it/));
  expect(readdirSync(site.home)).not.toContain("outside");
});
