/**
 * Checks each database of a pack within its own budget: before the pack is archived, and after it
 * has been received.
 */

import { rm } from "node:fs/promises";
import { join } from "node:path";
import type {
  CheckedPart,
  CheckResult,
  CopyCheck,
  DamagedDatabase,
  PackPart,
  SnapshotManifest,
} from "../../../ports/snapshot.ts";
import { fileSize } from "../../../std/files.ts";
import { type PackedDatabase, removeDatabaseFiles } from "../../shared/data-dir/pack.ts";
import { CATALOG_FILE, databasePath, databasesDirectory } from "../../shared/tables/catalog.ts";
import { checkFile, findingText } from "../children/check-file.ts";
import type { FileWorker } from "../children/file-worker-client.ts";

/**
 * Checks a received pack, and moves its files into the directory `dir`. A damaged database is
 * quarantined.
 *
 * @param mainPath the receiver's main.db, if its own files may replace damaged ones
 * @returns a line for each database that is damaged or was not checked
 * @throws Error if it is not the expected snapshot, or if its catalog is damaged
 */
export async function checkSnapshot(
  worker: FileWorker,
  pack: string,
  expected: Pick<SnapshotManifest, "index" | "term" | "bytes" | "digest">,
  dir = databasesDirectory(pack),
  mainPath?: string,
): Promise<string[]> {
  const { bytes, digest } = expected;
  const files = await worker.run("verifyAndUnpack", { pack, dir, bytes, digest });
  const catalog = join(dir, CATALOG_FILE);
  const { index, term } = await checkCatalog(worker, catalog);
  if (index !== expected.index || term !== expected.term)
    throw new Error(`it holds entry ${index} of term ${term}`);
  const findings: string[] = [];
  const damaged: DamagedDatabase[] = [];
  let last = index;
  for (const { id, name, path, problem, index: fileIndex } of files) {
    last = Math.max(last, fileIndex);
    const check = incomplete(problem) ?? (await checkFile(worker, { path, check: "quick_check" }));
    if (check.kind !== "intact") findings.push(findingText(name, check));
    if (check.kind === "damaged") damaged.push({ id, name, reason: check.reason });
  }
  const [ids, throughIndex] = [files.map(({ id }) => id), last > index ? last : null];
  await worker.run("finishReceiving", { path: catalog, ids, damaged, throughIndex });
  const scratch = join(dir, "own.db");
  for (const { id, name, path } of files) {
    if (mainPath === undefined || !damaged.some((one) => one.id === id)) continue;
    const own = { mainPath, catalog, id, path, scratch };
    const isUsed = await worker.attempt("useOwnFile", own, fileSize(databasePath(mainPath, id)));
    if (isUsed === true) findings.push(`database "${name}" now has a copy of this node's own file`);
    removeDatabaseFiles(scratch);
  }
  return findings;
}

/**
 * Checks all databases of a pack, including their indexes, and reads all of their values. The pack
 * stays unchanged.
 */
export async function checkCopy(
  worker: FileWorker,
  pack: string,
  onDamage: (database: DamagedDatabase) => void = () => {},
): Promise<CopyCheck> {
  const contents = await worker.run("readContents", pack);
  const { catalog } = contents;
  const scratch = `${pack}.part`;
  const expose = (part: PackPart) => worker.run("exposePart", { pack, part, scratch });
  const checkPart = async (part: PackPart) => {
    const how = { check: "integrity_check", digest: true, isLive: true } as const;
    return checkFile(worker, { ...how, path: await expose(part) }, part.bytes);
  };
  try {
    const path = await expose(catalog);
    const { engineVersion } = await checkCatalog(worker, path);
    const listed = await worker.run("readCatalog", { path });
    const rows = new Map(listed.map((row) => [row.id, row]));
    const inspect = async ({ id, name, offset, bytes, problem }: PackedDatabase) => {
      const check = incomplete(problem) ?? (await checkPart({ offset, bytes }));
      const row = rows.get(id);
      if (check.kind === "damaged" && row?.fault === null)
        onDamage({ id, name, reason: check.reason, generation: row.generation });
      return { id, name, offset, bytes, check };
    };
    const databases: CheckedPart[] = [];
    for (const part of contents.databases) databases.push(await inspect(part));
    return { catalog, databases, engineVersion };
  } finally {
    for (const path of [scratch, `${scratch}-wal`, `${scratch}-shm`, `${pack}-wal`, `${pack}-shm`])
      await rm(path, { force: true });
  }
}

/** @throws Error if the catalog is damaged */
async function checkCatalog(worker: FileWorker, path: string) {
  const check = await checkFile(worker, { path, check: "integrity_check" });
  if (check.kind === "damaged") throw new Error(`its catalog is damaged: ${check.reason}`);
  return worker.run("readCatalogState", path);
}

function incomplete(problem: string | null): CheckResult | null {
  return problem === null ? null : { kind: "damaged", reason: problem, isIncomplete: true };
}
