/**
 * The data directory and archive of a build from before the first release are refused, and left
 * untouched.
 */

import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, renameSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { openArchive } from "../../../src/archive/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa } from "../../cli/in-process.ts";

const TARBALL = new URL("../../releases/earlier-build.tar.gz", import.meta.url).pathname;
const BUILT = new URL("../../../dist/embedded/index.js", import.meta.url);
const ADVICE = /earlier build of Balsa .*"balsa (export|restore) .*"balsa import /;

const dir = mkdtempSync(join(tmpdir(), "balsa-earlier-"));
const [node, archive, file] = [join(dir, "1"), `file://${dir}/archive`, join(dir, "copy.db")];
const port = await freePorts(1);
const listen = `127.0.0.1:${port}`;
let before: object;

function snapshot(): object {
  return readdirSync(dir, { recursive: true, encoding: "utf8" }).map((name) => {
    const stats = statSync(join(dir, name));
    return stats.isFile()
      ? [name, stats.mtimeMs, hash("md5", readFileSync(join(dir, name)))]
      : name;
  });
}

beforeAll(() => {
  execFileSync("tar", ["-x", "--no-same-owner", "-f", TARBALL, "-C", dir]);
  renameSync(join(dir, "node"), node);
  before = snapshot();
});

afterEach(() => expect(snapshot()).toEqual(before));
afterAll(() => removeDirectory(dir));

test.for([
  ["serve", "--id", "1", "--dir", node, "--listen", listen, "--peers", `1=${listen}`],
  ["cluster", "--nodes", "1", "--dir", dir, "--port", `${port}`, "--no-console"],
  ["recover", "--dir", node, "--yes"],
  ["export", file, "--dir", node],
  ["log verify", node],
  ["restore", archive, file, "--latest"],
  ["archive status", archive],
  ["archive list", archive],
  ["archive verify", archive],
])("balsa %s explains how to move an earlier build's data", async ([command = "", ...args]) => {
  const result = await balsa(...command.split(" "), ...args);
  expect(result).toMatchObject({ code: 1, err: expect.stringMatching(ADVICE) });
});

test("openNode explains how to move an earlier build's data", async () => {
  const { openNode } = (await import(
    BUILT.href
  )) as typeof import("../../../src/embedded/index.ts");
  const opened = openNode({ id: 1, dir: node, listen, peers: { 1: listen } });
  await expect(opened).rejects.toThrow(ADVICE);
});

test("openArchive explains how to move an earlier build's data", async () => {
  const message = expect.stringMatching(ADVICE);
  await expect(openArchive(archive)).rejects.toMatchObject({ code: "REFUSED", message });
});
