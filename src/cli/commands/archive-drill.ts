/**
 * `balsa archive drill`: restores a node from the archive, as `balsa restore --node` does, and
 * compares it with the running cluster at the same log index.
 */

import { tmpdir } from "node:os";
import type { Command } from "commander";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { MAIN } from "../../model/databases.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { drillArchive } from "../../recovery/archive-checks.ts";
import { chooseArchive, URL_TEXT } from "../chosen-archive.ts";
import {
  type ConnectionOptions,
  clientOptions,
  databaseOptions,
  withAdmin,
} from "../connection-options.ts";
import { nodeFlag, parseInteger } from "../options.ts";
import { reportLost } from "../restore-report.ts";
import { EXIT, type ExitCode, type Finish, type Output, showEvents } from "../result.ts";
import { untilInterrupt, withInterrupt } from "../shutdown.ts";
import { otherEngineOption } from "./restore.ts";

interface DrillOptions extends ConnectionOptions {
  /** Directory for the copies. */
  readonly scratch: string;
  readonly waitMs: number;
  readonly archiveKey?: string;
  readonly allowOtherEngine?: boolean;
  readonly extension?: readonly ExtensionOptions[];
}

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
  const { scratch, waitMs, database = MAIN, allowOtherEngine = false } = options;
  const connection = clientOptions(options);
  const task = { archive, connection, scratch, waitMs, extensions, allowOtherEngine };
  const operation = { signal, onEvent: showEvents(output) };
  const { restored, comparison } = await drillArchive(task, operation);
  const status = reportLost(restored, [], output);
  if (comparison === null) return status;
  const { index, tookMs, differing, others } = comparison;
  if (differing !== null) {
    const names = differing.join(", ") || "the schema";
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
}
