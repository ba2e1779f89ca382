/** `balsa sql`: runs one statement, a script or a file, and prints its result. */

import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { type Command, Option } from "commander";
import type { Database, ExecResult } from "../../client/index.ts";
import { withKeysOff } from "../../client/options/options.ts";
import { controlOf } from "../../model/control-statement.ts";
import type { RunResult } from "../../model/result.ts";
import { CONSISTENCIES, type Consistency } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import { splitStatements } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { exactText, type Lines, linesOf } from "../../std/terminal-text.ts";
import { decodeUtf8 } from "../../std/utf8.ts";
import { type ConnectionOptions, databaseOptions, withDatabase } from "../connection-options.ts";
import { DAY_MS, parseInteger } from "../options.ts";
import { callProcedure, isProcedureCall } from "../procedure-call.ts";
import { isQueryPlan, queryPlanText } from "../query-plan.ts";
import { CliError, EXIT, errorText, exitCodeOf, type Output } from "../result.ts";
import { type Mode, RowPrinter } from "../row-printer.ts";
import { Shell } from "../shell/shell.ts";
import { outputEnd } from "../shutdown.ts";
import { runInput } from "./shell.ts";

interface SqlOptions extends ConnectionOptions {
  readonly consistency: Consistency;
  readonly maxStalenessMs?: number;
  readonly json?: boolean;
  readonly watch?: boolean;
}

/** As in the shell, because a large transaction takes long to commit. */
const FILE_DEADLINE_MS = 60_000;

export function define(command: Command, output: Output): void {
  databaseOptions(
    command,
    `for each request, with retries; ${FILE_DEADLINE_MS} for a file`,
    10_000,
  );
  command
    .argument(
      "<sql>",
      "one statement, a script that runs as one transaction, or CALL procedure(JSON, …); " +
        "- runs a file from standard input as balsa shell does, so only its BEGIN and COMMIT make it atomic",
    )
    .addOption(
      new Option("--consistency <level>", "consistency of reads")
        .env("BALSA_CONSISTENCY")
        .choices(CONSISTENCIES)
        .default("linearizable"),
    )
    .addOption(
      new Option("--max-staleness-ms <ms>", "with --consistency stale: maximum age of the data")
        .env("BALSA_MAX_STALENESS_MS")
        .argParser(parseInteger(1, DAY_MS)),
    )
    .option(
      "--json",
      'print one JSON object for each row, and one for the changes of a write or script; a blob is {"base64":"…"}',
    )
    .option(
      "--watch",
      'print the result of a query again whenever it changes; with --json, each result is one line, {"index":…,"rows":[…]}',
    )
    .action(async (sql: string, options: SqlOptions) => {
      if (sql !== "-") return runSql(sql, options, output);
      const input = await buffer(process.stdin);
      if (options.watch === true || isProcedureCall(input.toString("utf8", 0, 1024)))
        return runSql(decodeUtf8(input, "the input"), options, output);
      const isDefault = command.getOptionValueSource("deadlineMs") === "default";
      const deadlineMs = isDefault ? FILE_DEADLINE_MS : options.deadlineMs;
      await runFile(input, { ...options, deadlineMs }, output);
    });
}

/** Runs a file in the shell, without dot commands, and prints the results as for an argument. */
function runFile(input: Buffer, options: SqlOptions, output: Output): Promise<void> {
  return withDatabase(options, async (db) => {
    const { maxStalenessMs, database } = options;
    const shell = new Shell(db.with({ maxStalenessMs }), output, false, database !== undefined);
    shell.hasCommands = false;
    shell.consistency = options.consistency;
    shell.mode = modeOf(options);
    try {
      await runInput(shell, Readable.from([input]), null);
    } catch (error) {
      if (shell.changes === null) throw error;
      const kept = "Earlier statements have taken effect: only BEGIN and COMMIT make a file atomic";
      throw new CliError(exitCodeOf(error), linesOf(`${errorText(error)}\n${kept}`), error);
    }
    const { changes, lastInsertRowid } = shell;
    if (changes !== null)
      showResult({ changes, lastInsertRowid, index: db.seenIndex }, options, output);
  });
}

/** Runs the SQL and prints its result. @throws SqlError, BalsaError or CliError */
async function runSql(sql: string, options: SqlOptions, output: Output): Promise<void> {
  const kind = kindOf(sql);
  if (kind === "nothing") throw new CliError(EXIT.usage, "the argument contains no SQL statement");
  if (options.watch === true && (kind !== "read" || routeOf(sql) !== "read")) {
    throw new CliError(EXIT.usage, "--watch requires a single query that does not write");
  }
  const { consistency, maxStalenessMs } = options;
  await withDatabase(options, async (connected) => {
    const db = connected.with({ consistency, maxStalenessMs, raw: true, integers: "bigint" });
    if (options.watch === true) await showChanges(db, sql, options, output);
    else if (isProcedureCall(sql))
      output.data(`${await callProcedure(db.with({ integers: "auto" }), sql)}\n`);
    else if (kind === "script") {
      // A dump that turns foreign keys off may contain orphaned rows.
      const first = controlOf(splitStatements(sql)[0]?.text ?? "");
      const on = first.kind === "keys" && first.isOff ? db.with(withKeysOff()) : db;
      showScript(await on.exec(sql), options, output);
    } else if (kind === "write") showResult(await db.prepare(sql).run(), options, output);
    else await showRows(db, sql, options, output);
  });
}

export type SqlKind = "nothing" | "read" | "write" | "script";

/** Classifies SQL by how it must be sent. */
export function kindOf(sql: string): SqlKind {
  const { length } = splitStatements(sql);
  if (length === 0) return "nothing";
  if (length > 1) return "script";
  return routeOf(sql) === "write" ? "write" : "read";
}

function showScript(result: ExecResult, options: SqlOptions, output: Output): void {
  for (const { columns, rows } of result.results) {
    if (columns.length === 0) continue;
    printerOf(options, output).all(columns, rows as readonly object[] as readonly Value[][]);
  }
  showResult(result, options, output);
}

function modeOf({ json }: SqlOptions): Mode {
  return json === true ? "jsonl" : "column";
}

function printerOf(options: SqlOptions, output: Output): RowPrinter {
  return new RowPrinter(modeOf(options), output);
}

function showResult(result: RunResult, options: SqlOptions, output: Output): void {
  const { changes, lastInsertRowid, index } = result;
  if (options.json === true) {
    output.out(`{"changes":${changes},"lastInsertRowid":${lastInsertRowid},"index":${index}}\n`);
  } else {
    output.out(`ok: ${changes} ${changes === 1 ? "row" : "rows"} changed\n`);
  }
}

/** Prints each result of a live query, until the process is interrupted or its output is closed. */
async function showChanges(
  db: Database,
  sql: string,
  options: SqlOptions,
  output: Output,
): Promise<void> {
  const { signal } = outputEnd;
  try {
    for await (const { columns, rows, index } of db.prepare(sql).with({ signal }).raw().watch()) {
      let text = "";
      const data = (part: Lines): void => {
        text += exactText(part);
      };
      printerOf(options, { ...output, data }).all(columns, rows);
      const count = `${rows.length} ${rows.length === 1 ? "row" : "rows"}`;
      if (options.json !== true) output.data(linesOf(`-- ${count} at index ${index}\n${text}\n`));
      else output.data(`{"index":${index},"rows":[${text.trimEnd().replaceAll("\n", ",")}]}\n`);
    }
  } catch (error) {
    if (!signal.aborted) throw error;
  }
}

async function showRows(
  db: Database,
  sql: string,
  options: SqlOptions,
  output: Output,
): Promise<void> {
  const printer = printerOf(options, output);
  const statement = db.prepare(sql).raw();
  if (options.json !== true && isQueryPlan(sql)) {
    output.out(queryPlanText(await statement.all()));
  } else if (routeOf(sql) === "returning") {
    const { columns, rows } = await statement.query();
    printer.all(columns, rows);
  } else {
    const rows = statement.iterate();
    for await (const row of rows) {
      if (outputEnd.signal.aborted) return;
      printer.add(rows.columns, row);
    }
    printer.end(rows.columns);
  }
}
