/** Tests how continuous backup faults appear in the status, the exit status and the alerts. */

import { mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll } from "vitest";
import type { TestCluster } from "../../../src/testing/cluster.ts";
import { testFaults } from "../../support/faults/fault-table.ts";

const dir = mkdtempSync(join(tmpdir(), "balsa-archive-faults-"));
const args = ["--archive", `file://${dir}`, "--archive-interval-ms", "100"];

afterAll(() => rmSync(dir, { recursive: true, force: true }));

const copies = () => join(dir, readdirSync(dir)[0] ?? "", "base");
const mark = () => join(copies(), `fork-${"2".padStart(16, "0")}-1.json`);

async function archived(cluster: TestCluster): Promise<void> {
  const db = cluster.connect();
  const { index } = await db.exec("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)");
  await db.archived(index, { deadlineMs: 60_000 });
}

/**
 * Replaces the directory of base copies with a file, which also keeps the node from uploading a new
 * copy.
 */
async function loseCopies(cluster: TestCluster): Promise<void> {
  await archived(cluster);
  rmSync(copies(), { recursive: true });
  writeFileSync(copies(), "");
}

testFaults({ nodes: 1, args }, [
  {
    fault: "an unmounted archive",
    code: "ARCHIVE_FAILING",
    exitCode: 1,
    inject: (cluster) => archived(cluster).then(() => renameSync(dir, `${dir}-aside`)),
    repair: () => renameSync(`${dir}-aside`, dir),
  },
  {
    fault: "the loss of all copies of the database",
    code: "ARCHIVE_GAP",
    exitCode: 1,
    inject: loseCopies,
    repair: () => rmSync(copies()),
  },
  {
    fault: "a copy of the database that cannot be uploaded",
    code: "ARCHIVE_COPY_FAILING",
    exitCode: 1,
    inject: loseCopies,
    repair: () => rmSync(copies()),
  },
  {
    fault: "a second cluster's marker in the archive",
    code: "ARCHIVE_FORKED",
    exitCode: 1,
    inject: (cluster) => archived(cluster).then(() => writeFileSync(mark(), "{}")),
    repair: () => rmSync(mark()),
  },
]);
