/** `balsa statements`: shows what each statement has cost on all nodes, or the plan of one. */

import { type Command, Option } from "commander";
import { explainStatement } from "../../client/database/statement-plan.ts";
import type { ClusterStatement, ClusterStatements } from "../../client/index.ts";
import {
  figureText,
  mainBlocker,
  meaningOf,
  STATEMENT_ORDERS,
  type StatementOrder,
  shortStatement,
} from "../../model/statement-columns.ts";
import { cellText } from "../cell.ts";
import {
  type ConnectionOptions,
  databaseOptions,
  withAdmin,
  withDatabase,
} from "../connection-options.ts";
import { parseInteger } from "../options.ts";
import { indentedJson } from "../output.ts";
import { queryPlanText } from "../query-plan.ts";
import { CliError, EXIT, type Finish, type Output } from "../result.ts";
import { formatTable, right } from "../table.ts";

interface StatementsFlags extends ConnectionOptions {
  readonly sort: StatementOrder;
  readonly limit?: number;
  readonly explain?: string;
  readonly reset?: boolean;
  readonly json?: boolean;
}

const LIMIT = 20;
const STATEMENT_LENGTH = 120;
const COLUMNS = ["ID", ...STATEMENT_ORDERS.map((name) => right(name.toUpperCase())), "STATEMENT"];
const HELP_END = `
Columns:
${STATEMENT_ORDERS.map((name) => `  ${name.padEnd(10)}${meaningOf(name)}`).join("\n")}`;

export function define(command: Command, output: Output, finish: Finish): void {
  databaseOptions(
    command,
    "for each node to respond",
    10_000,
    "count only this database (default: all)",
  );
  const sort = new Option("--sort <column>", "the column to sort by").choices(STATEMENT_ORDERS);
  const reset = new Option("--reset", "set the figures of all databases to zero (admin role)");
  command
    .addOption(sort.default("total"))
    .option(
      "--limit <n>",
      `how many statements to show (default: ${LIMIT}, or all with --json)`,
      parseInteger(1, 1e9),
    )
    .option("--explain <id>", "show a statement's full text and its query plan")
    .addOption(reset.conflicts(["explain", "json"]))
    .option("--json", "print a JSON array with one object for each statement, or the plan")
    .addHelpText("after", HELP_END)
    .action(async (flags: StatementsFlags) => {
      const missing = await (flags.reset === true ? resetAll : show)(flags, output);
      for (const { node, error } of missing)
        output.error(
          new CliError(EXIT.failed, `node ${node} is left out: ${error.message}`, error),
        );
      finish(missing.length === 0 ? EXIT.ok : EXIT.failed);
    });
}

async function resetAll(flags: StatementsFlags, output: Output) {
  if (flags.database !== undefined) {
    const message = "--reset applies to all databases: remove --database, or the path from the URL";
    throw new CliError(EXIT.usage, message);
  }
  const { missing } = await withAdmin(flags, (admin) => admin.resetStatements());
  output.out("the statement statistics start again now\n");
  return missing;
}

async function show(flags: StatementsFlags, output: Output) {
  const { database, sort, limit } = flags;
  const found = await withAdmin(flags, (admin) => admin.statements({ database, sort }));
  if (flags.explain !== undefined) await showPlan(found.statements, flags, output);
  else if (flags.json === true) output.out(indentedJson(found.statements.slice(0, limit)));
  else showTable(found, limit ?? LIMIT, output);
  if (found.isIncomplete) output.err("some cheap calls were dropped to save memory\n");
  return found.missing;
}

function showTable({ statements, periodMs }: ClusterStatements, limit: number, output: Output) {
  const seconds = Math.round(periodMs / 1_000);
  const period = seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`;
  if (statements.length === 0) return output.err(`no statement has run in the last ${period}\n`);
  const shown = statements.slice(0, limit);
  const blocker = mainBlocker(statements, periodMs);
  if (blocker !== null && !shown.includes(blocker)) shown.push(blocker);
  output.out(formatTable(COLUMNS, shown.map(rowOf)));
  const count = `${shown.length} of ${statements.length} statements in the last ${period}`;
  output.err(`${count}; --explain ID shows a plan\n`);
  if (blocker !== null) output.err(`other writes have waited longest for ${blocker.id}\n`);
}

function rowOf(statement: ClusterStatement): string[] {
  const figures = STATEMENT_ORDERS.map((name) => figureText(statement, name));
  return [statement.id, ...figures, shortStatement(statement.text, STATEMENT_LENGTH)];
}

async function showPlan(all: readonly ClusterStatement[], flags: StatementsFlags, output: Output) {
  const statement = all.find(({ id }) => id === flags.explain);
  if (statement === undefined)
    throw new CliError(
      EXIT.failed,
      `no recent statement has the id ${flags.explain}; see balsa statements`,
    );
  const { text, database } = statement;
  if (database === "")
    throw new CliError(
      EXIT.usage,
      "the statement's database is no longer known: use balsa sql to explain it",
    );
  if (flags.json !== true)
    output.out([`${cellText(text)}\n`, `in the database ${database}\n`, "\n"]);
  const plan = await withDatabase({ ...flags, database }, (db) => explainStatement(db, text));
  if (flags.json === true) return output.out(indentedJson({ text, database, ...plan }));
  const rows = plan.steps.map(({ id, parent, detail }) => [id, parent, 0, detail]);
  output.out(rows.length === 0 ? "The statement searches no table.\n" : queryPlanText(rows));
  for (const warning of plan.warnings) output.out(["\n", `${cellText(warning)}\n`]);
}
