/**
 * `balsa database undo`: brings back the rows and values that a mistake has deleted or overwritten,
 * and keeps the later writes (docs/decisions/undo.md).
 */

import { type Command, InvalidArgumentError, Option } from "commander";
import { formatTime } from "../../archive/coverage.ts";
import type { Database } from "../../client/index.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { checkDatabaseName } from "../../model/databases.ts";
import { foldCase } from "../../model/tokenizer.ts";
import type { WriteRange } from "../../recovery/undo/history.ts";
import type { Comparison } from "../../recovery/undo/lost-rows.ts";
import type { Conflict } from "../../recovery/undo/plan.ts";
import type { UndoPreview } from "../../recovery/undo/preview.ts";
import type { RepairOptions, RepairOutcome } from "../../recovery/undo/repair.ts";
import type { SideEffect } from "../../recovery/undo/side-effects.ts";
import type { Trigger } from "../../recovery/undo/triggers.ts";
import {
  findMistake,
  OUTCOME_UNKNOWN,
  tablesToRecount,
  triggersBehind,
  Undo,
} from "../../recovery/undo/undo.ts";
import { shellWord } from "../../std/shell-command.ts";
import { linesOf } from "../../std/terminal-text.ts";
import type { ArchivedWrite } from "../../wire/generated/messages.ts";
import { cellText } from "../cell.ts";
import { confirm } from "../confirm.ts";
import { withDatabases } from "../connection-options.ts";
import { choosePastArchive, type PastOptions, pastOptions } from "../past-options.ts";
import { CliError, EXIT, type Output, PROGRAM, showEvents } from "../result.ts";
import { untilInterrupt, withInterrupt } from "../shutdown.ts";
import {
  changeText,
  conflictText,
  countText,
  effectText,
  planLines,
  triggerLines,
} from "../undo-report.ts";

interface UndoOptions extends PastOptions, RepairOptions {
  readonly trustIds?: boolean;
  readonly withoutTrigger?: readonly string[];
  readonly ignoreIndex?: readonly string[];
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
const UNCHANGED = "nothing was changed";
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
    .option("--trust-ids", "identify rows and columns by their keys and names where the log cannot")
    .option(
      "--without-trigger <name>",
      "do not fire this trigger; can be repeated",
      (name: string, earlier: string[] = []) => [...earlier, foldCase(name)],
    )
    .option(
      "--ignore-index <name>",
      "do not check or rebuild this full-text index; can be repeated",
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
  const past = await choosePastArchive(name, options, output);
  const [target, onEvent] = [{ past, name, range, program: PROGRAM }, showEvents(output)];
  const found = await findMistake(target, onEvent);
  if (found !== null) printMistake(found.oldest, found.count, request);
  const steps = new Undo(target, onEvent);
  try {
    const extensions = readExtensions(options.extension ?? []).map(learnNames);
    const comparison = await withInterrupt(UNCHANGED, (signal) =>
      steps.compare({ ...options, extensions }, signal),
    );
    printList(output, "It changed:", comparison.changes.map(changeText));
    await withDatabases(options, (cluster) => {
      const { deadlineMs } = options;
      const db = cluster
        .database(name)
        .with({ integers: "bigint", idleMs: deadlineMs, totalMs: deadlineMs });
      return confirmAndRepair(db, steps, comparison, request);
    });
  } finally {
    await steps.close();
  }
}

async function confirmAndRepair(
  db: Database,
  steps: Undo,
  comparison: Comparison,
  request: UndoRequest,
): Promise<void> {
  const { name, tables, options, output } = request;
  const { withoutTrigger: withoutTriggers = [], trustIds: trustsIds = false } = options;
  const choices = { tables, trustsIds, withoutTriggers, ignoredIndexes: options.ignoreIndex ?? [] };
  await db.ready();
  const preview = await withInterrupt(UNCHANGED, (signal) =>
    steps.preview(db, comparison, choices, signal),
  );
  printPreview(preview, output);
  const { writes, conflicts } = preview.plan;
  if (writes.size === 0 && conflicts.length === 0) return;
  if (options.skipConflicts !== true) refuseConflicts(conflicts, options);
  const question = `this writes ${countText(writes.size, "row")} to the database ${name}`;
  if (options.yes !== true && writes.size > 0)
    await withInterrupt(UNCHANGED, (signal) =>
      untilInterrupt(signal, confirm(question, name, output)),
    );
  const outcome = await withInterrupt(OUTCOME_UNKNOWN, (signal) =>
    steps.write(db, preview, options, signal),
  );
  await printOutcome(outcome, preview, request);
}

function printMistake(
  oldest: ArchivedWrite,
  count: number,
  { name, range, output }: UndoRequest,
): void {
  const sql = oldest.sql.replace(/\s+/g, " ");
  const shown = cellText(sql.length > SQL_SHOWN ? `${sql.slice(0, SQL_SHOWN)}…` : sql);
  const more = oldest.matches > 1 ? ` (one of its ${oldest.matches} statements)` : "";
  output.out(`Write ${oldest.index} at ${formatTime(oldest.timeMs)}: ${shown}${more}\n`);
  if (range.first === range.last) return;
  const writes = `${countText(count, "write")} to the database ${name}`;
  output.err(`warning: this range has ${writes}, and all count as the mistake, even the app's\n`);
}

function printPreview(
  { plan, triggers, indexes, others, warnings }: UndoPreview,
  output: Output,
): void {
  printList(output, "Conflicts with later writes:", plan.conflicts.map(conflictText));
  printList(output, "To be restored:", planLines(plan));
  if (triggers.length > 0)
    output.out(
      `Triggers that will fire: ${triggers.map(({ name }) => cellText(name)).join(", ")}\n`,
    );
  if (indexes.length > 0)
    output.out(`Full-text indexes that will be rebuilt: ${indexes.map(cellText).join(", ")}\n`);
  const left = others.map(
    ({ name, isWritten }) => cellText(name) + (isWritten ? " (triggers write to it)" : ""),
  );
  if (left.length > 0) output.out(`NOT named, so left as they are: ${left.join(", ")}\n`);
  if (plan.writes.size === 0 && plan.conflicts.length === 0)
    output.out("There is nothing to restore in the named tables.\n");
  for (const warning of warnings) output.err(`warning: ${cellText(warning)}\n`);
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
    kinds.has("missed") &&
      "To restore rows as they were, and repeat the writes that have missed them yourself, add --trust-ids.",
    kinds.has("rejected") &&
      "If a trigger has violated the constraint, for example by raising a counter, add --without-trigger.",
    conflicts.some(isFilled) &&
      "If a migration has filled the new column, drop it, and add it again with a constant default.",
  ].filter((line) => line !== false);
  throw new CliError(EXIT.failed, linesOf(lines.join("\n")));
}

function refuseEffects(
  effects: readonly SideEffect[],
  firing: readonly Trigger[],
  options: UndoOptions,
): never {
  const names = triggersBehind(effects, firing).map(({ name }) => shellWord(name));
  const canKeep = options.prefer === undefined && effects.every(({ kind }) => kind === "conflict");
  throw new CliError(EXIT.failed, [
    `nothing was changed, because of ${countText(effects.length, "conflict")} with triggers.\n`,
    `To keep a trigger from firing, add --without-trigger ${names.join(" or ")}.\n`,
    canKeep ? "To set these values back after the triggers, add --prefer current.\n" : "",
    "To accept these changes, add --prefer trigger.",
  ]);
}

/** Reports how the repair differs from the preview. @throws CliError after conflicts */
async function printOutcome(
  outcome: RepairOutcome,
  preview: UndoPreview,
  { options, output }: UndoRequest,
) {
  const { conflicts } = outcome.plan;
  const known = new Set(preview.plan.conflicts.map(conflictText));
  const found = conflicts.map(conflictText).filter((line) => !known.has(line));
  printList(output, "Conflicts that the transaction has found:", found);
  if (options.skipConflicts !== true) refuseConflicts(conflicts, options);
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
    for (const table of await tablesToRecount(preview.planner.inputs.mistake, outcome.plan))
      output.err(`warning: if ${table} has a counter, it may include skipped rows; recount it\n`);
    printList(output, "Restored:", planLines(outcome.plan));
  } else output.out("Nothing was restored.\n");
  if (conflicts.length > 0) output.out(`Skipped ${countText(conflicts.length, "conflict")}.\n`);
}
