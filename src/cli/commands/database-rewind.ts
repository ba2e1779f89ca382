/**
 * `balsa database rewind`: loads an earlier state of one database from the archive into the running
 * cluster, beside the database or in its place.
 */

import { dirname } from "node:path";
import { type Command, Option } from "commander";
import type { Archive } from "../../archive/archive.ts";
import { formatTime, type RestoreTarget } from "../../archive/coverage.ts";
import type { Restored } from "../../archive/restore.ts";
import { findWrites, REPLACED_SQL } from "../../archive/search.ts";
import { extractDatabase } from "../../engine/shared/copies/export-database.ts";
import { withDatabaseFile } from "../../engine/shared/sqlite/database-file.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { Catalog, catalogPath } from "../../engine/shared/tables/catalog.ts";
import { checkDatabaseName } from "../../model/databases.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import type { ArchivedWrite } from "../../wire/generated/messages.ts";
import { cellText } from "../cell.ts";
import { confirm } from "../confirm.ts";
import { connectionFlags } from "../connection-options.ts";
import {
  openPastArchive,
  PAST_FLAGS,
  type PastOptions,
  pastOptions,
  restorePast,
} from "../past-database.ts";
import { reportRestore } from "../restore-report.ts";
import { type Output, PROGRAM } from "../result.ts";
import { ELSEWHERE, type LoadOptions, load } from "./database-load.ts";
import { type TargetOptions, targetOf, targetOptions, waitForTarget } from "./restore.ts";

interface RewindOptions extends LoadOptions, TargetOptions, PastOptions {
  readonly as?: string;
}

const NAME_LENGTH_MAX = 63;
const SQL_SHOWN = 160;
const CONNECTION_FLAGS = /^--(context|url|endpoints|tls-)/;
/** If the latest write is younger than this, more will probably follow. */
const ARRIVING_MS = 60_000;

export function defineRewind(command: Command, output: Output): void {
  targetOptions(command.alias("restore").argument("<name>", "database to rewind"))
    .option("--as <name>", "name of the read-only copy (default: NAME-before-N or NAME-rewound)")
    .addOption(
      new Option("--replace", "replace the database's content instead, after asking").conflicts(
        "as",
      ),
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
  const { archive, flush } = await openPastArchive(name, options, output);
  const flushed = await flush();
  const target = await waitForTarget(archive, wanted, output, flushed);
  const laterWrites = (point: RestoreTarget) => countLater(archive, name, point, output);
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
  const restored = await loadPast({ archive, target, name, to }, options, output);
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

interface LaterWrites {
  readonly count: number;
  readonly oldest: ArchivedWrite | null;
  /** The time of the newest, or 0 if there is none. */
  readonly latestMs: number;
  /** Whether the archive has all of them. */
  readonly isComplete: boolean;
  /** The newest replacement of the database, and the number of writes before it. */
  readonly replacement: { readonly index: number; readonly earlier: number } | null;
}

/** Counts the database's writes after a point. */
async function countLater(
  archive: Archive,
  database: string,
  point: RestoreTarget,
  output: Output,
): Promise<LaterWrites> {
  let [count, latestMs, isComplete] = [0, 0, true];
  let oldest: ArchivedWrite | null = null;
  let newest: { readonly index: number; readonly count: number } | null = null;
  const after = point.kind === "index" ? point.index : 0;
  const sinceMs = point.kind === "time" ? point.timeMs + 1 : 0;
  output.progress({ step: "counting the later writes" });
  const events = point.kind === "latest" ? [] : findWrites(archive, { database, after, sinceMs });
  for await (const event of events) {
    if (event.kind === "gap") isComplete = false;
    if (event.kind !== "write") continue;
    [count, oldest] = [count + 1, event.write];
    latestMs ||= oldest.timeMs;
    if (oldest.sql === REPLACED_SQL) newest ??= { index: oldest.index, count };
  }
  const replacement = newest && { index: newest.index, earlier: count - newest.count };
  return { count, oldest, latestMs, isComplete, replacement };
}

/** @param later null if the archive is not the cluster's, or is not current */
function questionOf(name: string, later: LaterWrites | null): string {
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

interface Rewind {
  readonly archive: Archive;
  readonly target: RestoreTarget;
  readonly name: string;
  /** The database that gets the content. */
  readonly to: string;
}

function loadPast(
  { archive, target, name, to }: Rewind,
  options: RewindOptions,
  output: Output,
): Promise<Restored> {
  const { replace = false } = options;
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  let [identity, isUntrusted]: [string | undefined, boolean] = [undefined, false];
  const into = {
    name: to,
    replace,
    isReadOnly: !replace,
    from: name,
    identity: () => identity,
    wasUntrusted: () => isUntrusted,
  };
  return load(into, options, output, async (path, signal, expect) => {
    const beforeFetch = async (sizes: ReadonlyMap<string, number>) => {
      const total = [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
      await requireLocalSpace(dirname(path), total, ELSEWHERE);
      await expect(sizes.get(name) ?? 0);
    };
    const task = { ...options, archive, target, extensions, database: name, beforeFetch };
    const result = await restorePast(task, path, output, signal);
    withDatabaseFile(catalogPath(path), {}, (file) => {
      const catalog = new Catalog(file);
      [identity, isUntrusted] = [
        catalog.identityOf(name),
        catalog.limits.stored(name).untrusted === true,
      ];
    });
    extractDatabase(path, name);
    return result;
  });
}
