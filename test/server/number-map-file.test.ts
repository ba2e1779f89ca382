/** The file that keeps a map of numbers across restarts. */

import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { NumberMapFile } from "../../src/server/number-map-file.ts";
import { removeDirectory } from "../../src/std/files.ts";

test("a stored map is read again, unless it is damaged or has another owner", () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-map-"));
  onTestFinished(() => removeDirectory(dir));
  const path = join(dir, "map");
  const read = (owner?: string) => [...new NumberMapFile(path, owner).entries];
  new NumberMapFile(path, "a").replace(new Map([[1, 7]]));
  expect([read("a"), read("b")]).toEqual([[[1, 7]], []]);
  writeFileSync(path, "a[[1,");
  expect(read("a")).toEqual([]);
  writeFileSync(path, "[[2,3]]");
  expect(read()).toEqual([[2, 3]]);
});
