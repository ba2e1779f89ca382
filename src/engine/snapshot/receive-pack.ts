/** The steps of receiving a pack that run in a file worker. check-pack.ts calls them. */

import { createHash } from "node:crypto";
import { statSync } from "node:fs";
import type { DamagedDatabase, SnapshotManifest } from "../../ports/snapshot.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { syncPathNow } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";
import { quarantineIn } from "./catalog-file.ts";
import { markOrigin, readCatalog, unpack } from "./pack.ts";
import { chunksOf } from "./snapshot-main.ts";

interface Received extends Pick<SnapshotManifest, "bytes" | "digest"> {
  readonly pack: string;
  readonly dir: string;
}

/** Moves the catalog and the named databases of a pack into `dir`. @throws Error if its size or digest differs */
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

/** Durably records in an unpacked catalog what its files are like. @throws Error if the pack lacked a database */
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
