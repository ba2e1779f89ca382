/** `balsa upgrade`: completes a rolling upgrade, after which only nodes of the new engine version lead. */

import type { Command } from "commander";
import { connectionOptions, withAdmin } from "../connection-options.ts";
import { EXIT, type Finish, type Output } from "../result.ts";

export function define(command: Command, output: Output, finish: Finish): void {
  command.description(
    "complete a rolling upgrade: when all voters run the new engine version, only nodes of that version lead",
  );
  connectionOptions(command, "for the whole command", 10_000);
  command
    .option("--to <version>", "new engine version (default: the one that the voters run)")
    .option("--majority", "do it when a majority runs the new version; the others cannot lead")
    .action(async (options) => {
      const { to: version = "", majority = false } = options;
      const now = await withAdmin(options, (admin) => admin.upgrade({ version, majority }));
      const was = now.before === now.version ? "unchanged" : `before: ${now.before || "none"}`;
      output.out(`engine version ${now.version} (${was})\n`);
      finish(EXIT.ok);
    });
}
