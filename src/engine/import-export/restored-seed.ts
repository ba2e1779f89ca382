/** Prepares restored files to seed a new cluster. No file is rebuilt, because some usable schemas cannot be. */

import { MAIN } from "../../model/databases.ts";
import type { ClusterSettings } from "../../model/settings.ts";
import type { DamagedDatabase } from "../../ports/snapshot.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";
import { checkFile } from "../file-worker/check-file.ts";
import { Abandoned, type FileWorker } from "../file-worker/file-worker-client.ts";
import { catalogOf } from "../snapshot/pack.ts";
import { Catalog, namedPath } from "../state-machine/catalog.ts";

/** The plain file of a named database, and its pragma settings. */
export interface NamedSeed {
  readonly id: number;
  readonly file: string;
  readonly settings: ClusterSettings | null;
}

export interface PreparedSeed {
  readonly named: readonly NamedSeed[];
  /** The databases that get no file, and are quarantined instead. */
  readonly lost: readonly DamagedDatabase[];
  /** The name of each other database with the digest of its values, or with null if they cannot be read. */
  readonly contents: readonly (readonly [name: string, digest: string | null])[];
}

/** Removes Balsa's tables from main at `path` and from its named databases, except for the catalog. */
export async function prepareSeed(
  worker: FileWorker,
  path: string,
  unrestored: readonly DamagedDatabase[],
): Promise<PreparedSeed> {
  const digestOf = async (file: string) => {
    const check = await checkFile(worker, { path: file, check: null, digest: true });
    return check.kind === "intact" ? check.contentDigest : null;
  };
  await worker.run("stripForSeed", path);
  const [named, lost]: [NamedSeed[], DamagedDatabase[]] = [[], [...unrestored]];
  const contents: [string, string | null][] = [[MAIN, await digestOf(path)]];
  for (const { id, name } of catalogOf(path)) {
    if (unrestored.some((one) => one.id === id)) continue;
    const file = namedPath(path, id);
    const settings = await worker.attempt("stripForSeed", file, fileSize(file)).catch((error) => {
      if (!/^SQLITE_(CORRUPT|NOTADB|ERROR|CONSTRAINT)/.test(error.code)) throw error;
      return new Abandoned(messageOf(error));
    });
    if (settings instanceof Abandoned) lost.push({ id, name, reason: settings.reason });
    else {
      named.push({ id, file, settings });
      contents.push([name, await digestOf(file)]);
    }
  }
  withDatabaseFile(path, {}, (main) => {
    const { quarantine } = new Catalog(main);
    for (const { id, reason } of lost) {
      // The saved entries belong to the old cluster's log.
      quarantine.clear(id);
      quarantine.set(id, { cause: "failed", reason: `it was not restored: ${reason}` });
    }
  });
  return { named, lost, contents };
}
