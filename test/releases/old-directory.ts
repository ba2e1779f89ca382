/** Data directories of 0.2.0, in which main.db is the file of main itself. */

import { execFileSync } from "node:child_process";
import { copyFileSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { expect } from "vitest";
import { FileSeal } from "../../src/engine/shared/data-dir/clean-shutdown-seal.ts";
import { hasPreviousVersion } from "../../src/log/identity-store.ts";
import { freshPath, openFaultyCore } from "../engine/support/engine-harness.ts";
import { DATA, TARBALL } from "./stored-data.ts";

export const ENDINGS = ["stopped", "killed"] as const;
type Ending = (typeof ENDINGS)[number];

/**
 * Returns the recorded directory without its log segments, with a copy of main that was set aside
 * and the upload of an earlier replacement. A killed node has no seal, and has the table `late` in
 * its WAL.
 */
export function oldDirectory(ending: Ending): string {
  const dir = dirname(freshPath());
  const flags = ["--no-same-owner", "--strip-components=1", "--exclude=*.wal"];
  execFileSync("tar", ["-x", ...flags, "-f", join(DATA, "0.2.0", TARBALL), "-C", dir, "node"]);
  const path = join(dir, "main.db");
  copyFileSync(path, `${path}-aside`);
  writeFileSync(join(dir, "databases/1.db"), "an upload");
  if (ending === "stopped") return dir;
  rmSync(join(dir, "catalog.db.seal"));
  const running = freshPath();
  copyFileSync(path, running);
  const file = new Database(running).exec("CREATE TABLE late (n); INSERT INTO late VALUES (7)");
  for (const suffix of ["", "-wal", "-shm"]) copyFileSync(running + suffix, path + suffix);
  file.close();
  return dir;
}

export function copyOf(dir: string): string {
  const copy = dirname(freshPath());
  execFileSync("cp", ["-a", `${dir}/.`, copy]);
  return copy;
}

/** Asserts that a writer finds everything that `oldDirectory` had, and nothing wrong. */
export function expectConverted(dir: string, ending: Ending): void {
  const path = join(dir, "main.db");
  expect([hasPreviousVersion(dir), readlinkSync(path)]).toEqual([false, "databases/1.db"]);
  const seal = new FileSeal(path);
  expect(seal.break().kind).toBe(ending === "stopped" ? "intact" : "unsealed");
  const core = openFaultyCore({ path, takeStamps: () => seal.takeStamps() });
  core.detectChange();
  const setAside = [{ name: "main", path: join(dir, "databases/1.db-aside") }];
  expect(core.health).toMatchObject({ quarantined: [], setAside });
  core.close();
  const file = new Database(path, { readonly: true });
  const query = ending === "stopped" ? "SELECT 7 FROM city" : "SELECT n FROM late";
  expect(file.prepare(query).pluck().get()).toBe(7);
  file.close();
}
