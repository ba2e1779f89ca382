/**
 * `balsa upgrade`: completes a rolling upgrade, after which only nodes running the new version can
 * become leader.
 */

import type { Command } from "commander";
import { connectionOptions, withAdmin } from "../connection-options.ts";
import type { Output } from "../result.ts";

export function define(command: Command, output: Output): void {
  command.description(
    "complete a rolling upgrade: once all voters are on the new engine version, only nodes on that version can become leader",
  );
  connectionOptions(command, "for the whole command", 10_000);
  command
    .option(
      "--to <version>",
      "new engine version (default: the version that the voters are running)",
    )
    .option(
      "--majority",
      "proceed if a majority is running the new version; the other nodes cannot become leader",
    )
    .action(async (options) => {
      const { to: version, majority = false } = options;
      const now = await withAdmin(options, (admin) => admin.upgrade({ version, majority }));
      const was = now.before === now.version ? "unchanged" : `before: ${now.before ?? "none"}`;
      output.out(`engine version ${now.version} (${was})\n`);
    });
}
