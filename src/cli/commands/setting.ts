/** `balsa setting`: changes an SQLite setting on all nodes. */

import { type Command, InvalidArgumentError } from "commander";
import { connectionOptions, withAdmin } from "../connection-options.ts";
import type { Output } from "../result.ts";

export function define(command: Command, output: Output): void {
  command
    .description(
      "change an SQLite setting on all nodes, permanently; balsa status shows changed settings",
    )
    .argument("<name>", "foreign_keys (on in a new cluster) or recursive_triggers (off)")
    .argument("<value>", "on or off", (value) => {
      if (value === "on" || value === "off") return value;
      throw new InvalidArgumentError("Allowed values are on and off.");
    });
  connectionOptions(command, "for the whole command", 10_000);
  command.action(async (name: string, value: "on" | "off", options) => {
    await withAdmin(options, (admin) => admin.set(name, value));
    output.out(`${name} is ${value} on all nodes\n`);
  });
}
