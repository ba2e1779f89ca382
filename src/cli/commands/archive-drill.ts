/**
 * `balsa archive drill`: restores a node from the archive, as `balsa restore --node` does, and
 * compares it with the running cluster at the same log index.
 */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Command } from "commander";
import type { Archive } from "../../archive/archive.ts";
import { planRestore } from "../../archive/coverage.ts";
import { ProgressDeadline } from "../../client/admin/progress-deadline.ts";
import { readFileContent } from "../../engine/shared/content/content-digest.ts";
import { countNamed, extractDatabase } from "../../engine/shared/copies/export-database.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { MAIN } from "../../model/databases.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { restoreCluster } from "../../recovery/restore.ts";
import { chooseArchive, URL_TEXT } from "../chosen-archive.ts";
import { type ConnectionOptions, databaseOptions, withAdmin } from "../connection-options.ts";
import { nodeFlag, parseInteger } from "../options.ts";
import { reportLost } from "../restore-report.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  type Finish,
  failLocally,
  type Output,
  showEvents,
} from "../result.ts";
import { checkInterrupt, untilInterrupt, withInterrupt } from "../shutdown.ts";
import { exportFile } from "./export.ts";
import { otherEngineOption } from "./restore.ts";

interface DrillOptions extends ConnectionOptions {
  /** Directory for the copies. */
  readonly scratch: string;
  readonly waitMs: number;
  readonly archiveKey?: string;
  readonly allowOtherEngine?: boolean;
  readonly extension?: readonly ExtensionOptions[];
}

const POLL_MS = 1_000;
const WAIT_MS = 120_000;

export function defineDrill(command: Command, output: Output, finish: Finish): void {
  command
    .description("restore a node to a scratch directory and compare it with the running cluster")
    .argument("[url]", URL_TEXT);
  databaseOptions(command, "between messages from the cluster", 600_000);
  command
    .option("--scratch <dir>", "directory with space for three copies of the database", tmpdir())
    .option(
      "--wait-ms <ms>",
      "how long to wait for an archive that is behind and makes no progress",
      parseInteger(0, 86_400_000),
      WAIT_MS,
    )
    .addOption(nodeFlag("archiveKey"))
    .addOption(nodeFlag("extensions"))
    .addOption(otherEngineOption())
    .action(async (url: string | undefined, options) => {
      const kept = "the drill is incomplete, and its copies were removed";
      finish(await withInterrupt(kept, (signal) => drill(url, options, output, signal)));
    });
}

/** Runs the drill, and returns `failed` if the restored contents differ. */
async function drill(
  url: string | undefined,
  options: DrillOptions,
  output: Output,
  signal: AbortSignal,
): Promise<ExitCode> {
  const { clusterId } = await withAdmin(options, (admin) => untilInterrupt(signal, admin.leader()));
  const archive = await chooseArchive(url, { ...options, cluster: clusterId });
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  const dir = await mkdtemp(join(options.scratch, "balsa-drill-"));
  try {
    const [live, node] = [join(dir, "cluster.db"), join(dir, "node")];
    await checkInterrupt(signal);
    const index = await exportFile(live, options, { ...output, out: () => {} });
    await waitUntilArchived(archive, index, options, output, signal);
    const began = performance.now();
    const { allowOtherEngine = false } = options;
    const target = { kind: "index", index } as const;
    const task = { archive, target, extensions, allowOtherEngine, copyCheck: "values" } as const;
    const result = await restoreCluster(task, new Map([[1, node]]), {
      signal,
      onEvent: showEvents(output),
    });
    const status = reportLost(result, [], output);
    const restored = join(node, "main.db");
    const { database = MAIN } = options;
    if (result.lost.some(({ name }) => name === database)) return status;
    const others = countNamed(restored) - result.lost.length;
    extractDatabase(restored, database);
    const tookMs = Math.round(performance.now() - began);
    await checkInterrupt(signal);
    output.progress({ step: "comparing the copies" });
    const contents = [live, restored].map((path) => readFileContent(path, extensions));
    const differing = contents[0]?.tables.filter(({ name, hash }) => {
      return contents[1]?.tables.find((table) => table.name === name)?.hash !== hash;
    });
    if (contents[0]?.digest !== contents[1]?.digest) {
      const names = differing?.map(({ name }) => name).join(", ") || "the schema";
      output.out(
        `the restored database "${database}" differs from the cluster's at entry ${index}: ${names}\n`,
      );
      return EXIT.failed;
    }
    const which = others === 0 ? "" : ` of ${database}`;
    output.out(
      `restored in ${tookMs} ms; all stored values${which} match those on a running node at entry ${index}\n`,
    );
    if (others > 0)
      output.out(`other databases, restored but not compared with a running node: ${others}\n`);
    return status;
  } finally {
    await rm(dir, { recursive: true, force: true });
  }
}

/** Waits until the entry has been archived. */
async function waitUntilArchived(
  archive: Archive,
  index: number,
  options: DrillOptions,
  output: Output,
  signal: AbortSignal,
): Promise<void> {
  const deadline = new ProgressDeadline(options.waitMs);
  let wasCopying = false;
  for (;;) {
    const { nodes } = await withAdmin(options, (admin) => admin.status());
    // The archive may be waiting for a base copy, which can also be its first. A node that has
    // uploaded one needs a moment to publish it.
    const working = nodes.filter(({ status }) => status?.archiveProblem === undefined);
    const copying = working.map(({ status }) => status?.copying).find(Boolean);
    wasCopying ||= copying !== undefined;
    const { lastIndex } = await planRestore(archive, { kind: "latest" }).catch((error) =>
      wasCopying && !deadline.hasPassed ? { lastIndex: 0 } : failLocally(error),
    );
    await checkInterrupt(signal);
    if (lastIndex >= index) return;
    deadline.observe(lastIndex, copying);
    if (deadline.hasPassed) {
      const message = `the archive ends at entry ${lastIndex}, but the cluster is at ${index}: see the nodes' logs`;
      throw new CliError(EXIT.failed, message);
    }
    output.progress({ step: `waiting until entry ${index} is archived` });
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}
