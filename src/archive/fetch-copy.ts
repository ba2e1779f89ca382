/** Downloads a base copy and checks its pages and stored values. */

import { open, rm } from "node:fs/promises";
import { combineDigests } from "../engine/content/content-digest.ts";
import { checkAndDigest } from "../engine/content/whole-file.ts";
import { withDatabaseFile } from "../engine/database-file.ts";
import { isSqliteError } from "../engine/engine-fault.ts";
import { markOrigin, unpack } from "../engine/snapshot/pack.ts";
import { namedDirectory } from "../engine/state-machine/catalog.ts";
import type { Extension } from "../model/extension.ts";
import { PRIVATE_FILE, writeFully } from "../std/files.ts";
import { type Archive, ArchiveDamaged } from "./archive.ts";
import { type BaseManifest, baseFolder } from "./base-copy.ts";
import { engineDifferences, ownEngine } from "./engine-identity.ts";

export type FetchedCopy =
  /** The stored values match the digest in the manifest. */
  | { readonly kind: "verified" }
  /** The checksums match, but this engine cannot reproduce the digest of the stored values. */
  | { readonly kind: "unverified" }
  /** The file matches the upload, but the database it contains is damaged. */
  | { readonly kind: "damagedPages"; readonly problem: string }
  /** A piece is missing or corrupt, so the file is incomplete. */
  | { readonly kind: "damagedObjects"; readonly problem: string };

export interface CopyTarget {
  /** The output file for main, which is overwritten if it exists. Named databases go to its `namedDirectory`. */
  readonly path: string;
  readonly extensions: readonly Extension[];
  fetched(bytes: number, total: number): Promise<void>;
}

/** Downloads a base copy to a file and checks it. @throws a store error or a local disk error */
export async function fetchCopy(
  archive: Archive,
  base: BaseManifest,
  { path, extensions, fetched }: CopyTarget,
): Promise<FetchedCopy> {
  for (const suffix of ["", "-wal", "-shm"]) await rm(path + suffix, { force: true });
  const file = await open(path, "wx", PRIVATE_FILE);
  try {
    await archive.readBase(base, async (piece, at) => {
      await writeFully(file, piece, at);
      await fetched(at + piece.length, base.bytes);
    });
  } catch (error) {
    if (!(error instanceof ArchiveDamaged)) throw error;
    return { kind: "damagedObjects", problem: error.message };
  } finally {
    await file.close();
  }
  return checkFile(path, base, extensions);
}

function checkFile(
  path: string,
  base: BaseManifest,
  extensions: readonly Extension[],
): FetchedCopy {
  const damaged = (why: string): FetchedCopy => ({
    kind: "damagedPages",
    problem: `${base.cluster}/base/${baseFolder(base)}/ holds a damaged database: ${why}`,
  });
  const isSameEngine = engineDifferences(base, ownEngine(extensions)).length === 0;
  const named = unpack(path, namedDirectory(path));
  const { through } = base;
  if (through !== undefined) withDatabaseFile(path, {}, (main) => markOrigin(main, through.index));
  try {
    const main = checkAndDigest(path, extensions);
    if ("damage" in main) return damaged(main.damage);
    const digests: [string, string][] = [];
    for (const { name, path: file } of named) {
      const found = checkAndDigest(file, extensions);
      if ("damage" in found) return damaged(`database "${name}": ${found.damage}`);
      digests.push([name, found.digest]);
    }
    if (combineDigests(main.digest, digests) === base.contentDigest) return { kind: "verified" };
    if (!isSameEngine) return { kind: "unverified" };
    return damaged("its stored values do not match the digest in its manifest");
  } catch (error) {
    const isEngineError = isSqliteError(error) && error.code.startsWith("SQLITE_ERROR");
    if (isEngineError && !isSameEngine) return { kind: "unverified" };
    throw error;
  }
}
