/** The steps of receiving a pack that run in a file worker. check-pack.ts calls them. */

import { createHash } from "node:crypto";
import { renameSync, statSync } from "node:fs";
import { dirname } from "node:path";
import type { DamagedDatabase, SnapshotManifest } from "../../ports/snapshot.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { syncPathNow } from "../../std/files.ts";
import { copyOne } from "../shared/copies/copy-databases.ts";
import {
  chunksOf,
  markOrigin,
  readCatalog,
  removeDatabaseFiles,
  unpack,
} from "../shared/data-dir/pack.ts";
import { withDatabaseFile } from "../shared/sqlite/database-file.ts";
import { Catalog } from "../shared/tables/catalog.ts";
import { quarantineIn, readCatalogState } from "./catalog-file.ts";

interface Received extends Pick<SnapshotManifest, "bytes" | "digest"> {
  readonly pack: string;
  readonly dir: string;
}

/** Moves the files of a pack into `dir`. @throws Error if its size or digest differs */
export function verifyAndUnpack({ pack, dir, bytes, digest }: Received) {
  const { size } = statSync(pack);
  if (size !== bytes) throw new Error(`${size} bytes instead of ${bytes}`);
  const hash = createHash("sha256");
  for (const chunk of chunksOf(pack)) hash.update(chunk);
  if (hash.digest("hex") !== digest) throw new Error("the digest differs");
  return unpack(pack, dir);
}

interface Unpacked {
  /** The path of the catalog. */
  readonly path: string;
  /** The ids of the files that the pack had. */
  readonly ids: readonly number[];
  readonly damaged: readonly DamagedDatabase[];
  /** The last entry in any file, if that is not the one of the catalog. */
  readonly throughIndex: LogIndex | null;
}

/**
 * Durably records in an unpacked catalog what its files are like.
 * @throws Error if the pack lacked a database
 */
export function finishReceiving({ path, ids, damaged, throughIndex }: Unpacked): void {
  const packed = new Set(ids);
  const absent = readCatalog({ path }).find(({ id }) => !packed.has(id));
  if (absent !== undefined) throw new Error(`the copy lacks the database "${absent.name}"`);
  withDatabaseFile(path, {}, (catalog) =>
    catalog.transaction(() => {
      if (throughIndex !== null) markOrigin(catalog, throughIndex);
      quarantineIn(catalog, damaged);
    })(),
  );
  syncPathNow(path);
}

interface OwnFile {
  /** The path of the receiver's main.db, which a writer may have open. */
  readonly mainPath: string;
  /** The path of the unpacked catalog. */
  readonly catalog: string;
  readonly id: number;
  /** The damaged file. */
  readonly path: string;
  readonly scratch: string;
}

/**
 * Replaces a damaged file of a pack with a copy of the receiver's own, if the saved entries in the
 * pack are all that it lacks. The database stays quarantined until a repair has checked the file
 * and applied them.
 *
 * @returns whether it has replaced the file
 */
export async function useOwnFile({
  mainPath,
  catalog,
  id,
  path,
  scratch,
}: OwnFile): Promise<boolean> {
  const row = readCatalog({ path: catalog }).find((one) => one.id === id);
  // With any other fault, the voters or an administrator decide which content is right.
  if (row?.fault?.cause !== "corrupt" && row?.fault?.cause !== "failed") return false;
  const own = await copyOne(mainPath, id, scratch).catch(() => null);
  if (own === null || own.problem !== undefined) return false;
  if (own.index < row.appliedIndex || own.index > readCatalogState(catalog).index) return false;
  // Each node commits at other indexes, so the same content can have a lower index here.
  const { index } = readCatalogState(scratch);
  syncPathNow(scratch);
  removeDatabaseFiles(path);
  renameSync(scratch, path);
  withDatabaseFile(catalog, {}, (file) => {
    const rows = new Catalog(file);
    rows.committed(id, index, index);
    rows.synced(id);
  });
  for (const changed of [dirname(path), catalog]) syncPathNow(changed);
  return true;
}
