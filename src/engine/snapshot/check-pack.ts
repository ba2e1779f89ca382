/** Checks each database of a pack within its own budget: before the pack is archived, and after it has been received. */

import { rm } from "node:fs/promises";
import { MAIN } from "../../model/databases.ts";
import type {
  CheckedPart,
  CheckResult,
  CopyCheck,
  DamagedDatabase,
  PackPart,
  SnapshotManifest,
} from "../../ports/snapshot.ts";
import { checkFile, findingText } from "../file-worker/check-file.ts";
import type { FileWorker } from "../file-worker/file-worker-client.ts";
import { namedDirectory } from "../state-machine/catalog.ts";

/**
 * Checks a received pack, and moves its named databases into the directory `dir`. A damaged one is quarantined.
 *
 * @returns a line for each database that is damaged or was not checked
 * @throws Error if it is not the expected snapshot, or if main.db is damaged
 */
export async function checkSnapshot(
  worker: FileWorker,
  pack: string,
  expected: Pick<SnapshotManifest, "index" | "term" | "bytes" | "digest">,
  dir = namedDirectory(pack),
): Promise<string[]> {
  const { bytes, digest } = expected;
  const files = await worker.run("verifyAndUnpack", { pack, dir, bytes, digest });
  const main = await checkFile(worker, { path: pack, check: "quick_check" });
  if (main.kind === "damaged") throw new Error(findingText(MAIN, main));
  const { index, term } = await worker.run("readMainState", pack);
  if (index !== expected.index || term !== expected.term)
    throw new Error(`it holds entry ${index} of term ${term}`);
  const findings = main.kind === "intact" ? [] : [findingText(MAIN, main)];
  const damaged: DamagedDatabase[] = [];
  let last = index;
  for (const { id, name, path, problem, index: fileIndex } of files) {
    last = Math.max(last, fileIndex);
    const check = incomplete(problem) ?? (await checkFile(worker, { path, check: "quick_check" }));
    if (check.kind !== "intact") findings.push(findingText(name, check));
    if (check.kind === "damaged") damaged.push({ id, name, reason: check.reason });
  }
  const [ids, throughIndex] = [files.map(({ id }) => id), last > index ? last : null];
  await worker.run("finishReceiving", { path: pack, ids, damaged, throughIndex });
  return findings;
}

/** Checks all databases of a pack, including their indexes, and reads all of their values. The pack stays unchanged. */
export async function checkCopy(
  worker: FileWorker,
  pack: string,
  onDamage: (database: DamagedDatabase) => void = () => {},
): Promise<CopyCheck> {
  const contents = await worker.run("readContents", pack);
  const { catalog } = contents;
  const scratch = `${pack}.part`;
  const extract = async (part: PackPart) => {
    if (catalog !== null) await worker.run("extractPart", { pack, part, to: scratch });
    return catalog === null ? pack : scratch;
  };
  const inspect = async (part: PackPart) =>
    checkFile(worker, { path: await extract(part), check: "integrity_check", digest: true });
  try {
    const path = await extract(catalog ?? contents.main);
    const { engineVersion } = await worker.run("readMainState", path);
    const listed = await worker.run("readCatalog", { path });
    const rows = new Map(listed.map((row) => [row.id, row]));
    const main = { ...contents.main, id: 0, name: MAIN, check: await inspect(contents.main) };
    const named: CheckedPart[] = [];
    for (const { id, name, offset, bytes, problem } of contents.named) {
      const check = incomplete(problem) ?? (await inspect({ offset, bytes }));
      const row = rows.get(id);
      if (check.kind === "damaged" && row?.fault === null)
        onDamage({ id, name, reason: check.reason, generation: row.generation });
      named.push({ id, name, offset, bytes, check });
    }
    return { main, catalog, named, engineVersion };
  } finally {
    for (const path of [scratch, `${scratch}-wal`, `${scratch}-shm`, `${pack}-wal`, `${pack}-shm`])
      await rm(path, { force: true });
  }
}

function incomplete(problem: string | null): CheckResult | null {
  return problem === null ? null : { kind: "damaged", reason: problem, isIncomplete: true };
}
