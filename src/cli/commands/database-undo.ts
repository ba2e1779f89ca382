/**
 * `balsa database undo`: brings back the rows and values that a mistake has deleted or overwritten,
 * and keeps the later writes (docs/decisions/operations.md#undoing-a-mistake).
 */

import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { type Command, InvalidArgumentError, Option } from "commander";
import type { Archive } from "../../archive/archive.ts";
import { formatTime } from "../../archive/coverage.ts";
import { findWrites } from "../../archive/search.ts";
import type { Database } from "../../client/index.ts";
import { copyOne } from "../../engine/shared/copies/copy-databases.ts";
import { extractDatabase } from "../../engine/shared/copies/export-database.ts";
import { removeDatabaseFiles } from "../../engine/shared/data-dir/pack.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { checkDatabaseName } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { foldCase } from "../../model/tokenizer.ts";
import { requireLocalSpace } from "../../recovery/local-space.ts";
import { LaterWrites, tablesWrittenBy, type WriteRange } from "../../recovery/undo/later-writes.ts";
import { readLostRows } from "../../recovery/undo/lost-rows.ts";
import { Mistake, type TableChange } from "../../recovery/undo/mistake.ts";
import {
  type Conflict,
  makePlan,
  type PlanInputs,
  type UndoPlan,
} from "../../recovery/undo/plan.ts";
import { type RepairOptions, repair, stateIn, triggersOf } from "../../recovery/undo/repair.ts";
import type { SideEffect } from "../../recovery/undo/side-effects.ts";
import {
  checkTriggers,
  indexWarnings,
  readTriggers,
  requireTriggers,
  type Trigger,
} from "../../recovery/undo/triggers.ts";
import { shellWord } from "../../std/shell-command.ts";
import { linesOf } from "../../std/terminal-text.ts";
import type { ArchivedWrite } from "../../wire/generated/messages.ts";
import { cellText } from "../cell.ts";
import { confirm } from "../confirm.ts";
import { withDatabases } from "../connection-options.ts";
import {
  openPastArchive,
  type PastArchive,
  type PastOptions,
  pastOptions,
  restorePast,
} from "../past-database.ts";
import { CliError, EXIT, errorText, type Output } from "../result.ts";
import { checkInterrupt, untilInterrupt, withInterrupt } from "../shutdown.ts";
import {
  changeText,
  conflictText,
  countText,
  effectText,
  planLines,
  triggerLines,
} from "../undo-report.ts";
import { createScratchDirectory, ELSEWHERE } from "./database-load.ts";
import { waitForTarget } from "./restore.ts";

interface UndoOptions extends PastOptions, RepairOptions {
  readonly trustIds?: boolean;
  readonly withoutTrigger?: readonly string[];
  readonly yes?: boolean;
}

interface UndoRequest {
  readonly name: string;
  readonly range: WriteRange;
  readonly tables: readonly string[];
  readonly options: UndoOptions;
  readonly output: Output;
}

const SQL_SHOWN = 160;
/** With this many rows, the repair holds the lock for seconds. */
const MANY_ROWS = 50_000;
const HELP_END = `
Example: balsa database undo main 812 orders order_items
It shows what it will restore, asks, and then writes it in one transaction. It deletes nothing.
See docs/operating/runbooks.md#rows-were-deleted-by-mistake.`;

export function defineUndo(command: Command, output: Output): void {
  command
    .description("bring back what a write has deleted or overwritten, and keep the later writes")
    .argument("<name>", "database to repair, such as main")
    .argument("<write>", "a write of balsa archive search, or a range such as 812-815", parseRange)
    .argument(
      "[tables...]",
      "tables to restore; without any, it lists those that the write changed",
    )
    .option("--skip-conflicts", "leave out what conflicts with later writes, and restore the rest")
    .option("--trust-ids", 'treat a row that "may be a new one" as the row that had its key')
    .option(
      "--without-trigger <name>",
      "do not fire this trigger; can be repeated",
      (name: string, earlier: string[] = []) => [...earlier, foldCase(name)],
    )
    .addOption(
      new Option("--prefer <value>", "which value stays in a conflict with a trigger").choices([
        "current",
        "trigger",
      ]),
    )
    .option("--yes", "do not ask")
    .addHelpText("after", HELP_END);
  pastOptions(command).action((name, range, tables, options) =>
    undo({ name, range, tables, options, output }),
  );
}

function parseRange(text: string): WriteRange {
  const [, from, to = from] = /^(\d{1,15})(?:-(\d{1,15}))?$/.exec(text) ?? [];
  const [first, last] = [Number(from), Number(to)];
  if (first >= 2 && first <= last) return { first, last };
  throw new InvalidArgumentError("Expected a write such as 812, or a range such as 812-815.");
}

async function undo(request: UndoRequest): Promise<void> {
  const { name, range, options, output } = request;
  checkDatabaseName(name);
  const past = await openPastArchive(name, options, output);
  const flushed = await past.flush();
  await waitForTarget(past.archive, { kind: "index", index: range.last }, output, flushed);
  await showWrites(past.archive, request);
  const later = new LaterWrites(name, range);
  const readLater = async () => {
    const isCurrent = (await past.flush()) !== null;
    output.progress({ step: "reading the later writes" });
    await later.read(past.archive, isCurrent);
  };
  await readLater();
  const dir = await createScratchDirectory();
  let mistake: Mistake | undefined;
  try {
    await withDatabases(options, async (cluster) => {
      const db = cluster
        .database(name)
        .with({ integers: "bigint", idleMs: options.deadlineMs, totalMs: options.deadlineMs });
      await db.ready();
      const { inputs, shown } = await withInterrupt("nothing was changed", async (signal) => {
        mistake = await restoreMistake(past, request, dir, signal);
        await readLater();
        return preview(db, mistake, later, request, signal);
      });
      if (shown.writes.size === 0 && shown.conflicts.length === 0) return;
      if (options.skipConflicts !== true) refuseConflicts(shown.conflicts, options);
      const question = `this writes ${countText(shown.writes.size, "row")} to the database ${name}`;
      if (options.yes !== true && shown.writes.size > 0) {
        const kept = "nothing was changed";
        await withInterrupt(kept, (signal) =>
          untilInterrupt(signal, confirm(question, name, output)),
        );
      }
      await readLater();
      await write(db, inputs, shown, request);
    });
  } finally {
    mistake?.close();
    await rm(dir, { recursive: true, force: true });
  }
}

/** Shows the mistake. @throws CliError if the range has no write to the database */
async function showWrites(archive: Archive, { name, range, output }: UndoRequest): Promise<void> {
  const { first, last } = range;
  let count = 0;
  let oldest: ArchivedWrite | null = null;
  const query = { database: name, after: first - 1, before: last + 1 };
  for await (const event of findWrites(archive, query)) {
    if (event.kind === "write") [count, oldest] = [count + 1, event.write];
    // The restore explains what the archive lacks.
    else if (event.kind === "beginning" && count === 0) return;
  }
  if (oldest === null) {
    const what = first === last ? `${first} is not a write` : `${first}-${last} has no write`;
    const advice = "check the columns WRITE and DATABASE of balsa archive search";
    throw new CliError(EXIT.usage, `${what} to the database ${name}: ${advice}`);
  }
  const sql = oldest.sql.replace(/\s+/g, " ");
  const shown = cellText(sql.length > SQL_SHOWN ? `${sql.slice(0, SQL_SHOWN)}…` : sql);
  const more = oldest.matches > 1 ? ` (one of its ${oldest.matches} statements)` : "";
  output.out(`Write ${oldest.index} at ${formatTime(oldest.timeMs)}: ${shown}${more}\n`);
  if (first === last) return;
  const writes = `${countText(count, "write")} to the database ${name}`;
  output.err(`warning: this range has ${writes}, and all count as the mistake, even the app's\n`);
}

/** Restores the database as it was before and after the mistake, in one pass if possible. */
async function restoreMistake(
  { archive }: PastArchive,
  { name, range, options, output }: UndoRequest,
  dir: string,
  signal: AbortSignal,
): Promise<Mistake> {
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  const paths = { before: join(dir, "before", "main.db"), after: join(dir, "after", "main.db") };
  for (const one of ["before", "after"]) await mkdir(join(dir, one));
  let hasCopy = false;
  const pause = {
    index: range.first - 1,
    async read() {
      removeDatabaseFiles(paths.before);
      const { index, problem } = await copyOne(paths.after, name, paths.before);
      // A base copy can have later writes than its index says.
      hasCopy = problem === undefined && index < range.first;
    },
  };
  const restore = async (path: string, index: number, copies: number) => {
    const beforeFetch = (sizes: ReadonlyMap<string, number>) =>
      requireLocalSpace(
        dir,
        copies * [...sizes.values()].reduce((sum, one) => sum + one, 0),
        ELSEWHERE,
      );
    const target = { kind: "index", index } as const;
    const task = { ...options, archive, target, extensions, database: name, beforeFetch };
    await restorePast(copies === 1 ? task : { ...task, pause }, path, output, signal);
    extractDatabase(path, name);
  };
  await restore(paths.after, range.last, 2);
  if (!hasCopy) {
    removeDatabaseFiles(paths.before);
    await restore(paths.before, pause.index, 1);
  }
  return new Mistake(paths, extensions);
}

/** Shows what the mistake has changed, and what the repair would do now. */
async function preview(
  db: Database,
  mistake: Mistake,
  later: LaterWrites,
  request: UndoRequest,
  signal: AbortSignal,
): Promise<{ inputs: PlanInputs; shown: UndoPlan }> {
  const { tables, options, output } = request;
  const changes = await mistake.changes(async (done, total) => {
    output.progress({ step: "comparing before and after", done, total, unit: "tables" });
    await checkInterrupt(signal);
  });
  const isNamed = ({ before }: TableChange) => tables.map(foldCase).includes(foldCase(before.name));
  printList(output, "It changed:", changes.map(changeText));
  await checkTables(mistake, changes, request);
  output.progress({ step: "comparing with the present" });
  const now = stateIn(db.with({ signal }));
  const { withoutTrigger: withoutTriggers = [], trustIds: trustsIds = false } = options;
  const all = await readTriggers(now);
  requireTriggers(all, withoutTriggers);
  const chosen = { all: changes, named: changes.filter(isNamed) };
  const lost = await readLostRows(mistake, chosen, now, later);
  const hasInserts =
    later.ofMistake.inserts.size > 0 || chosen.named.some(({ inserted }) => inserted > 0);
  const inputs = { lost, mistake, later, hasInserts, trustsIds, withoutTriggers };
  const shown = await makePlan(inputs, now);
  const triggers = await triggersOf(now, inputs, shown);
  const warnings = checkTriggers({ all, firing: triggers }, chosen);
  if (shown.writes.size >= MANY_ROWS)
    warnings.push("other writes to the database wait for the repair, and may time out");
  if (shown.writes.size > 0) warnings.push(...(await indexWarnings(now, chosen.named)));
  warnings.push(...(await adoptionWarnings(mistake, shown)));
  const written = triggers.flatMap(({ sql }) => tablesWrittenBy(sql));
  const others = changes
    .filter((change) => !isNamed(change) && change.deleted + change.changed > 0)
    .map(
      ({ before: { name } }) =>
        cellText(name) + (written.includes(foldCase(name)) ? " (triggers write to it)" : ""),
    );
  printList(output, "Conflicts with later writes:", shown.conflicts.map(conflictText));
  printList(output, "To be restored:", planLines(shown));
  if (triggers.length > 0)
    output.out(
      `Triggers that will fire: ${triggers.map(({ name }) => cellText(name)).join(", ")}\n`,
    );
  if (others.length > 0) output.out(`NOT named, so left as they are: ${others.join(", ")}\n`);
  if (shown.writes.size === 0 && shown.conflicts.length === 0)
    output.out("There is nothing to restore in the named tables.\n");
  for (const warning of warnings) output.err(`warning: ${cellText(warning)}\n`);
  return { inputs, shown };
}

/** @throws CliError unless the user has named tables, which existed before the mistake */
async function checkTables(
  mistake: Mistake,
  changes: readonly TableChange[],
  { tables }: UndoRequest,
): Promise<void> {
  for (const table of tables)
    if ((await mistake.before.table(table)) === null)
      throw new CliError(
        EXIT.usage,
        `there was no table ${table} before the mistake: check the name`,
      );
  if (tables.length > 0) return;
  const names = changes.flatMap(({ before, deleted, changed }) =>
    deleted + changed > 0 ? [shellWord(before.name)] : [],
  );
  if (names.length === 0)
    throw new CliError(EXIT.failed, "it has changed no row that can be restored");
  // A table can be named like an option, such as --yes.
  if (names.some((name) => /^'?-/.test(name))) names.unshift("--");
  throw new CliError(
    EXIT.usage,
    `repeat the command with the tables to restore: ${names.join(" ")}`,
  );
}

/** `DROP TABLE` keeps the children, so new rows that have taken the old ids have them now. */
async function adoptionWarnings(mistake: Mistake, { conflicts }: UndoPlan): Promise<string[]> {
  const taken = conflicts.filter(
    ({ row, cause }) => row.table.after === null && cause.kind === "reused",
  );
  const children = `SELECT DISTINCT name FROM sqlite_schema, pragma_foreign_key_list(name)
    WHERE sqlite_schema.type = 'table' AND "table" = ? COLLATE NOCASE`;
  const warnings: string[] = [];
  for (const parent of new Set(taken.map(({ row }) => row.table.now.name)))
    for (const [child] of await mistake.after.query(children, [parent]))
      warnings.push(
        `older rows of ${child} still reference the keys that new rows of ${parent} have taken. ` +
          "Give the new rows other keys, and repeat the command",
      );
  return warnings;
}

function printList(output: Output, title: string, lines: readonly string[]): void {
  if (lines.length > 0) output.out(`${title}\n`);
  for (const line of lines) output.out(`  ${line}\n`);
}

function refuseConflicts(conflicts: readonly Conflict[], { trustIds }: UndoOptions): void {
  if (conflicts.length === 0) return;
  const kinds = new Set(
    conflicts.map(({ cause }) => (cause.kind === "parent" ? cause.problem : cause.kind)),
  );
  const isFilled = ({ row, cause }: Conflict) =>
    cause.kind === "written" && row.table.after?.columns.has(cause.column) === false;
  const lines = [
    `nothing was changed, because of ${countText(conflicts.length, "conflict")}.`,
    "To leave them as they are and restore the rest, add --skip-conflicts.",
    kinds.has("doubtful") &&
      trustIds !== true &&
      'To treat those that "may be" other rows as the earlier ones, add --trust-ids.',
    kinds.has("rejected") &&
      "If a trigger has violated the constraint, for example by raising a counter, add --without-trigger.",
    conflicts.some(isFilled) &&
      "If a migration has filled the new column, first set it to its default, or to NULL if that is an expression.",
  ].filter((line) => line !== false);
  throw new CliError(EXIT.failed, linesOf(lines.join("\n")));
}

function refuseEffects(
  effects: readonly SideEffect[],
  firing: readonly Trigger[],
  options: UndoOptions,
): never {
  const tables = new Set(
    effects.map((one) => foldCase((one.kind === "deleted" ? one.table : one.row.table.now).name)),
  );
  const causes = firing.filter(({ sql }) => tablesWrittenBy(sql).some((one) => tables.has(one)));
  const names = (causes.length > 0 ? causes : firing).map(({ name }) => shellWord(name));
  const canKeep = options.prefer === undefined && effects.every(({ kind }) => kind === "conflict");
  throw new CliError(EXIT.failed, [
    `nothing was changed, because of ${countText(effects.length, "conflict")} with triggers.\n`,
    `To keep a trigger from firing, add --without-trigger ${names.join(" or ")}.\n`,
    canKeep ? "To set these values back after the triggers, add --prefer current.\n" : "",
    "To accept these changes, add --prefer trigger.",
  ]);
}

/** Runs the repair, and reports how it differs from the preview. */
async function write(db: Database, inputs: PlanInputs, shown: UndoPlan, request: UndoRequest) {
  const { options, output } = request;
  const skips = options.skipConflicts === true;
  output.progress({ step: "writing" });
  const unknown = "all or none of the rows were restored: repeat the command to find out";
  const outcome = await withInterrupt(unknown, (signal) =>
    repair(db.with({ signal }), inputs, options),
  ).catch((error) => {
    if (error instanceof CliError) throw error;
    const isKnown = !(error instanceof BalsaError) || error.outcome === "not-applied";
    const result = isKnown ? "nothing was changed" : unknown;
    throw new CliError(EXIT.failed, `${errorText(error)}; ${result}`, error);
  });
  const { conflicts } = outcome.plan;
  const known = new Set(shown.conflicts.map(conflictText));
  const found = conflicts.map(conflictText).filter((line) => !known.has(line));
  printList(output, "Conflicts that the transaction has found:", found);
  if (!skips) refuseConflicts(conflicts, options);
  if (outcome.kind === "blocked") {
    printList(output, "Conflicts with triggers:", outcome.effects.map(effectText));
    refuseEffects(outcome.effects, outcome.triggers, options);
  }
  if (outcome.kind === "committed") {
    printList(
      output,
      "Conflicts in which triggers were preferred:",
      outcome.effects.map(effectText),
    );
    for (const line of triggerLines(outcome.changes)) output.out(`${line}\n`);
    const counted = (await readTriggers(inputs.mistake.before)).flatMap(({ sql }) =>
      tablesWrittenBy(sql),
    );
    const tables = new Set([...outcome.plan.writes.keys()].map(({ table }) => table.now.name));
    for (const table of conflicts.length > 0 ? tables : [])
      if (counted.includes(foldCase(table)))
        output.err(`warning: if ${table} has a counter, it may include skipped rows; recount it\n`);
    printList(output, "Restored:", planLines(outcome.plan));
  } else output.out("Nothing was restored.\n");
  if (conflicts.length > 0) output.out(`Skipped ${countText(conflicts.length, "conflict")}.\n`);
}
