import fs, { existsSync, lstatSync, readFileSync, utimesSync, writeFileSync } from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import Database from "better-sqlite3";
import { expect, test, vi } from "vitest";
import { FileSeal } from "../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import { hasPreviousVersion } from "../../src/log/identity-store.ts";
import { convertDirectory } from "../../src/server/convert-directory.ts";
import { openFaultyCore } from "../engine/support/engine-harness.ts";
import { copyOf, ENDINGS, expectConverted, oldDirectory } from "../releases/old-directory.ts";

const OPERATIONS = [
  "mkdirSync",
  "renameSync",
  "rmSync",
  "symlinkSync",
  "writeFileSync",
  "writeSync",
] as const;
const STEPS_MAX = 40;

/** Converts a directory, but fails after a number of changes to it. @returns whether it finished */
function convertUntil(dir: string, steps: number): boolean {
  let left = steps;
  const spies = OPERATIONS.map((name) => {
    const original = fs[name] as (...args: unknown[]) => never;
    return vi.spyOn(fs, name).mockImplementation((...args: unknown[]) => {
      if (--left < 0) throw new Error("crashed");
      return original(...args);
    });
  });
  syncBuiltinESMExports();
  try {
    convertDirectory(dir);
  } catch (error) {
    if (left >= 0) throw error;
  } finally {
    for (const spy of spies) spy.mockRestore();
    syncBuiltinESMExports();
  }
  return left >= 0;
}

test.each(ENDINGS)("the conversion of a %s node loses nothing in a crash at any step", (ending) => {
  const old = oldDirectory(ending);
  let [steps, isDone] = [0, false];
  for (; !isDone && steps < STEPS_MAX; steps += 1) {
    const dir = copyOf(old);
    isDone = convertUntil(dir, steps);
    // The earlier build would delete a file that has been moved.
    if (hasPreviousVersion(dir)) expect(lstatSync(join(dir, "main.db")).isFile()).toBe(true);
    // A program that opens main.db now may leave these empty files.
    for (const name of isDone ? [] : ["main.db", "main.db-wal"])
      writeFileSync(join(dir, name), "", { flag: "a" });
    convertDirectory(dir);
    expectConverted(dir, ending);
  }
  expect([isDone, steps > 8]).toEqual([true, true]);
});

test("a change to main.db before the conversion is still detected", () => {
  const dir = oldDirectory("stopped");
  const path = join(dir, "main.db");
  utimesSync(path, 1, 1);
  convertDirectory(dir);
  expect(new FileSeal(path).hasChanged(1)).toBe(true);
});

test.each([
  ["a snapshot", (dir: string) => writeFileSync(join(dir, "snapshots/ready-50-5.db"), "main")],
  [
    "new content for main",
    (dir: string) =>
      new Database(join(dir, "catalog.db"))
        .exec(`INSERT INTO balsa_quarantine VALUES (1, '{"cause":"replaced"}')`)
        .close(),
  ],
])("a directory in which %s was being installed is refused and left unchanged", (_, interrupt) => {
  const dir = oldDirectory("killed");
  interrupt(dir);
  expect(() => convertDirectory(dir)).toThrow("start the node once with that version");
  expect([hasPreviousVersion(dir), existsSync(join(dir, "main.db-wal"))]).toEqual([true, true]);
});

test("without a catalog, main.db is kept as a copy that was set aside", () => {
  const dir = oldDirectory("killed");
  const path = join(dir, "main.db");
  const before = readFileSync(path);
  for (const name of ["catalog.db", "databases/1.db"]) fs.rmSync(join(dir, name));
  convertDirectory(dir);
  const [kept] = openFaultyCore({ path }).health.setAside;
  expect(readFileSync(kept?.path ?? "")).toEqual(before);
  expect(existsSync(`${kept?.path}-wal`)).toBe(true);
});

test("an operator's own file beside main.db stays where it is", () => {
  const dir = oldDirectory("stopped");
  writeFileSync(join(dir, "main.db-backup"), "mine");
  convertDirectory(dir);
  expect(readFileSync(join(dir, "main.db-backup"), "utf8")).toBe("mine");
});

test("a directory whose main.db is a link to another place is refused and left unchanged", () => {
  const dir = oldDirectory("stopped");
  const path = join(dir, "main.db");
  fs.renameSync(path, join(dir, "elsewhere.db"));
  fs.symlinkSync("elsewhere.db", path);
  expect(() => convertDirectory(dir)).toThrow("replace the link with the file itself");
  expect([hasPreviousVersion(dir), fs.readlinkSync(path)]).toEqual([true, "elsewhere.db"]);
});
