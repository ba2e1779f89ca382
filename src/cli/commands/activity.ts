/** `balsa activity`: lists the running statements and open transactions of all nodes. */

import type { Command } from "commander";
import type { Activity } from "../../client/index.ts";
import { type ConnectionOptions, connectionOptions, withAdmin } from "../connection-options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, type Finish, type Output } from "../result.ts";
import { formatTable, right } from "../table.ts";

interface ActivityOptions extends ConnectionOptions {
  readonly json?: boolean;
}

const COLUMNS = [
  "ID",
  "KIND",
  "STATE",
  right("AGE"),
  "USER",
  "CLIENT",
  "BLOCKS",
  "DATABASE",
  "SQL",
];

export function define(command: Command, output: Output, finish: Finish): void {
  connectionOptions(command, "for each node to respond", 5_000);
  command
    .option("--json", "print a JSON array with one object for each request")
    .action(async (options: ActivityOptions) => {
      const { requests, omitted, missing } = await withAdmin(options, (admin) => admin.activity());
      if (options.json === true) output.out(indentedJson(requests));
      else if (requests.length > 0) output.out(formatTable(COLUMNS, requests.map(rowOf)));
      else if (missing.length === 0) output.err("no statement or transaction is running\n");
      if (omitted > 0) output.err(`${omitted} more requests are not shown\n`);
      for (const { node, error } of missing) {
        output.error(
          new CliError(
            EXIT.failed,
            `cannot list the requests on node ${node}: ${error.message}`,
            error,
          ),
        );
      }
      finish(missing.length === 0 ? EXIT.ok : EXIT.failed);
    });
}

function rowOf(request: Activity): string[] {
  const { id, kind, state, ageMs, blocks, user, client, sql, hidden } = request;
  const blocked = `${blocks} ${kind.startsWith("read") ? "read" : "write"}${blocks === 1 ? "" : "s"}`;
  const text = (value = "-") => (hidden ? "(hidden)" : value);
  const age = `${(ageMs / 1_000).toFixed(1)} s`;
  return [
    id,
    kind,
    state,
    age,
    text(user),
    text(client),
    blocks === 0 ? "-" : blocked,
    request.database,
    text(sql),
  ];
}
