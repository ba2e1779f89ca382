/** `balsa cancel`: cancels a statement or transaction listed by `balsa activity`. */

import type { Command } from "commander";
import { type ConnectionOptions, connectionOptions, withAdmin } from "../connection-options.ts";
import type { Output } from "../result.ts";

export function define(command: Command, output: Output): void {
  connectionOptions(command, "for each node to respond", 5_000);
  command
    .argument("<id>", "id shown by balsa activity")
    .action(async (id: string, options: ConnectionOptions) => {
      const { kind, client } = await withAdmin(options, (admin) => admin.cancel(id));
      output.out(`cancelled ${kind} ${id} of ${client}\n`);
    });
}
