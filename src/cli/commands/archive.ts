/** `balsa archive`: shows what can be restored from an archive, and verifies its objects. */

import { tmpdir } from "node:os";
import type { Command } from "commander";
import type { Archive } from "../../archive/archive.ts";
import { storedBytes } from "../../archive/base-copy.ts";
import {
  type ArchiveCoverage,
  forkText,
  formatTime,
  gapText,
  listCopies,
  RECENT_DAYS,
  requireReadable,
  timeOfCopy,
} from "../../archive/coverage.ts";
import { departureWarning, findDeparture } from "../../archive/departure.ts";
import { engineDifferences, ownEngine } from "../../archive/engine-identity.ts";
import { findingIn } from "../../archive/fetch-copy.ts";
import { type ArchiveStatus, readStatus, unrestorableText } from "../../archive/status.ts";
import { hasProblems, type Verification } from "../../archive/verify.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import type { Extension, ExtensionOptions } from "../../model/extension.ts";
import { verifyInScratch } from "../../recovery/archive-checks.ts";
import {
  archiveUrl,
  type ClusterOption,
  chooseArchive,
  clusterOption,
  readArchives,
  URL_TEXT,
} from "../chosen-archive.ts";
import { contextOption } from "../context.ts";
import { nodeFlag } from "../options.ts";
import { indentedJson } from "../output.ts";
import { EXIT, type ExitCode, type Finish, type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";
import { formatTable, right } from "../table.ts";
import { defineDrill } from "./archive-drill.ts";
import { defineSearch } from "./archive-search.ts";

interface ArchiveOptions extends ClusterOption {
  readonly all?: boolean;
  readonly json?: boolean;
  readonly scratch?: string;
  readonly extension?: readonly ExtensionOptions[];
}

type Url = string | undefined;

export function define(archive: Command, output: Output, finish: Finish): void {
  archive.description("show, search and check a continuous backup (balsa serve --archive)");
  const add = (
    name: string,
    description: string,
    run: (url: Url, options: ArchiveOptions, output: Output) => Promise<ExitCode>,
  ): Command => {
    return archive
      .command(name)
      .description(description)
      .argument("[url]", URL_TEXT)
      .addOption(contextOption())
      .addOption(clusterOption())
      .addOption(nodeFlag("archiveKey"))
      .action(async (url: Url, options) => finish(await run(url, options, output)));
  };
  const json = "print the result as JSON";
  add("status", "show the time ranges that can be restored", showStatus)
    .option("--all", `check the whole archive, not only its last ${RECENT_DAYS} days`)
    .option("--json", json);
  add("list", "list the database copies that a restore can start from", list).option(
    "--json",
    json,
  );
  defineSearch(archive.command("search"), output);
  defineDrill(archive.command("drill"), output, finish);
  add("verify", "read all objects and apply the log, to find exactly what can be restored", verify)
    .option("--scratch <dir>", "directory with space for one copy of the database", tmpdir())
    .addOption(nodeFlag("extensions"));
}

/** Prints the restorable ranges, and returns `failed` if the listing reveals a problem. */
async function showStatus(url: Url, options: ArchiveOptions, output: Output): Promise<ExitCode> {
  const found: object[] = [];
  let status: ExitCode = EXIT.ok;
  for (const archive of await archivesOf(url, options)) {
    const coverage = await readStatus(archive, options.all === true ? undefined : RECENT_DAYS);
    await warnOfDeparture(url, archive, options, output);
    if (hasProblems(coverage)) status = EXIT.failed;
    if (options.json === true) found.push(statusOf(archive, coverage));
    else output.out([statusText(archive, coverage), indented(statusNotes(coverage))]);
  }
  if (options.json === true) output.out(indentedJson(found));
  else
    output.out("based on object names and sizes only; balsa archive verify checks the contents\n");
  return status;
}

/** A former location is intact, so its mark does not change the exit status. */
async function warnOfDeparture(
  url: Url,
  archive: Archive,
  options: ArchiveOptions,
  output: Output,
): Promise<void> {
  const mark = await findDeparture(archiveUrl(url, options), archive);
  if (mark !== null) output.err(`warning: ${departureWarning(mark)}\n`);
}

function statusOf({ cluster }: Archive, { parts, unchecked, ...problems }: ArchiveStatus): object {
  const restorable = parts.map((part) => ({
    from: { index: part.first, time: firstTime(part) },
    to: { index: part.last, time: formatTime(part.lastTimeMs) },
  }));
  const uncheckedFrom = unchecked && { index: unchecked.index, time: formatTime(unchecked.timeMs) };
  return { cluster, restorable, uncheckedFrom, ...problems, marked: markedLines({ parts }) };
}

/** Describes the exceptions to the restorable ranges, and the period that was left out. */
function statusNotes(status: ArchiveStatus): string[] {
  const lines = [...status.unrestorable.map(unrestorableText), ...markedLines(status)];
  if (status.unchecked === null) return lines;
  const { index, timeMs } = status.unchecked;
  const from = `entry ${index} (${formatTime(timeMs)})`;
  return [
    ...lines,
    `not checked: the older copies and their log, from ${from} on; pass --all to check them`,
  ];
}

/** Describes the databases that are damaged or unchecked in the newest copy. */
function markedLines({ parts }: Pick<ArchiveCoverage, "parts">): string[] {
  const base = parts.at(-1)?.bases.at(-1);
  return base?.marked.flatMap((part) => findingIn(base, part) ?? []) ?? [];
}

function firstTime({ bases: [first] }: ArchiveCoverage["parts"][number]): string {
  return formatTime(first === undefined ? 0 : timeOfCopy(first));
}

function statusText({ cluster }: Archive, coverage: ArchiveCoverage): string[] {
  const { parts, gaps, damaged, forks } = coverage;
  const ranges = parts.map((part) => {
    const to = `entry ${part.last} (${formatTime(part.lastTimeMs)})`;
    if (part.first > part.last) {
      const ahead = `some named databases have writes up to entry ${part.first}`;
      return { ...part, text: `can be restored only with --latest: ${to}; ${ahead}` };
    }
    return { ...part, text: `can be restored: entry ${part.first} (${firstTime(part)}) to ${to}` };
  });
  const holes = gaps.map((gap) => ({ ...gap, text: gapText(gap, coverage) }));
  const lines = [
    ...(parts.length === 0 ? ["nothing can be restored: no complete copy of the database"] : []),
    ...[...ranges, ...holes].sort((one, other) => one.first - other.first).map(({ text }) => text),
    ...damaged.map((problem) => `damaged: ${problem}`),
    ...forks.map((fork) => `fork: ${forkText(fork)}; restoring them requires --accept-fork`),
  ];
  if (damaged.length > 0 && gaps.length === 0 && parts.length > 0) {
    lines.push("a restore skips damaged objects");
  }
  return [`cluster ${cluster}\n`, ...indented(lines)];
}

function indented(lines: readonly string[]): string[] {
  return lines.map((line) => `  ${line}\n`);
}

async function list(url: Url, options: ArchiveOptions, output: Output): Promise<ExitCode> {
  const archives = await archivesOf(url, options);
  const copies = await Promise.all(archives.map((archive) => listCopies(archive)));
  for (const listed of copies) requireReadable(listed);
  for (const problem of copies.flatMap(({ damaged }) => damaged)) {
    output.err(`warning: ${problem}\n`);
  }
  const found = copies
    .flatMap(({ usable }) => usable)
    .map((copy) => {
      const { cluster, index, bytes, engineVersion } = copy;
      const kind = copy.parents.length === 0 ? "full" : "incremental";
      const time = formatTime(timeOfCopy(copy));
      return { cluster, index, time, bytes, engineVersion, kind, storedBytes: storedBytes(copy) };
    });
  if (options.json === true) {
    output.out(indentedJson(found));
    return EXIT.ok;
  }
  const columns = ["CLUSTER", right("ENTRY"), "TIME", right("BYTES"), "KIND", right("STORED")];
  const rows = found.map(({ cluster, index, time, bytes, kind, storedBytes: stored }) => [
    cluster,
    `${index}`,
    time,
    `${bytes}`,
    kind,
    `${stored}`,
  ]);
  output.out(formatTable(columns, rows));
  return EXIT.ok;
}

/**
 * Verifies all objects, and returns `failed` for corrupt or missing objects or a fork. A declared
 * gap is only reported.
 */
async function verify(url: Url, options: ArchiveOptions, output: Output): Promise<ExitCode> {
  const archives = await archivesOf(url, options);
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  const { scratch = tmpdir() } = options;
  const onEvent = showEvents(output);
  return withInterrupt("the check is incomplete, and nothing was changed", async (signal) => {
    let status: ExitCode = EXIT.ok;
    for (const archive of archives) {
      const found = await verifyInScratch({ archive, scratch, extensions }, { signal, onEvent });
      output.out([statusText(archive, found), indented(checkedLines(found, extensions))]);
      await warnOfDeparture(url, archive, options, output);
      if (hasProblems(found)) status = EXIT.failed;
    }
    return status;
  });
}

/** Describes what `verify` did and did not check. */
function checkedLines(found: Verification, extensions: readonly Extension[]): string[] {
  const { parts, verified, unverified, mixed, findings, unrestorable, unapplied } = found;
  const lines = mixed.map(
    ({ first, last }) =>
      `entries ${first} to ${last} can be restored only with --allow-other-engine: the engine changed after the preceding copy`,
  );
  lines.push(...unrestorable.map(unrestorableText));
  for (const { first, last, reason } of unapplied)
    lines.push(`entries ${first} to ${last} were not applied: ${reason}`);
  for (const finding of findings) lines.push(finding);
  const own = ownEngine(extensions);
  const engines = new Map<string, number[]>();
  for (const base of parts.flatMap(({ bases }) => bases)) {
    const text = engineDifferences(base, own).join("; ");
    if (text !== "") engines.set(text, [...(engines.get(text) ?? []), base.index]);
  }
  for (const [text, indexes] of engines) {
    lines.push(
      `applying the log after ${copiesText(indexes)} requires a different engine: this program has ${text}`,
    );
  }
  if (unverified.length > 0) {
    lines.push(
      `stored values were not compared in ${copiesText(unverified)}: that requires the cluster's engine`,
    );
  }
  const except = findings.length > 0 ? ", except as noted" : "";
  if (verified.length > 0)
    lines.push(
      `pages are intact in ${copiesText(verified)}${except}; stored values were compared only with the uploading node's`,
    );
  if (hasProblems(found)) return lines;
  const intact = `all objects are intact up to entry ${parts.at(-1)?.last}: their checksums match`;
  const applied =
    unapplied.length === 0 ? ["the log was applied, and all of these points can be restored"] : [];
  return [...lines, intact, ...applied];
}

function copiesText(indexes: readonly number[]): string {
  if (indexes.length === 1) return `the copy at entry ${indexes[0]}`;
  return `${indexes.length} copies, from entry ${indexes[0]} to entry ${indexes.at(-1)}`;
}

/** Returns the archive of the selected cluster, or all archives if none is selected. */
async function archivesOf(url: Url, options: ArchiveOptions): Promise<Archive[]> {
  return options.cluster === undefined
    ? readArchives(url, options)
    : [await chooseArchive(url, options)];
}
