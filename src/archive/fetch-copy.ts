/**
 * Downloads the wanted databases of a base copy, and can repeat the checks of their pages and
 * stored values, each within its own budget.
 */

import { mkdir, open, rm } from "node:fs/promises";
import { basename } from "node:path";
import { removeDatabaseFiles } from "../engine/shared/data-dir/pack.ts";
import { catalogPath, databasePath, databasesDirectory } from "../engine/shared/tables/catalog.ts";
import { checkFile, findingText } from "../engine/supervisor/children/check-file.ts";
import type { FileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import type { Extension } from "../model/extension.ts";
import type { CheckedPart, CheckResult, PackPart } from "../ports/snapshot.ts";
import { fileSize, PRIVATE_DIRECTORY, PRIVATE_FILE, writeFully } from "../std/files.ts";
import { type Archive, ArchiveDamaged } from "./archive.ts";
import { type BaseManifest, baseFolder, isEssential } from "./base-copy.ts";
import type { BaseReader } from "./base-reader.ts";
import { engineDifferences, ownEngine } from "./engine-identity.ts";

/**
 * A database of a base copy. If it is intact, its digest is null unless it has the values that the
 * digest in the manifest describes.
 */
export type FetchedDatabase = Pick<CheckedPart, "id" | "name" | "check">;

export type FetchedCopy =
  | {
      readonly kind: "fetched";
      readonly databases: readonly FetchedDatabase[];
      /** The ids of the databases that were not wanted. */
      readonly skipped: readonly number[];
      /** One message per missing or corrupt piece. Its databases count as damaged. */
      readonly damagedPieces: readonly string[];
    }
  /** A piece that every restore needs is missing or corrupt. */
  | { readonly kind: "damagedObjects"; readonly problem: string };

/** The files of an interrupted restore. They may be torn, rolled forward or unrelated. */
export interface Leftovers {
  /** Returns where an earlier download of the file with this name would be. */
  pathOf(name: string): string;
  /** Called after the download, with how many of its bytes came from these files. */
  release(reusedBytes: number, total: number): Promise<void>;
}

/** A part of a pack, and the file that it is downloaded to. */
interface PartFile extends PackPart {
  readonly path: string;
}

export interface CopyTarget {
  /**
   * A file at this path is removed. The catalog and the databases go to its `databasesDirectory`.
   */
  readonly path: string;
  readonly extensions: readonly Extension[];
  readonly worker: FileWorker;
  /**
   * What to check in a database that the uploading node found intact. `checksums` proves that the
   * file has the bytes which that node checked. `pages` adds SQLite's `quick_check`, and `values`,
   * the default, also computes the digest again.
   */
  readonly copyCheck?: "checksums" | "pages" | "values" | undefined;
  /** Without these, every wanted piece is downloaded. */
  readonly leftovers?: Leftovers | undefined;
  wants(name: string, id: number): boolean;
  /** Called with the sizes of the wanted databases by name. It may throw to stop the restore. */
  readonly beforeFetch?: ((sizes: ReadonlyMap<string, number>) => Promise<void>) | undefined;
  fetched(bytes: number, total: number): Promise<void>;
}

/** @throws a store error or a local disk error */
export async function fetchCopy(
  archive: Archive,
  base: BaseManifest,
  target: CopyTarget,
): Promise<FetchedCopy> {
  const { path, wants, leftovers } = target;
  removeDatabaseFiles(path);
  await rm(databasesDirectory(path), { recursive: true, force: true });
  let parts: PartFile[] = [];
  const local = leftovers && ((range: PackPart) => readLeftovers(leftovers, parts, range));
  const reader = archive.openBase(base, local);
  try {
    const all = [base.main, ...(await reader.named())];
    const wanted = all.filter(({ name, id }) => wants(name, id));
    const total = wanted.reduce((sum, { bytes }) => sum + bytes, base.catalog.bytes);
    await target.beforeFetch?.(new Map(wanted.map(({ name, bytes }) => [name, bytes])));
    let done = 0;
    const progress = (bytes: number) => {
      done += bytes;
      return target.fetched(done, total);
    };
    await mkdir(databasesDirectory(path), PRIVATE_DIRECTORY);
    const files = wanted.map((part) => ({ ...part, path: databasePath(path, part.id) }));
    parts = [{ ...base.catalog, path: catalogPath(path) }, ...files];
    const lost = new Map<string, string>();
    for (const part of parts.sort((one, other) => one.offset - other.offset)) {
      try {
        await download(reader, part, part.path, progress);
      } catch (error) {
        if (!(error instanceof ArchiveDamaged) || isEssential(base, part)) throw error;
        lost.set(part.path, error.message);
      }
    }
    await leftovers?.release(reader.reusedBytes, total);
    const databases: FetchedDatabase[] = [];
    for (const part of files) {
      const reason = lost.get(part.path);
      const marked =
        reason === undefined
          ? part
          : { ...part, check: { kind: "damaged", reason, isIncomplete: true } as const };
      databases.push(await check(base, marked, part.path, target));
    }
    const skipped = all.filter(({ name, id }) => !wants(name, id)).map(({ id }) => id);
    return { kind: "fetched", databases, skipped, damagedPieces: [...new Set(lost.values())] };
  } catch (error) {
    if (!(error instanceof ArchiveDamaged)) throw error;
    return { kind: "damagedObjects", problem: error.message };
  }
}

async function download(
  reader: BaseReader,
  part: PackPart,
  path: string,
  progress: (bytes: number) => Promise<void>,
): Promise<void> {
  const file = await open(path, "wx", PRIVATE_FILE);
  try {
    let at = 0;
    for await (const bytes of reader.read(part)) {
      await writeFully(file, bytes, at);
      at += bytes.length;
      await progress(bytes.length);
    }
  } finally {
    await file.close();
  }
}

/**
 * Reads what the leftovers have of a range of the pack, which may span several small files.
 * @param parts sorted by offset
 */
async function readLeftovers(
  leftovers: Leftovers,
  parts: readonly PartFile[],
  range: PackPart,
): Promise<Buffer> {
  const found: Buffer[] = [];
  for (const { path, offset, bytes } of parts) {
    const from = Math.max(0, range.offset - offset);
    const to = Math.min(bytes, range.offset + range.bytes - offset);
    if (from >= to) continue;
    const earlier = leftovers.pathOf(basename(path));
    if (fileSize(earlier) <= from) break;
    const file = await open(earlier, "r");
    const { buffer, bytesRead } = await file
      .read(Buffer.allocUnsafe(to - from), { position: from })
      .finally(() => file.close());
    found.push(buffer.subarray(0, bytesRead));
  }
  return Buffer.concat(found);
}

/** Checks a file unless it is marked already. */
async function check(
  base: BaseManifest,
  { id, name, check: stored }: CheckedPart,
  path: string,
  { worker, extensions, copyCheck = "values" }: CopyTarget,
): Promise<FetchedDatabase> {
  if (stored.kind !== "intact" || copyCheck === "checksums") return { id, name, check: stored };
  const digest = copyCheck === "values";
  const found = await checkFile(worker, { path, check: "quick_check", digest });
  if (found.kind !== "intact") return { id, name, check: found };
  if (!digest || found.contentDigest === stored.contentDigest) return { id, name, check: stored };
  const isSameEngine = engineDifferences(base, ownEngine(extensions)).length === 0;
  const reason = "its stored values do not match the digest in its manifest";
  const differs: CheckResult = isSameEngine
    ? { kind: "damaged", reason }
    : { kind: "intact", contentDigest: null };
  return { id, name, check: differs };
}

export function isVerified({ check }: FetchedDatabase): boolean {
  return check.kind === "intact" && check.contentDigest !== null;
}

/**
 * Describes a database of a copy that is damaged or was not checked. Returns null for an intact
 * one.
 */
export function findingIn(base: BaseManifest, { name, check }: FetchedDatabase): string | null {
  if (check.kind === "intact") return null;
  return `in ${base.cluster}/base/${baseFolder(base)}/, ${findingText(name, check)}`;
}
