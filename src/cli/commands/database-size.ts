/** `balsa database size`: shows the size and row count of each table and index. */

import type { Command } from "commander";
import { measureTables, type SpaceUsage } from "../../client/database/table-sizes.ts";
import { checkDatabaseName, MAIN } from "../../model/databases.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import { type ConnectionOptions, withDatabase } from "../connection-options.ts";
import type { Output } from "../result.ts";
import { formatTable, right } from "../table.ts";

interface SizeOptions extends ConnectionOptions {
  readonly json?: boolean;
}

export function defineSize(command: Command, output: Output): void {
  command
    .argument("[name]", "database to measure", MAIN)
    .option("--json", "print a JSON object, with the sizes in bytes")
    .addHelpText("after", "\nThis reads the whole database on one node. Writes continue.")
    .action(async (name: string, options: SizeOptions) => {
      const database = checkDatabaseName(name);
      const size = await withDatabase({ ...options, database }, measureTables);
      output.out(options.json === true ? `${JSON.stringify(size)}\n` : sizeTable(size));
    });
}

function sizeTable({ bytes, tables, internalBytes, freeBytes }: SpaceUsage): string[] {
  const total = (part: number) => [formatBytes(part), `${Math.round((100 * part) / bytes)}%`];
  const rows = tables.flatMap((table) =>
    [table, ...table.parts].map((one) => [
      one === table ? one.name : `  ${one.name}`,
      one.kind,
      one.rows?.toLocaleString("en") ?? "-",
      formatBytes(one.bytes),
      ...(one === table ? total(table.totalBytes) : []),
    ]),
  );
  rows.push(
    ["(Balsa and SQLite)", "", "", formatBytes(internalBytes), ...total(internalBytes)],
    ["(free pages)", "", "", formatBytes(freeBytes), ...total(freeBytes)],
    ["(whole database)", "", "", "", ...total(bytes)],
  );
  return formatTable(["NAME", "KIND", ...["ROWS", "SIZE", "TOTAL", "SHARE"].map(right)], rows);
}
