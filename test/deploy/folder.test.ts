/** Creates and changes a cluster's folder, without a running cluster. */

import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach, expect, test, vi } from "vitest";
import { planRebuild } from "../../src/deploy/folder/rebuild.ts";
import { renewFolder } from "../../src/deploy/folder/renew.ts";
import { Rotator } from "../../src/deploy/folder/rotator.ts";
import { readSavedCluster } from "../../src/deploy/folder/saved-cluster.ts";
import { balsa } from "../cli/in-process.ts";
import { fromWindows, newSite } from "./new-folder.ts";

const CREDENTIALS = "[default]\naws_access_key_id = id\naws_secret_access_key = key\n";

afterEach(() => vi.unstubAllEnvs());

test("an aborted or refused init leaves nothing, and a second init keeps the keys", async () => {
  const site = await newSite();
  await expect(site.create({}, AbortSignal.abort())).rejects.toThrow(/aborted/);
  await expect(site.create({ set: ["BALSA_READERS_MAX=0"] })).rejects.toMatchObject({
    code: "INVALID_ARGUMENT",
  });
  expect(readdirSync(site.home)).toEqual(["archive"]);
  const saved = await site.create();
  await expect(site.create()).rejects.toThrow(/already has a cluster's keys/);
  expect(readSavedCluster(site.dir)?.record.id).toBe(saved.record.id);
});

test("renew changes a setting in a new revision, and keeps the archive", async () => {
  const site = await newSite();
  await site.create({ set: ["BALSA_READERS_MAX=2"] });
  await renewFolder(site.task(), {
    set: ["BALSA_ARCHIVE_KEEP_DAYS=30"],
    remove: ["BALSA_READERS_MAX"],
  });
  const { settings, revisions, archive } = site.task().saved.record;
  expect([settings, revisions.length, archive]).toEqual([
    { BALSA_ARCHIVE_KEEP_DAYS: "30" },
    2,
    site.archive,
  ]);
});

test("init and renew name each option in the shell that the folder lacks, with its flag", async () => {
  const site = await newSite();
  const advice = () =>
    site.texts.splice(0).flatMap((text) => /value of (.*)/.exec(text)?.[1] ?? []);
  const variables = {
    BALSA_ARCHIVE: "s3://of-another-cluster",
    BALSA_TLS_CA: "of-another-cluster.pem",
    BALSA_READERS_MAX: "2",
    BALSA_ARCHIVE_KEEP_DAYS: "30",
    BALSA_LOG_LEVEL: "",
    BALSA_ID: "7",
  };
  for (const [name, value] of Object.entries(variables)) vi.stubEnv(name, value);
  await site.create({ set: ["BALSA_READERS_MAX"] });
  expect(advice()).toEqual([
    "BALSA_ARCHIVE_KEEP_DAYS. If the nodes need it, use balsa renew --set BALSA_ARCHIVE_KEEP_DAYS",
  ]);
  vi.stubEnv("BALSA_EXTENSIONS", "missing.so");
  await renewFolder(site.task(), { set: ["BALSA_ARCHIVE_KEEP_DAYS"] });
  expect(advice()).toEqual([
    "BALSA_EXTENSIONS. If the nodes need it, use balsa renew --extension FILE",
  ]);
});

test("init takes the code from the variables, and renew only from its flags", async () => {
  const { home, dir, address, archive } = await newSite();
  const [extension, procedures] = [join(home, "sample.so"), join(home, "procedures.mjs")];
  writeFileSync(procedures, "export function one() { return 1; }\n");
  vi.stubEnv("BALSA_EXTENSIONS", extension);
  vi.stubEnv("BALSA_PROCEDURES", procedures);
  const init = () => balsa("init", address, "--archive", archive, "--dir", dir);
  expect(await init()).toMatchObject({ code: 2, err: expect.stringContaining(extension) });
  vi.stubEnv("BALSA_EXTENSIONS", "");
  expect(await init()).toMatchObject({ code: 0, err: expect.not.stringContaining("BALSA_") });
  writeFileSync(procedures, "export function two() { return 2; }\n");
  const { err } = await balsa("renew", "--context", dir, "--deadline-ms", "100");
  expect(err).toMatch(/BALSA_PROCEDURES.*--procedures FILE/);
  expect(readFileSync(join(dir, "procedures.mjs"), "utf8")).toContain("one");
});

test("a record and credentials from Windows are read like clean ones", async () => {
  const site = await newSite();
  const [given, path] = [join(site.home, "credentials"), join(site.dir, "balsa-cluster.json")];
  writeFileSync(given, fromWindows(CREDENTIALS));
  await site.create({ archiveCredentials: given });
  expect(readFileSync(join(site.dir, "archive-credentials"), "utf8")).toBe(CREDENTIALS);
  const [clean, text] = [readSavedCluster(site.dir), readFileSync(path, "utf8")];
  writeFileSync(path, fromWindows(text));
  expect(readSavedCluster(site.dir)).toEqual(clean);
  writeFileSync(path, fromWindows(text), "utf16le");
  expect(() => readSavedCluster(site.dir)).toThrow(/not text in UTF-8/);
});

test("a rebuild changes the record only when it is written, and uses new ids", async () => {
  const site = await newSite();
  await site.create();
  const before = site.task().saved;
  const write = await planRebuild(site.task(), [site.address], { at: 1_000 });
  expect(site.task().saved).toEqual(before);
  await write();
  expect(site.task().saved.record).toMatchObject({
    machines: [{ id: 101, address: site.address }],
    founding: { kind: "archive", target: { kind: "time", timeMs: 1_000 } },
  });
  expect(existsSync(join(site.dir, "certs/node-1.key"))).toBe(false);
});

test("a rotation needs a new archive, keeps the old key, and waits for each installation", async () => {
  const site = await newSite();
  await site.create();
  const read = (name: string) => readFileSync(join(site.dir, name), "utf8");
  const [rotator, key] = [() => new Rotator(site.task()), read("archive.key")];
  await expect(rotator().distrust()).rejects.toThrow(/next step is balsa rotate begin/);
  await expect(rotator().begin(site.archive, {})).rejects.toThrow(/must be a new location/);
  await rotator().begin(`${site.archive}-2`, {});
  expect(read("archive.key")).not.toBe(key);
  expect(read("former-archives.key")).toContain(key);
  await expect(rotator().switch(async () => {})).rejects.toThrow(/begin is not in effect on/);
});
