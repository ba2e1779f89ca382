/** `balsa archive search`: finds writes in the archive, to undo one. */

import { type Command, InvalidArgumentError } from "commander";
import { formatTime } from "../../archive/coverage.ts";
import { DROPPED_SQL, mayCountRows, mayLoseData, searchPage } from "../../archive/search.ts";
import { failLocally } from "../../model/operator.ts";
import { EARLIER_CLUSTERS } from "../../recovery/select-archive.ts";
import { shellWord } from "../../std/shell-command.ts";
import type {
  ArchivedWrite,
  SearchArchiveRequest,
  SearchArchiveResponse,
} from "../../wire/generated/messages.ts";
import { cellText } from "../cell.ts";
import { type ClusterOption, chooseArchive, clusterOption } from "../chosen-archive.ts";
import {
  type ConnectionOptions,
  connectionFlags,
  databaseOptions,
  withAdmin,
} from "../connection-options.ts";
import { DAY_MS, nodeFlag, parseInteger, parseTime } from "../options.ts";
import { type Output, PROGRAM } from "../result.ts";
import { formatTable, right } from "../table.ts";

interface SearchOptions extends ConnectionOptions, ClusterOption {
  readonly table?: string;
  readonly since?: number;
  readonly until?: number;
  readonly minRows?: number;
  readonly limit: number;
  readonly parameters?: boolean;
  readonly archive?: string;
  readonly json?: boolean;
}

type Search = (request: SearchArchiveRequest) => Promise<SearchArchiveResponse>;

const SQL_SHOWN = 160;
const UNITS_MS: { readonly [unit: string]: number } = { s: 1e3, m: 6e4, h: 36e5, d: DAY_MS };
const COLUMNS = [right("WRITE"), "TIME", "DATABASE", "USER", right("ROWS"), "SQL"];
const HELP_END = `
Example: balsa archive search delete --table orders --since 2h
ROWS adds up the write's calls that have a matching statement, without triggers and cascades.
It is an upper limit, shown with <=, if those calls have other writes, or at most one row each.
A total of at most one is not shown.`;

export function defineSearch(command: Command, output: Output): void {
  command
    .description("find writes by their SQL, table, database and time, newest first")
    .argument(
      "[text]",
      "whole words of the SQL; case, white space and quotes around names are ignored",
    )
    .option("--table <name>", "only statements that name this table")
    .option("--since <time>", "a time, or an age such as 10m, 2h or 7d (default: 1d)", parseMoment)
    .option("--until <time>", "a time, or an age", parseMoment)
    .option(
      "--min-rows <n>",
      "only writes whose ROWS may be at least this",
      parseInteger(2, 2 ** 53 - 1),
    )
    .option("--limit <n>", "maximum number of writes", parseInteger(1, 1_000_000), 20)
    .option("--parameters", "also search and show the parameters, which may be personal data")
    .option("--json", "print one JSON object for each write")
    .option("--archive <url>", "read this archive, instead of asking the cluster")
    .addOption(clusterOption())
    .addOption(nodeFlag("archiveKey"))
    .addHelpText("after", HELP_END);
  databaseOptions(command, "for each request", 60_000, "only this database (default: all)").action(
    async (text: string | undefined, options: SearchOptions) => {
      const run = (search: Search) => showWrites(search, text, command, output);
      if (command.getOptionValueSource("archive") !== "cli")
        return withAdmin(options, (admin) => run((request) => admin.searchArchive(request)));
      const archive = await chooseArchive(options.archive, options);
      await run((request) => searchPage(archive, request).catch(failLocally));
    },
  );
}

function parseMoment(text: string): number {
  const [, count, unit = ""] = /^(\d{1,6})([smhd])$/.exec(text) ?? [];
  if (count !== undefined) return Math.max(1, Date.now() - Number(count) * (UNITS_MS[unit] ?? 0));
  if (/^\d{4}-/.test(text)) return parseTime(text);
  throw new InvalidArgumentError(
    "Expected an age such as 2h, or a time such as 2026-12-18T14:05Z.",
  );
}

async function showWrites(
  search: Search,
  text: string | undefined,
  command: Command,
  output: Output,
) {
  const options = command.opts<SearchOptions>();
  const { table, database, parameters, cluster: clusterId, until: untilMs, minRows = 0 } = options;
  const sinceMs = options.since ?? Math.max(1, (untilMs ?? Date.now()) - DAY_MS);
  const query = { text, table, database, parameters, clusterId, sinceMs, untilMs };
  const writes: ArchivedWrite[] = [];
  let [before, beginsMs]: (number | undefined)[] = [];
  do {
    const wanted = options.limit - writes.length;
    const page = await search({ ...query, before, limit: minRows === 0 ? wanted : 0 });
    for (const problem of page.problems) output.err(`warning: ${problem}\n`);
    writes.push(...page.writes.filter(({ changes = 0 }) => changes >= minRows).slice(0, wanted));
    [before, beginsMs] = [page.continueBefore, page.beginsMs];
    if (before !== undefined) output.progress({ step: `searching before write ${before}` });
  } while (before !== undefined && writes.length < options.limit);
  if (options.json === true) {
    for (const { timeMs, ...write } of writes)
      output.out(`${JSON.stringify({ time: formatTime(timeMs), ...write })}\n`);
    return;
  }
  if (writes.length === 0) {
    const why =
      beginsMs === undefined
        ? `${formatTime(sinceMs)}; --since goes further back`
        : `${formatTime(beginsMs)}, where this cluster's archive begins. ${EARLIER_CLUSTERS}`;
    return output.err(`no write matches since ${why}\n`);
  }
  output.out(formatTable(COLUMNS, writes.flatMap(rowsOf)));
  if (before !== undefined)
    output.err("older writes may match too; see --min-rows, --until and --limit\n");
  const [likeliest, ...others] = likeliestMistakes(writes);
  if (likeliest === undefined) return;
  const which = writes.length > 1 ? "If the mistake is write" : "To undo write";
  if (others.length === 0)
    return output.err(`${which} ${likeliest.index}, run:\n  ${undoCommand(likeliest, command)}\n`);
  output.err("The log does not show which write has lost the most rows. Choose one, and run:\n");
  const commands = [likeliest, ...others].map((one) => undoCommand(one, command, "WRITE"));
  for (const line of new Set(commands)) output.err(`  ${line}\n`);
}

/**
 * Returns the writes that may have lost the most rows. An app's own writes often match too, and
 * the log does not have the rows of each statement, so there can be several.
 */
export function likeliestMistakes(writes: readonly ArchivedWrite[]): ArchivedWrite[] {
  const suspects = writes.filter(({ sql }) => mayLoseData(sql));
  const known = suspects.reduce((most, { changesMin }) => Math.max(most, changesMin), 0);
  // SQLite does not count the rows of a dropped table or column.
  return suspects.filter(({ sql, changes = 1 }) => changes >= known || !mayCountRows(sql));
}

function rowsOf(write: ArchivedWrite): string[][] {
  const { index, timeMs, database, user, changes, changesMin, matches, parameters } = write;
  const sql = cellText(write.sql.replace(/\s+/g, " "));
  const shown = sql.length > SQL_SHOWN ? `${sql.slice(0, SQL_SHOWN)}…` : sql;
  const more = matches > 1 ? `  (and ${matches - 1} more)` : "";
  const count = changes === undefined ? "" : `${changesMin < changes ? "<=" : ""}${changes}`;
  const row = [`${index}`, formatTime(timeMs), database, user || "-", count];
  const rows = [[...row, shown + more]];
  return parameters === undefined ? rows : [...rows, [...row.map(() => ""), cellText(parameters)]];
}

function undoCommand(
  { database, index, sql }: ArchivedWrite,
  command: Command,
  write = `${index}`,
): string {
  const flags = connectionFlags(command, /^--(context|url|endpoints|tls-|archive|cluster)/);
  const name = shellWord(database);
  if (sql === DROPPED_SQL) return `${PROGRAM} database rewind ${name} --before ${write}${flags}`;
  const { table } = command.opts<SearchOptions>();
  return `${PROGRAM} database undo ${name} ${write}${table === undefined ? "" : ` ${shellWord(table)}`}${flags}`;
}
