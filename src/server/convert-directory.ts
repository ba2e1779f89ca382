/**
 * Converts a data directory of version 3 (Balsa 0.2.0), in which main.db is the file of main
 * itself.
 *
 * Files are only renamed, and each step can be repeated. The new version is written first, because
 * the earlier build would delete the moved file. A marker makes the next start finish the rest.
 */

import {
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { basename, dirname, join } from "node:path";
import { DirectoryLock } from "../engine/shared/data-dir/directory-lock.ts";
import { linkMain } from "../engine/shared/data-dir/main-link.ts";
import { catalogOf } from "../engine/shared/data-dir/pack.ts";
import { takeWriterLock } from "../engine/shared/data-dir/writer-lock.ts";
import { isDamage } from "../engine/shared/sqlite/engine-fault.ts";
import { type CatalogRow, catalogPath, databasePath } from "../engine/shared/tables/catalog.ts";
import { checkDirectoryVersion, hasPreviousVersion, raiseVersion } from "../log/identity-store.ts";
import { BalsaError } from "../model/errors.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, syncPathNow } from "../std/files.ts";

const MARKER = "converting";
const LOCK_MS_MAX = 10_000;

/**
 * Converts a directory, unless it is empty or current. The caller must hold its `DirectoryLock`.
 * @throws BalsaError UNAVAILABLE if the earlier build was stopped while it replaced files, or
 *   main.db is a link
 */
export function convertDirectory(dir: string): void {
  const [mainPath, marker] = [join(dir, "main.db"), join(dir, MARKER)];
  if (!needsConversion(dir)) return;
  // This excludes any writer left behind by a killed node.
  const lock = takeWriterLock(dir, LOCK_MS_MAX, () => undefined);
  try {
    const main = readMain(mainPath);
    if (`${main?.fault?.cause}` === "replaced" || hasPendingSnapshot(dir)) {
      const message =
        `cannot convert ${dir}: Balsa 0.2.0 was stopped while it replaced a database. ` +
        "Nothing has been changed; start the node once with that version to complete the replacement";
      throw new BalsaError("UNAVAILABLE", message);
    }
    if (
      hasPreviousVersion(dir) &&
      lstatSync(mainPath, { throwIfNoEntry: false })?.isSymbolicLink()
    ) {
      const message =
        `cannot convert ${dir}: its main.db is a symbolic link, but all databases must be in this directory. ` +
        "Nothing has been changed; replace the link with the file itself, together with its -wal";
      throw new BalsaError("UNAVAILABLE", message);
    }
    writeFileSync(marker, "", { mode: PRIVATE_FILE });
    syncPathNow(dir);
    raiseVersion(dir);
    if (main !== undefined) {
      const path = databasePath(mainPath, main.id);
      moveFiles(mainPath, path);
      renameStamp(`${catalogPath(mainPath)}.seal`, basename(path));
      linkMain(mainPath, main.id);
      syncPathNow(dir);
    }
    rmSync(marker);
    syncPathNow(dir);
  } finally {
    lock.close();
  }
}

/**
 * Checks the version of a stopped node's directory, and finishes an interrupted conversion. It
 * begins none, so that the earlier build can still use a directory that has only been read.
 */
export function prepareStopped(dir: string): void {
  checkDirectoryVersion(dir);
  if (hasPreviousVersion(dir) || !needsConversion(dir)) return;
  const lock = DirectoryLock.take(dir);
  try {
    convertDirectory(dir);
  } finally {
    lock.release();
  }
}

function needsConversion(dir: string): boolean {
  return hasPreviousVersion(dir) || existsSync(join(dir, MARKER));
}

/**
 * Returns undefined without a usable catalog. A snapshot replaces that, and main.db is set aside.
 */
function readMain(mainPath: string): CatalogRow | undefined {
  try {
    return existsSync(catalogPath(mainPath)) ? catalogOf(mainPath, true)[0] : undefined;
  } catch (error) {
    if (isDamage(error)) return undefined;
    throw error;
  }
}

function hasPendingSnapshot(dir: string): boolean {
  const path = join(dir, "snapshots");
  return existsSync(path) && readdirSync(path).some((name) => /^(ready|chosen)-/.test(name));
}

/** Moves main.db last, after its WAL and the copies that were set aside. */
function moveFiles(mainPath: string, path: string): void {
  const dir = dirname(mainPath);
  mkdirSync(dirname(path), { recursive: true, mode: PRIVATE_DIRECTORY });
  syncPathNow(dir);
  const sync = () => {
    for (const each of [dirname(path), dir]) syncPathNow(each);
  };
  // Between two attempts, a program that opens main.db may create empty files under the old names.
  const move = (suffix: string) => {
    const found = lstatSync(mainPath + suffix, { throwIfNoEntry: false });
    if (found?.isFile() !== true) return;
    if (found.size === 0 || suffix.endsWith("-shm")) rmSync(mainPath + suffix);
    else renameSync(mainPath + suffix, path + suffix);
  };
  for (const name of readdirSync(dir))
    if (/^main\.db-(wal|shm|journal|aside.*)$/.test(name)) move(name.slice("main.db".length));
  sync();
  // This may overwrite the upload from which the earlier build had installed main.db.
  move("");
  sync();
}

/**
 * Gives the stamp of main.db its new name, so that changes since the shutdown are still detected.
 */
function renameStamp(sealPath: string, name: string): void {
  if (!existsSync(sealPath)) return;
  const text = readFileSync(sealPath, "utf8");
  let converted: string;
  try {
    const seal = JSON.parse(text);
    const stamps = new Map<string, unknown>(JSON.parse(seal.named));
    if (!stamps.has("../main.db")) return;
    stamps.set(name, stamps.get("../main.db")).delete("../main.db");
    converted = JSON.stringify({ ...seal, named: JSON.stringify([...stamps]) });
  } catch {
    // The node reports a seal that cannot be read.
    return;
  }
  writeFileSync(`${sealPath}.new`, converted, { mode: PRIVATE_FILE });
  syncPathNow(`${sealPath}.new`);
  renameSync(`${sealPath}.new`, sealPath);
}
