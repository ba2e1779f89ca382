/**
 * Prepares restored files to seed a new cluster. Only a file without page checksums is rebuilt, and
 * only if its schema allows that.
 */

import type { ClusterSettings } from "../../model/settings.ts";
import type { DamagedDatabase } from "../../ports/snapshot.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize } from "../../std/files.ts";
import { catalogOf } from "../shared/data-dir/pack.ts";
import { withDatabaseFile } from "../shared/sqlite/database-file.ts";
import { Catalog, catalogPath, databasePath } from "../shared/tables/catalog.ts";
import { addChecksumsIn } from "../supervisor/children/add-checksums.ts";
import { Abandoned, type FileWorker } from "../supervisor/children/file-worker-client.ts";

/** The plain file of a database, and its pragma settings. */
export interface DatabaseSeed {
  readonly id: number;
  readonly file: string;
  readonly settings: ClusterSettings | null;
}

export interface PreparedSeed {
  readonly databases: readonly DatabaseSeed[];
  /** The databases that get no file, and are quarantined instead. */
  readonly lost: readonly DamagedDatabase[];
}

/** Removes Balsa's tables from the catalog and the databases of a restored main.db. */
export async function prepareSeed(
  worker: FileWorker,
  path: string,
  unrestored: readonly DamagedDatabase[],
): Promise<PreparedSeed> {
  await worker.run("stripForSeed", catalogPath(path));
  const [databases, lost]: [DatabaseSeed[], DamagedDatabase[]] = [[], [...unrestored]];
  for (const { id, name } of catalogOf(path)) {
    if (unrestored.some((one) => one.id === id)) continue;
    const file = databasePath(path, id);
    const prepare = async () => {
      await addChecksumsIn(worker, file);
      return worker.attempt("stripForSeed", file, fileSize(file));
    };
    const settings = await prepare().catch((error) => {
      if (!/^SQLITE_(CORRUPT|NOTADB|ERROR|CONSTRAINT)/.test(error.code)) throw error;
      return new Abandoned(messageOf(error));
    });
    if (settings instanceof Abandoned) lost.push({ id, name, reason: settings.reason });
    else databases.push({ id, file, settings });
  }
  withDatabaseFile(catalogPath(path), {}, (catalog) => {
    const { quarantine } = new Catalog(catalog);
    for (const { id, reason } of lost) {
      // The saved entries belong to the old cluster's log.
      quarantine.clear(id);
      quarantine.set(id, { cause: "failed", reason: `it was not restored: ${reason}` });
    }
  });
  return { databases, lost };
}
