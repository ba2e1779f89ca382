/**
 * `balsa database token`: creates, lists and removes the tokens that are limited to one database.
 */

import { type Command, Option } from "commander";
import type { ClusterAdmin } from "../../client/index.ts";
import { DATABASE_ROLES, type DatabaseRole } from "../../model/database-tokens.ts";
import { type ConnectionOptions, connectionOptions, withAdmin } from "../connection-options.ts";
import type { ContextOptions } from "../context.ts";
import { parseInteger } from "../options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { formatTable } from "../table.ts";
import { expiryAfter, printToken, timesOf, tokenIdOf } from "./user.ts";

interface DatabaseTokenOptions extends ConnectionOptions, ContextOptions {
  readonly role?: DatabaseRole;
  readonly days?: number;
  readonly list?: boolean;
  readonly json?: boolean;
  readonly remove?: string;
}

const HELP = `
The token can use only this database, and ends when the database is dropped. A database has at most 8 tokens.
By default, its writes and transactions are stopped after 1 s. Nodes without TLS serve everyone.`;

/** Adds the subcommand `token` to `balsa database`. */
export function defineToken(database: Command, output: Output): void {
  const token = database
    .command("token")
    .description("create a token that is limited to one database, or list or remove such tokens")
    .argument("<name>", "the database")
    .addOption(
      new Option("--role <role>", "create a token with this role, and print it once")
        .choices(DATABASE_ROLES)
        .conflicts(["list", "remove"]),
    )
    .addOption(
      new Option("--days <n>", "days until the new token expires (default: never)")
        .argParser(parseInteger(1, 36_500))
        .conflicts(["list", "remove"]),
    )
    .addOption(new Option("--list", "list the database's tokens").conflicts("remove"))
    .addOption(new Option("--json", "print the list as JSON").conflicts(["role", "remove"]))
    .option("--remove <id>", "remove this token and close its connections; --list shows its id")
    .addHelpText("after", HELP);
  connectionOptions(token, "for the whole command", 10_000).action(
    (name: string, options: DatabaseTokenOptions) =>
      withAdmin(options, (admin) => run(admin, name, options, output)),
  );
}

async function run(
  admin: ClusterAdmin,
  name: string,
  options: DatabaseTokenOptions,
  output: Output,
): Promise<void> {
  const { role, days, list, json, remove } = options;
  if (role !== undefined)
    return printToken(await admin.addDatabaseToken(name, role, expiryAfter(days)), options, output);
  if (list !== true && remove === undefined)
    throw new CliError(EXIT.usage, "specify --role read, --role write, --list or --remove ID");
  const tokens = await admin.databaseTokens(name);
  if (remove === undefined) {
    if (json === true) return output.out(indentedJson(tokens));
    const rows = tokens.map((one) => [tokenIdOf(one), one.role, ...timesOf(one)]);
    return output.out(formatTable(["TOKEN", "ROLE", "CREATED", "EXPIRES"], rows));
  }
  const [token, ...more] = tokens.filter(
    ({ sha256 }) => remove !== "" && sha256.startsWith(remove),
  );
  if (token === undefined || more.length > 0) {
    const problem = `${name} has ${token === undefined ? "no token" : "several tokens"} ${remove}`;
    throw new CliError(EXIT.failed, `${problem}: see balsa database token ${name} --list`);
  }
  await admin.removeToken(token.sha256);
  output.out(`removed token ${remove} of ${name}\n`);
}
