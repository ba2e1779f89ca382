/** What it costs to back up, restore, fork, import, rewind and check a database of `--mib`. */

import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { openDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { MAIN } from "../../test/cli/command.ts";
import { Shop } from "../../test/grown/shop.ts";
import { rounded } from "./measure.ts";
import { loadAverage, usageOfTree } from "./processes.ts";
import type { Settings } from "./settings.ts";

const MIB = 1024 * 1024;
const WRITES = 4_000;
const WRITES_AT_ONCE = 100;
const STEP_MS_MAX = 3_600_000;

/** Advances a node's clock by a day when it receives SIGUSR2, so that its next backup is due. */
const NEXT_DAY = `process.once("SIGUSR2", () => {
  const { now } = Date;
  Date.now = () => now() + 86_400_000;
})`;

const run = promisify(execFile);

type Step = (step: string, action: () => Promise<unknown>, more?: () => object) => Promise<void>;

export async function copies(settings: Settings, print: (figure: object) => void): Promise<void> {
  const measure: Step = async (step, action, more) => {
    const [before, beganMs] = [usageOfTree(process.pid), performance.now()];
    await action();
    const [after, endedMs] = [usageOfTree(process.pid), performance.now()];
    const figure = {
      seconds: rounded((endedMs - beganMs) / 1_000),
      cpuSeconds: rounded((after.cpuUs - before.cpuUs) / 1e6),
      writtenMib: rounded((after.writtenBytes - before.writtenBytes) / MIB),
    };
    print({
      metric: "copies",
      step,
      mib: settings.mib,
      ...figure,
      ...more?.(),
      load: loadAverage(),
    });
  };
  const dir = mkdtempSync(join(tmpdir(), "balsa-bench-"));
  try {
    const [seed, copy] = [join(dir, "seed.db"), join(dir, "copy.db")];
    const shop = new Shop(settings.mib * MIB);
    shop.build(seed);
    await measure("cp", () => run("sh", ["-ec", 'cp "$0" "$1"; sync "$1"', seed, copy]));
    rmSync(copy);
    const file = openDatabaseFile(seed);
    await measure("SQLite's backup", () => file.backup(copy)).finally(() => file.close());
    rmSync(copy);
    await measureCluster(dir, shop, measure);
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
}

/** Each step lasts until all three nodes and the archive have its result. */
async function measureCluster(dir: string, shop: Shop, measure: Step): Promise<void> {
  const [seed, out, archive] = [join(dir, "seed.db"), join(dir, "out.db"), join(dir, "archive")];
  const url = `file://${archive}`;
  const places = [1, 2, 3].flatMap((id) => ["--node", `${id}=${join(dir, `node${id}`)}`]);
  await run(process.execPath, [MAIN, "import", seed, ...places]);
  await using cluster = await TestCluster.start({
    dir,
    directConnections: true,
    args: ["--archive", url, "--content-check-hours", "0", "--election-ms", "4000"],
    env: { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(NEXT_DAY)}` },
  });
  const db = cluster.connect({ deadlineMs: STEP_MS_MAX });
  const env = { ...process.env, BALSA_ENDPOINTS: cluster.endpoints.join(), TMPDIR: dir };
  const balsa = (...args: string[]) => run(process.execPath, [MAIN, ...args], { env });
  const write = () =>
    db.sql`UPDATE orders SET label = 'new' WHERE id = ${shop.randomOrder()}`.run();
  const finish = async (name = "main") => {
    const { commitIndex } = await cluster.admin.leader();
    await cluster.caughtUp(STEP_MS_MAX);
    await db.database(name).archived(commitIndex, { deadlineMs: STEP_MS_MAX });
  };
  const baseObjects = () =>
    readdirSync(archive, { recursive: true, encoding: "utf8" }).filter((name) =>
      /\/base\/.+\//.test(name),
    );
  const backup = async (step: string, begin: () => void, known: readonly string[]) => {
    const added = () => baseObjects().filter((name) => !known.includes(name));
    const isPublished = async () => added().some((name) => name.endsWith("manifest.json")) || null;
    const bytes = () => added().reduce((sum, name) => sum + statSync(join(archive, name)).size, 0);
    begin();
    const published = () => cluster.until("no backup was made", STEP_MS_MAX, isPublished);
    await measure(step, published, () => ({ uploadedMib: rounded(bytes() / MIB) }));
  };

  // The nodes wait for the archive's directory, so their start is not measured.
  await write();
  await backup("first backup", () => mkdirSync(archive), []);
  for (let done = 0; done < WRITES; done += WRITES_AT_ONCE)
    await Promise.all(Array.from({ length: WRITES_AT_ONCE }, write));
  await finish();
  await measure("restore to a file", () => balsa("restore", url, out, "--latest"));
  rmSync(out);
  const nextDay = () => {
    for (const { pid } of cluster.nodes) if (pid !== null) process.kill(pid, "SIGUSR2");
  };
  await backup("next backup", nextDay, baseObjects());
  await measure("content check", () => balsa("verify"));
  // A restore reads the log of all earlier steps, so the rewind comes first.
  for (const [step, ...args] of [
    ["rewind", "rewind", "main", "--latest", "--as", "copy"],
    ["fork", "create", "copy", "--from", "main"],
    ["import", "import", "copy", seed],
  ] as const) {
    await measure(step, () => balsa("database", ...args).then(() => finish("copy")));
    await db.databases.drop("copy");
    await finish();
  }
}
