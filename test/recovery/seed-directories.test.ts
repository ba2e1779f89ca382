/** Tests that the directories of a new cluster are seeded completely, or left empty. */

import { createHash } from "node:crypto";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { openLog } from "../../src/log/open-log.ts";
import { fileSeed, requireEmpty, seedDirectories } from "../../src/recovery/seed-directories.ts";
import { rowsIn, writeFile } from "./plain-files.ts";
import { recorder, temporaryDirectory } from "./recorder.ts";

function prepare(sql = "CREATE TABLE t (a); INSERT INTO t VALUES (7)") {
  const dir = temporaryDirectory();
  const file = writeFile(join(dir, "app.db"), sql);
  const places = new Map([1, 2].map((id) => [id, join(dir, `node${id}`)]));
  const seed = (operation = recorder()) =>
    seedDirectories(places, async () => fileSeed(file, [], operation.onEvent), operation);
  const contents = () => [...places.values()].flatMap((place) => readdirSync(place));
  return { file, places, seed, contents };
}

test("every node gets the file's rows, and a log that names the file's SHA-256", async () => {
  const { file, places, seed } = prepare();
  const sha256 = createHash("sha256").update(readFileSync(file)).digest("hex");
  expect(await seed()).toBe(sha256);
  for (const [nodeId, dir] of places) {
    expect(rowsIn(join(dir, "main.db"), "SELECT a FROM t")).toEqual([[7]]);
    const log = openLog({ dir: join(dir, "log"), nodeId });
    const { identity } = log;
    await new Promise<void>((resolve) => log.close(resolve));
    expect(identity.seed).toBe(sha256);
  }
});

test("a file that is not a database is refused, and the directories stay empty", async () => {
  const { file, seed, contents } = prepare();
  writeFileSync(file, "text ".repeat(1_000));
  await expect(seed()).rejects.toMatchObject({ name: "BalsaError", code: "REFUSED" });
  expect(contents()).toEqual([]);
});

test("an aborted seeding leaves the directories empty, and can be repeated", async () => {
  const { seed, contents } = prepare();
  await expect(seed(recorder("checking the copy"))).rejects.toMatchObject({ name: "AbortError" });
  expect(contents()).toEqual([]);
  await seed();
});

test("a string in double quotes is reported as a warning", async () => {
  const { seed } = prepare(`CREATE TABLE t (a); CREATE VIEW v AS SELECT "gone" FROM t`);
  const operation = recorder();
  await seed(operation);
  expect(operation.messages).toEqual([
    expect.stringMatching(/^warning: these are not columns.*\n {2}"gone" in the view.*\nIf one/),
  ]);
});

test("a directory counts as empty with lost+found, and with a restore's files if it resumes", () => {
  const dir = temporaryDirectory();
  const places = new Map([[1, dir]]);
  mkdirSync(join(dir, "lost+found"));
  expect(() => requireEmpty(places)).not.toThrow();
  mkdirSync(join(dir, "balsa-restore"));
  expect(() => requireEmpty(places)).toThrow("is not empty (balsa-restore)");
  expect(() => requireEmpty(places, { resumes: true })).not.toThrow();
});
