/** Checks cluster/deploy/systemd/balsa.service with systemd's own verifier. */

import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, expect, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";

const UNIT = new URL("../../../cluster/deploy/systemd/balsa.service", import.meta.url);

const directory = mkdtempSync(join(tmpdir(), "balsa-unit-"));
afterAll(() => removeDirectory(directory));

function complaints(text: string): string {
  const path = join(directory, "balsa.service");
  // The program is not installed here.
  writeFileSync(path, text.replace("ExecStart=balsa", "ExecStart=/bin/true"));
  return `${spawnSync("systemd-analyze", ["verify", path], { encoding: "utf8" }).stderr}`;
}

test("systemd accepts the unit without warnings, but warns about a misspelled setting", {
  tags: ["systemd-analyze"],
}, () => {
  const text = readFileSync(UNIT, "utf8");
  expect(complaints(text)).toBe("");
  expect(complaints(text.replace("KillMode", "KillMod"))).toMatch(/KillMod/);
});

test("the unit has write access to the archive directory used in the documentation", () => {
  const writable = [...readFileSync(UNIT, "utf8").matchAll(/^ReadWritePaths=-?(.*)$/gm)];
  const page = new URL("../../../docs/operating/reference.md", import.meta.url);
  const used = [...readFileSync(page, "utf8").matchAll(/--archive file:\/\/(\/[\w/]+)/g)];
  expect([...new Set(used.map(([, path]) => path))]).toEqual(writable.map(([, path]) => path));
});
