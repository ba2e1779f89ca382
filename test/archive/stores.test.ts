/** Directories and buckets as places for an archive, and their URLs. */

import { once } from "node:events";
import { mkdir, mkdtemp, readdir, rm, utimes, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import { openStore } from "../../src/archive/open-store.ts";
import { readCredentials, rememberCredentials } from "../../src/archive/s3-credentials.ts";
import { parseS3Url, S3Store } from "../../src/archive/s3-store.ts";
import { expectStore } from "./store-contract.ts";

let dir = "";

beforeEach(async () => {
  dir = await mkdtemp(join(tmpdir(), "balsa-store-"));
});

afterEach(() => rm(dir, { recursive: true, force: true }));

test("a directory keeps, lists and removes objects", async () => {
  await expectStore(new DirectoryStore(dir));
});

test("a directory that does not exist is not created: its disk may not be mounted", async () => {
  const store = openStore(`file://${dir}/missing`);
  const message = /missing does not exist: create it, or mount its disk/;
  await expect(store.put("a/1", Buffer.from("x"), true)).rejects.toThrow(message);
  await expect(store.get("a/1")).rejects.toThrow(message);
  await expect(store.folders()).rejects.toThrow(message);
  expect(await readdir(dir)).toEqual([]);
});

test("an object that could not be written whole is not listed, and leaves no file", async () => {
  const store = new DirectoryStore(dir);
  await mkdir(join(dir, "a", "taken"), { recursive: true });
  await expect(store.put("a/taken", Buffer.from("x"))).rejects.toThrow();
  expect(await readdir(join(dir, "a"))).toEqual(["taken"]);
});

test("a directory removes what killed uploads have left, but not what is being written", async () => {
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

test("the URL of a bucket has its region, endpoint and prefix, and never credentials", () => {
  expect(parseS3Url("s3://b/app/db?region=eu-central-1")).toEqual({
    bucket: "b",
    prefix: "app/db/",
    region: "eu-central-1",
    endpoint: null,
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

test("a request to a bucket that gets status 503, or no answer, is repeated", async () => {
  const received: string[] = [];
  const server = createServer((request, response) => {
    request.resume().on("end", () => {
      received.push(`${request.method} ${request.url}`);
      if (received.length === 1) response.writeHead(503).end("<Code>SlowDown</Code>");
      else if (received.length === 2) request.socket.destroy();
      else response.end();
    });
  });
  server.listen(0, "127.0.0.1");
  try {
    await once(server, "listening");
    const { port } = server.address() as AddressInfo;
    const options = parseS3Url(`s3://b/app?endpoint=http://127.0.0.1:${port}`);
    const keys = { accessKeyId: "id", secretAccessKey: "secret" };
    await new S3Store(options, async () => keys).put("a/1", Buffer.from("x"));
    expect(received).toEqual(Array(3).fill("PUT /b/app/a/1"));
  } finally {
    server.closeAllConnections();
    server.close();
  }
});

test("credentials come from variables, or from a profile in a file", async () => {
  const variables = { AWS_ACCESS_KEY_ID: "id", AWS_SECRET_ACCESS_KEY: "secret" };
  expect(await readCredentials(variables)).toEqual({
    accessKeyId: "id",
    secretAccessKey: "secret",
  });
  const path = join(dir, "credentials");
  const file = { AWS_SHARED_CREDENTIALS_FILE: path };
  await expect(readCredentials(file)).rejects.toThrow(/AWS_ACCESS_KEY_ID .* no file/);
  const [first, second] = [1, 2].map(
    (at) => `aws_access_key_id = id${at}\r\naws_secret_access_key=se=cret${at}\n`,
  );
  await writeFile(path, `[default]\n${first}\n[ backup ]\n${second}aws_session_token = t\n`);
  expect(await readCredentials(file)).toEqual({ accessKeyId: "id1", secretAccessKey: "se=cret1" });
  expect(await readCredentials({ ...file, AWS_PROFILE: "backup" })).toEqual({
    accessKeyId: "id2",
    secretAccessKey: "se=cret2",
    sessionToken: "t",
  });
  await expect(readCredentials({ ...file, AWS_PROFILE: "other" })).rejects.toThrow(/profile other/);
});

test("a function for credentials is called again before they expire, and not more often", async () => {
  vi.useFakeTimers();
  try {
    let calls = 0;
    const credentials = rememberCredentials(async () => {
      calls += 1;
      const expiration = new Date(Date.now() + 3_600_000);
      return { accessKeyId: `id${calls}`, secretAccessKey: "secret", expiration };
    });
    expect(await Promise.all([credentials(), credentials()])).toEqual(
      Array(2).fill({ accessKeyId: "id1", secretAccessKey: "secret" }),
    );
    vi.setSystemTime(Date.now() + 3_200_000);
    expect((await credentials()).accessKeyId).toBe("id1");
    vi.setSystemTime(Date.now() + 200_000);
    expect((await credentials()).accessKeyId).toBe("id2");
  } finally {
    vi.useRealTimers();
  }
});

test("if the function fails, valid credentials stay in use, and then an error follows that does not quote it", async () => {
  vi.useFakeTimers();
  try {
    let isBroken = false;
    const credentials = rememberCredentials(async () => {
      if (isBroken) throw new SyntaxError("unexpected token in SECRET");
      const expiration = new Date(Date.now() + 3_600_000);
      return { accessKeyId: "id", secretAccessKey: "SECRET", expiration };
    });
    await credentials();
    isBroken = true;
    vi.setSystemTime(Date.now() + 3_500_000);
    expect((await credentials()).accessKeyId).toBe("id");
    vi.setSystemTime(Date.now() + 200_000);
    await expect(credentials()).rejects.toThrow(
      /credentials of the archive failed with SyntaxError$/,
    );
    const silent = rememberCredentials(() => new Promise(() => {}))();
    const failure = expect(silent).rejects.toThrow(/failed with TimeoutError$/);
    await vi.advanceTimersByTimeAsync(60_000);
    await failure;
    const partial = { accessKeyId: "id" } as { accessKeyId: string; secretAccessKey: string };
    await expect(rememberCredentials(async () => partial)()).rejects.toThrow(/with TypeError$/);
  } finally {
    vi.useRealTimers();
  }
});
