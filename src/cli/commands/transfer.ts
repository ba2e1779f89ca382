/** `balsa transfer`: transfers leadership to another node. */

import { type Command, Option } from "commander";
import { connectionOptions, withAdmin } from "../connection-options.ts";
import { parseId } from "../options.ts";
import { EXIT, type Finish, type Output } from "../result.ts";

export function define(command: Command, output: Output, finish: Finish): void {
  connectionOptions(command, "for the whole command", 10_000);
  command
    .addOption(
      new Option(
        "--to <id>",
        "id of the new leader (default: the most up-to-date voter)",
      ).argParser(parseId),
    )
    .action(async (options) => {
      const leader = await withAdmin(options, (admin) => admin.transferLeadership(options.to ?? 0));
      output.out(`node ${leader} leads\n`);
      finish(EXIT.ok);
    });
}
