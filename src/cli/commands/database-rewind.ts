/**
 * `balsa database rewind`: loads an earlier state of one database from the archive into the running
 * cluster, beside the database or in its place.
 */

import { type Command, Option } from "commander";
import { formatTime, type RestoreTarget } from "../../archive/coverage.ts";
import { requireCurrent } from "../../archive/departure.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { checkDatabaseName } from "../../model/databases.ts";
import { failLocally } from "../../model/operator.ts";
import { waitForTarget } from "../../recovery/archive-waits.ts";
import { countLater, type DiscardedWrites, rewindDatabase } from "../../recovery/rewind.ts";
import { cellText } from "../cell.ts";
import { confirm } from "../confirm.ts";
import { connectionFlags } from "../connection-options.ts";
import { choosePastArchive, PAST_FLAGS, type PastOptions, pastOptions } from "../past-options.ts";
import { reportRestore } from "../restore-report.ts";
import { type Output, PROGRAM, showEvents } from "../result.ts";
import { type LoadOptions, withUpload } from "./database-load.ts";
import { type TargetOptions, targetOf, targetOptions } from "./restore.ts";

interface RewindOptions extends LoadOptions, TargetOptions, PastOptions {
  readonly as?: string;
  readonly allowReusedIds?: boolean;
}

const NAME_LENGTH_MAX = 63;
const SQL_SHOWN = 160;
const CONNECTION_FLAGS = /^--(context|url|endpoints|tls-)/;
/** If the latest write is younger than this, more will probably follow. */
const ARRIVING_MS = 60_000;

export function defineRewind(command: Command, output: Output): void {
  targetOptions(command.argument("<name>", "database to rewind"))
    .option("--as <name>", "name of the read-only copy (default: NAME-before-N or NAME-rewound)")
    .addOption(
      new Option("--replace", "replace the database's content instead, after asking").conflicts(
        "as",
      ),
    )
    .option(
      "--allow-reused-ids",
      "continue if the archive does not show the highest AUTOINCREMENT ids",
    )
    .option("--yes", "do not ask");
  pastOptions(command).action((name) => rewind(name, command, output));
}

async function rewind(name: string, command: Command, output: Output): Promise<void> {
  const options = command.opts<RewindOptions>();
  const wanted = targetOf(options);
  const { replace = false, before } = options;
  const suffix = before === undefined ? "-rewound" : `-before-${before}`;
  const { as: to = replace ? name : name.slice(0, NAME_LENGTH_MAX - suffix.length) + suffix } =
    options;
  for (const one of [name, to]) checkDatabaseName(one);
  const { archive, flush } = await choosePastArchive(name, options, output);
  if (options.archive !== undefined) {
    const warning = await requireCurrent(options.archive, archive, wanted).catch(failLocally);
    if (warning !== null) output.err(`warning: ${warning}\n`);
  }
  const onEvent = showEvents(output);
  const flushed = await flush();
  const target = await waitForTarget(archive, wanted, onEvent, flushed);
  const laterWrites = (point: RestoreTarget) => countLater(archive, name, point, onEvent);
  if (replace) {
    const later = flushed === null ? null : await laterWrites(target);
    if (later !== null && Date.now() - later.latestMs < ARRIVING_MS) {
      const advice = "Stop the app first, or keep its writes with balsa database undo";
      output.err(`warning: writes are still arriving, and will be discarded too. ${advice}\n`);
    }
    const question = questionOf(name, later);
    if (options.yes === true) output.err(`${question}\n`);
    else await confirm(question, name, output);
  }
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  const task = { ...options, archive, target, extensions, database: name, to, replace, flush };
  const restored = await withUpload(options, output, (db, operation) =>
    rewindDatabase(db, task, operation),
  );
  reportRestore(`${to}: the database ${name}`, restored, {}, output);
  if (!replace) {
    const flags = connectionFlags(command, CONNECTION_FLAGS);
    return output.out([
      `${name} is unchanged. The copy is read-only, so its jobs and schedules do not run.\n`,
      `To query it: ${PROGRAM} shell --database ${to}${flags}\n`,
      `To enable it: ${PROGRAM} database limit ${to} --read-only off${flags}\n`,
      `To delete it: ${PROGRAM} database drop ${to}${flags}\n`,
    ]);
  }
  output.out(`${name} was replaced\n`);
  if (flushed === null) return;
  // More writes have arrived since the question. The newest replacement is this command's.
  const point = { kind: "index", index: restored.index } as const;
  const later = (await flush()) === null ? null : await laterWrites(point);
  if (later?.replacement == null)
    return output.err("warning: the archive is behind, so the discarded writes were not counted\n");
  const { index, earlier } = later.replacement;
  const undo = `${PROGRAM} database rewind ${name} --before ${index} --replace`;
  const writes = writesText(earlier, later.isComplete);
  output.out(
    `That discarded ${writes}. To undo it: ${undo}${connectionFlags(command, PAST_FLAGS)}\n`,
  );
}

/** @param later null if the archive is not the cluster's, or is not current */
function questionOf(name: string, later: DiscardedWrites | null): string {
  if (later === null)
    return `this discards all later writes to the database ${name}, and this archive cannot undo that`;
  const { count, oldest, isComplete } = later;
  const first =
    oldest === null
      ? ""
      : `. The first is write ${oldest.index} at ${formatTime(oldest.timeMs)}: ${cellText(oldest.sql.slice(0, SQL_SHOWN))}`;
  const writes = writesText(count, isComplete);
  return `this discards ${writes} to the database ${name} so far, and any until it has finished${first}`;
}

function writesText(count: number, isComplete: boolean): string {
  return `${isComplete ? "" : "at least "}${count} later ${count === 1 ? "write" : "writes"}`;
}
