/** `balsa transfer`: transfers leadership to another node. */

import type { Command } from "commander";
import { connectionOptions, withAdmin } from "../connection-options.ts";
import { parseId } from "../options.ts";
import type { Output } from "../result.ts";

export function define(command: Command, output: Output): void {
  connectionOptions(command, "for the whole command", 10_000);
  command
    .option("--to <id>", "id of the new leader (default: the most up-to-date voter)", parseId)
    .action(async (options) => {
      const leader = await withAdmin(options, (admin) => admin.transferLeadership(options.to ?? 0));
      output.out(`node ${leader} is now the leader\n`);
    });
}
