/** Tests the directory store and the parsing of archive URLs. */

import { mkdir, mkdtemp, readdir, rm, symlink, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import { openStore } from "../../src/archive/open-store.ts";
import { originOf, parseS3Url } from "../../src/archive/s3-url.ts";
import { MemoryStore } from "./memory-store.ts";
import { expectStore } from "./store-contract.ts";

let dir = "";

beforeEach(async () => {
  dir = await mkdtemp(join(tmpdir(), "balsa-store-"));
});

afterEach(() => rm(dir, { recursive: true, force: true }));

test("a directory store writes, lists and removes objects", async () => {
  await expectStore(new DirectoryStore(dir));
});

test("a missing directory is not created, because its disk may not be mounted", async () => {
  const store = openStore(`file://${dir}/missing`);
  const message = /missing does not exist: create it, or mount its disk/;
  await expect(store.put("a/1", Buffer.from("x"), true)).rejects.toThrow(message);
  await expect(store.get("a/1")).rejects.toThrow(message);
  await expect(store.folders()).rejects.toThrow(message);
  expect(await readdir(dir)).toEqual([]);
});

test("a failed write leaves no object and no temporary file", async () => {
  const store = new DirectoryStore(dir);
  await mkdir(join(dir, "a", "taken"), { recursive: true });
  await expect(store.put("a/taken", Buffer.from("x"))).rejects.toThrow();
  expect(await readdir(join(dir, "a"))).toEqual(["taken"]);
});

test("a directory store removes leftovers of killed uploads but keeps uploads in progress", async () => {
  const store = new DirectoryStore(dir);
  await store.put("a/1/x", Buffer.from("x"), true);
  const [old, fresh] = [join(dir, "a", ".part-1"), join(dir, "a", ".part-2")];
  await writeFile(old, "half");
  await writeFile(fresh, "half");
  const yesterday = Date.now() / 1_000 - 86_401;
  await utimes(old, yesterday, yesterday);
  await store.removeLeftovers("a/");
  expect(await readdir(dir, { recursive: true })).toEqual(["a", "a/.part-2", "a/1", "a/1/x"]);
  await store.remove("a/1/x");
  expect(await readdir(dir, { recursive: true })).toEqual(["a", "a/.part-2"]);
});

test("an S3 URL specifies the region, endpoint and prefix, and must not contain credentials", () => {
  expect(parseS3Url("s3://b/app/db?region=eu-central-1")).toEqual({
    bucket: "b",
    prefix: "app/db/",
    region: "eu-central-1",
    endpoint: null,
    addressing: "virtual",
  });
  const endpoint = encodeURIComponent("https://minio:9000/");
  expect(parseS3Url(`s3://b?endpoint=${endpoint}`)).toMatchObject({
    prefix: "",
    endpoint: "https://minio:9000",
  });
  for (const url of [
    "s3://id:hidden@b/app",
    "s3://b/app?endpoint=https://id:hidden@host",
    "s3://b/app?secret=hidden",
  ]) {
    expect(() => parseS3Url(url)).toThrow(/^((?!hidden).)*$/);
    expect(() => parseS3Url(url)).toThrow(/credentials|unknown parameter/);
  }
  expect(() => openStore("/srv/backup")).toThrow(/write file:\/\/\/srv\/backup/);
  expect(() => openStore("ftp://id:hidden@host")).toThrow(/^((?!hidden).)*$/);
});

test.each([
  ["b?endpoint=https://minio:9000", "https://minio:9000"],
  ["b?endpoint=https://minio:9000&addressing=virtual", "https://b.minio:9000"],
  ["b?endpoint=http://10.0.0.1&addressing=virtual", "http://10.0.0.1"],
  ["b?endpoint=https://oss-eu-central-1.aliyuncs.com", "https://b.oss-eu-central-1.aliyuncs.com"],
  ["b?endpoint=https://cos.eu-frankfurt.myqcloud.com", "https://b.cos.eu-frankfurt.myqcloud.com"],
  ["b?endpoint=https://obs.myhuaweicloud.com", "https://b.obs.myhuaweicloud.com"],
  ["b?endpoint=https://obs.myhuaweicloud.com&addressing=path", "https://obs.myhuaweicloud.com"],
  ["b?region=eu-west-1", "https://b.s3.eu-west-1.amazonaws.com"],
])("the requests for s3://%s go to %s", (url, origin) => {
  expect(originOf(parseS3Url(`s3://${url}`))).toBe(origin);
});

test("a directory store never follows a symbolic link inside the archive", async () => {
  const [root, other] = [join(dir, "archive"), join(dir, "other")];
  await mkdir(join(root, "a"), { recursive: true });
  await mkdir(other);
  await writeFile(join(other, "x"), "private");
  await symlink(other, join(root, "a", "base"));
  await symlink(root, join(dir, "mounted"));
  const store = new DirectoryStore(join(dir, "mounted"));
  const link = /is a symbolic link/;
  await expect(store.list("a/base/").next()).rejects.toThrow(link);
  await expect(store.get("a/base/x")).rejects.toThrow(link);
  await expect(store.put("a/base/y", Buffer.from("y"))).rejects.toThrow(link);
  await expect(store.remove("a/base/x")).rejects.toThrow(link);
  expect(await readdir(other)).toEqual(["x"]);
  await store.put("a/log/1", Buffer.from("y"));
});

test("a listed key that leads out of the archive is ignored", async () => {
  const store = new MemoryStore();
  for (const key of ["c/base/../../x", "c/base/1/x"]) await store.put(key, Buffer.from("x"));
  const keys = [];
  for await (const { key } of new Archive(store, "c").baseObjects()) keys.push(key);
  expect(keys).toEqual(["c/base/1/x"]);
});
