/** Checks what the chart's steps refuse, in a folder whose nodes do not exist. */

import { cpSync, existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { afterAll, beforeAll, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { markFolder } from "../../../src/deploy/folder/archive-marks.ts";
import { type ClusterRecord, readSavedCluster } from "../../../src/deploy/folder/saved-cluster.ts";
import { foundedKey } from "../../../src/deploy/kubernetes/chart-file.ts";
import { checkRelease } from "../../../src/deploy/kubernetes/release-check.ts";
import { prepareVolume } from "../../../src/deploy/kubernetes/volume.ts";
import type { SetupCaller } from "../../../src/deploy/setup-events.ts";
import { storedIdentity } from "../../../src/log/identity-store.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa, MAIN, RunningCommand } from "../../cli/command.ts";

vi.mock("node:dns", () => {
  const lookup = () =>
    Promise.reject(Object.assign(new Error("no such name"), { code: "ENOTFOUND" }));
  return { default: { promises: { lookup } } };
});

const home = mkdtempSync(join(tmpdir(), "balsa-pods-"));
const [dir = "", volume = "", archive = ""] = ["production", "volume", "archive"].map((name) =>
  join(home, name),
);
const caller: SetupCaller = {
  onEvent() {},
  withSignal: (_kept, run) => run(new AbortController().signal),
};
const INIT = ["init", "db-1", "db-2", "db-3", "--kubernetes", "shop"];
let record: ClusterRecord;

const folder = (changes: Partial<ClusterRecord> = {}) => ({
  dir,
  record: { ...record, ...changes },
});
const prepare = (changes: Partial<ClusterRecord> = {}, pod = "db-2-2") =>
  prepareVolume(folder(changes), { pod, volume }, caller);

beforeAll(async () => {
  await balsa(...INIT, "--dir", dir, "--archive", "s3://b/c");
  record = { ...readSavedCluster(dir)!.record, archive: pathToFileURL(archive).href };
});

beforeEach(() => {
  for (const path of [volume, archive]) {
    removeDirectory(path);
    mkdirSync(path);
  }
});

afterAll(() => removeDirectory(home));

test.for([
  [[], /--archive URL, or choose to have none with --no-archive/],
  [["--archive", "file:///backup"], /must be a bucket/],
  [["--no-archive", "--from", "app.db"], /balsa database import main app.db --replace/],
  [["--no-archive", "db.example.com"], /cannot be a name in Kubernetes/],
  [["--no-archive", "balsa"], /cannot be a name in Kubernetes/],
] as const)("init for Kubernetes with %j is refused", async ([flags, message]) => {
  const other = join(home, "other");
  expect(await balsa(...INIT, "--dir", other, ...flags)).toMatchObject({
    code: 2,
    err: expect.stringMatching(message),
  });
  expect(existsSync(other)).toBe(false);
});

test("a rebuild does not take an unreachable Kubernetes for a lost cluster", async () => {
  writeFileSync(join(home, "kubectl"), "#!/bin/sh\necho connection refused >&2; exit 1", {
    mode: 0o755,
  });
  const argv = ["rebuild", "db-1", "--yes", "--context", dir];
  const path = { PATH: `${home}:${process.env["PATH"]}` };
  const rebuild = new RunningCommand(argv, "ignore", { node: process.execPath, main: MAIN }, path);
  expect(await rebuild.ended).toMatchObject({ code: 1 });
  expect(rebuild.err).toMatch(
    /needs kubectl port-forward in the namespace shop, but: connection refused/,
  );
  expect(readSavedCluster(dir)?.record.founding).toEqual({ kind: "file" });
});

test("an empty volume is seeded, even after a pod was killed while doing so", async () => {
  mkdirSync(join(volume, "seeding/databases"), { recursive: true });
  await prepare();
  expect(storedIdentity(join(volume, "node"))).toMatchObject({
    nodeId: 2,
    seed: expect.anything(),
  });
});

test("an empty volume starts no cluster over an existing backup, or for a running one", async () => {
  await expect(prepare({ founding: null })).rejects.toThrow(/written for a running one/);
  mkdirSync(join(archive, "a".repeat(32)));
  writeFileSync(join(archive, "a".repeat(32), "object"), "");
  await expect(prepare()).rejects.toThrow(/already has the backup of a cluster/);
  expect(existsSync(join(volume, "node"))).toBe(false);
});

test("an empty volume starts no cluster that the rollout has seen, even without an archive", async () => {
  const key = join(dir, foundedKey(record));
  writeFileSync(key, "yes");
  onTestFinished(() => rmSync(key));
  for (const archive of [record.archive, ""])
    await expect(prepare({ archive })).rejects.toThrow(/has done so before.*helm uninstall/);
  expect(existsSync(join(volume, "node"))).toBe(false);
});

test("a node with data starts while the archive is unreachable, also with new settings", async () => {
  await prepare();
  const before = storedIdentity(join(volume, "node"));
  removeDirectory(archive);
  writeFileSync(archive, "");
  await prepare({ revisions: [...record.revisions, "2-next"] });
  expect(storedIdentity(join(volume, "node"))).toEqual(before);
});

test("a volume is not used by a second replica, another cluster, a rebuild or an old folder", async () => {
  await expect(prepare({}, "db-2-3")).rejects.toThrow(/not a node of the cluster/);
  await prepare();
  await expect(prepare({ id: "b".repeat(32) })).rejects.toThrow(
    /data-db-2-2 has the data of another cluster/,
  );
  const founding = {
    kind: "archive",
    target: { kind: "latest" },
    cluster: null,
    requestedAtMs: 1,
    former: [],
  } as const;
  await expect(prepare({ founding })).rejects.toThrow(/not from this rebuild/);
  await prepare({ revisions: [...record.revisions, "2-next"] });
  await expect(prepare()).rejects.toThrow(/old copy of the folder/);
});

test("a release is refused if its folder is another, an older, or lacks an archive key", async () => {
  await checkRelease(folder(), folder(), caller.onEvent);
  const check = (installed: Partial<ClusterRecord>) =>
    checkRelease(folder(), folder(installed), caller.onEvent);
  await expect(check({ id: "b".repeat(32) })).rejects.toThrow(/cluster of another folder/);
  await expect(check({ writtenAtMs: record.writtenAtMs + 1 })).rejects.toThrow(/newer state/);
  await expect(check({ revisions: ["2-other"] })).rejects.toThrow(/lacks revision 2-other/);
  const installed = { dir: join(home, "installed"), record };
  cpSync(dir, installed.dir, { recursive: true });
  writeFileSync(join(installed.dir, "archive.key"), "c".repeat(64));
  await expect(checkRelease(folder(), installed, caller.onEvent)).rejects.toThrow(
    /lacks the archive key/,
  );
});

test("after an uninstall, the archive still shows that a folder is an old copy", async () => {
  const mark = (changes: Partial<ClusterRecord>) =>
    markFolder({ machine: record.machines[0]!, ...folder(changes) }, null, false);
  await mark({});
  await checkRelease(folder(), null, caller.onEvent);
  await mark({ nextId: 104 });
  await expect(checkRelease(folder(), null, caller.onEvent)).rejects.toThrow(/has had node 103/);
  await mark({ revisions: ["2-other"] });
  await expect(checkRelease(folder(), null, caller.onEvent)).rejects.toThrow(
    /lacks revision 2-other/,
  );
});
