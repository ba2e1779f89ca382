/** `balsa setting`: shows or changes an SQLite setting of a database on all nodes. */

import { type Command, InvalidArgumentError } from "commander";
import { isMain } from "../../model/databases.ts";
import { isSwitch, SWITCHES } from "../../model/settings.ts";
import {
  type ConnectionOptions,
  databaseOptions,
  withAdmin,
  withDatabase,
} from "../connection-options.ts";
import { CliError, EXIT, type Output } from "../result.ts";

type SwitchValue = "on" | "off";

export function define(command: Command, output: Output): void {
  command
    .description("change an SQLite setting on all nodes, permanently, or show it")
    .argument(
      "<name>",
      "foreign_keys (on in a new database), recursive_triggers (off), allow_writable_schema (off) or auto_analyze (on)",
    )
    .argument("[value]", "on or off; without it, the current value is shown", (value) => {
      if (value === "on" || value === "off") return value;
      throw new InvalidArgumentError("Allowed values are on and off.");
    });
  databaseOptions(command, "for the whole command", 10_000);
  command.action(
    async (name: string, given: SwitchValue | undefined, options: ConnectionOptions) => {
      if (given !== undefined) await withAdmin(options, (admin) => admin.set(name, given));
      const value = given ?? (await read(name, options));
      const where = isMain(options.database) ? "" : ` in database ${options.database}`;
      output.out(`${name} is ${value}${where} on all nodes\n`);
    },
  );
}

async function read(name: string, options: ConnectionOptions): Promise<SwitchValue> {
  if (!isSwitch(name)) {
    const names = Object.keys(SWITCHES).join(", ");
    throw new CliError(EXIT.usage, `there is no setting ${name}; the settings are ${names}`);
  }
  const row = await withDatabase(options, (db) => db.prepare(`PRAGMA ${name}`).raw().get());
  return row?.[0] === 1 ? "on" : "off";
}
