/** `balsa blob` with files, pipes and invalid names. */

import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { MAIN } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";

let home = "";
let cluster: TestCluster;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-blob-"));
  cluster = await TestCluster.start({ nodes: 1 });
});

afterAll(async () => {
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

const blob = (args: readonly string[]) => balsa("blob", ...args, "--url", cluster.url);

/** Runs the command in a process of its own, with pipes for its input and output. */
function piped(args: readonly string[], input?: Buffer) {
  const argv = [MAIN, "blob", ...args, "--endpoints", cluster.endpoints.join(",")];
  const ended = spawnSync(process.execPath, argv, { maxBuffer: 2 ** 26, ...(input && { input }) });
  return { code: ended.status, out: ended.stdout };
}

test("balsa blob put and get copy files and pipes", async () => {
  const bytes = randomBytes(700_000);
  const file = join(home, "in");
  writeFileSync(file, bytes);
  expect(await blob(["put", "a/1", file, "--type", "x/y"])).toMatchObject({ code: 0, err: "" });
  const copy = join(home, "out");
  expect(await blob(["get", "a/1", copy])).toMatchObject({ code: 0, err: "" });
  expect(readFileSync(copy).equals(bytes)).toBe(true);
  expect(piped(["put", "b", "-"], bytes.subarray(0, 100)).code).toBe(0);
  expect(piped(["get", "b", "-"]).out.equals(bytes.subarray(0, 100))).toBe(true);
  const listed = (await blob(["list", "a/", "--json"])).out.trim().split("\n");
  expect(listed.map((line) => JSON.parse(line) as unknown)).toMatchObject([
    { name: "a/1", type: "x/y", size: 700_000 },
  ]);
  expect((await blob(["list"])).out).toMatch(/name\n.* a\/1\n.* b\n$/s);
});

test("balsa blob reports missing blobs and existing files, and leaves no partial file", async () => {
  await cluster.connect().blob.write("b", Buffer.from("b"));
  const file = join(home, "kept");
  writeFileSync(file, "kept");
  expect(await blob(["get", "b", file])).toMatchObject({ code: 1 });
  expect(readFileSync(file, "utf8")).toBe("kept");
  const missing = await blob(["get", "nosuch", join(home, "never")]);
  expect(missing.code).toBe(1);
  expect(missing.err).toContain('NO_SUCH_BLOB: there is no blob "nosuch"');
  expect(existsSync(join(home, "never"))).toBe(false);
  expect(readdirSync(home).filter((name) => name.endsWith(".part"))).toEqual([]);
  expect(await blob(["put", "c", join(home, "nosuch")])).toMatchObject({ code: 1 });
  expect(await blob(["rm", "b"])).toMatchObject({ code: 0 });
  expect(await blob(["rm", "b"])).toMatchObject({ code: 1 });
});
