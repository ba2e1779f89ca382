/** `balsa changes`: follows tables, and prints their changes as JSON Lines. */

import { type Command, Option } from "commander";
import type { ChangeFeed } from "../../client/database/change-feed.ts";
import type { ChangeBatch } from "../../model/changes.ts";
import type { Row } from "../../model/value.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import { jsonRow } from "../cell.ts";
import { type ConnectionOptions, databaseOptions, withDatabases } from "../connection-options.ts";
import { parseInteger } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { onStopSignals, outputEnd } from "../shutdown.ts";

interface PrintOptions extends ConnectionOptions {
  readonly cursor?: string;
  readonly now?: boolean;
  readonly wait: boolean;
}

interface TableOptions extends ConnectionOptions {
  readonly all?: boolean;
  readonly retentionMs?: number;
  readonly retentionBytes?: number;
}

export function define(changes: Command, output: Output): void {
  changes.description("follow tables, and print their changes (docs/guides/changes.md)");
  const add = (name: string, description: string, isDefault = false): Command => {
    const command = changes.command(name, { isDefault }).description(description);
    return databaseOptions(command, "for each request", 10_000);
  };
  const amount = parseInteger(0, 10 ** 15 - 1);
  add("print", "print one JSON object for each transaction (the default command)", true)
    .option("--cursor <cursor>", "continue after this cursor, instead of beginning with all rows")
    .addOption(new Option("--now", "print only later changes").conflicts("cursor"))
    .option("--no-wait", "exit after the changes so far")
    .action((options) => print(options, output));
  add("follow", "record the changes of tables from now on")
    .argument("[table...]", "names of tables")
    .option("--all", "follow every table, also those that are created later")
    .option("--retention-ms <ms>", "how long changes are kept (7 days in a new feed)", amount)
    .option("--retention-bytes <bytes>", "size of the feed (1 GiB in a new feed)", amount)
    .action((names, options: TableOptions) => {
      const { retentionMs, retentionBytes } = options;
      const tables = tablesOf(names, options);
      return showAfter(options, output, (feed) =>
        feed.follow(tables, { retentionMs, retentionBytes }),
      );
    });
  add("unfollow", "stop recording the changes of tables")
    .argument("[table...]", "names of tables")
    .option("--all", "delete the whole feed, which ends every cursor")
    .action((names, options) => {
      const tables = tablesOf(names, options);
      return showAfter(options, output, (feed) => feed.unfollow(tables));
    });
  add("status", "show the followed tables, and the size of the feed")
    .option("--json", "print a JSON object")
    .action((options) => showAfter(options, output, async () => {}));
}

function tablesOf(names: string[], { all = false }: TableOptions): string[] | undefined {
  if (all === names.length > 0) throw new CliError(EXIT.usage, "name some tables, or pass --all");
  return all ? undefined : names;
}

async function showAfter(
  options: ConnectionOptions & { readonly json?: boolean },
  output: Output,
  change: (feed: ChangeFeed) => Promise<void>,
): Promise<void> {
  const status = await withDatabases(options, async ({ changes }) => {
    await change(changes);
    return changes.status();
  });
  const { tables, followsAll, bytes, oldestMs, retentionMs, retentionBytes, cursor } = status;
  if (options.json === true) return output.out(`${JSON.stringify(status)}\n`);
  if (cursor === null) return output.out("the database follows no table\n");
  const oldest = oldestMs === null ? "" : `, since ${new Date(oldestMs).toISOString()}`;
  output.out([
    `following: ${[...tables, ...(followsAll ? ["any new table"] : [])].join(", ") || "no table"}\n`,
    `feed: ${formatBytes(bytes)}${oldest}\n`,
    `retention: ${retentionMs / 3_600_000} hours, ${formatBytes(retentionBytes)}\n`,
    `cursor: ${cursor}\n`,
  ]);
}

function print(options: PrintOptions, output: Output): Promise<void> {
  return withDatabases(options, async ({ changes }) => {
    const from = options.now === true ? await changes.cursor() : options.cursor;
    // With bigints, an INTEGER differs from a whole REAL.
    const batches = changes.since(from, { wait: options.wait, integers: "bigint" });
    const stop = () => void batches.return?.();
    const unsubscribe = onStopSignals(stop, stop);
    outputEnd.signal.addEventListener("abort", stop);
    try {
      for await (const batch of batches) output.data(`${batchJson(batch)}\n`);
    } finally {
      unsubscribe();
      outputEnd.signal.removeEventListener("abort", stop);
    }
  });
}

function batchJson({ changes, ...rest }: ChangeBatch): string {
  const memberJson = ([name, value]: [string, unknown]) => {
    const row = value !== null && /^(old|new|added)$/.test(name) ? (value as Row) : null;
    return `"${name}":${row === null ? JSON.stringify(value) : jsonRow(Object.keys(row), Object.values(row))}`;
  };
  const list = changes.map((change) => `{${Object.entries(change).map(memberJson).join()}}`);
  return `{"changes":[${list.join()}],${JSON.stringify(rest).slice(1)}`;
}
