/** `balsa database`: creates, lists, drops and rewinds the named databases of a cluster. */

import type { Command } from "commander";
import { Databases } from "../../client/database/databases.ts";
import { checkDatabaseName, isStagingName, MAIN } from "../../model/databases.ts";
import { DIRECTORY, SHARD_MARK } from "../../model/moves.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import { confirm } from "../confirm.ts";
import {
  type ConnectionOptions,
  connectionOptions,
  withDatabase,
  withDatabases,
} from "../connection-options.ts";
import { DAY_MS } from "../options.ts";
import type { Output } from "../result.ts";
import { formatTable, right } from "../table.ts";
import { defineLimit } from "./database-limit.ts";
import { defineImport, fork } from "./database-load.ts";
import { defineRewind } from "./database-rewind.ts";
import { defineSize } from "./database-size.ts";
import { defineToken } from "./database-token.ts";
import { defineUndo } from "./database-undo.ts";

interface CreateOptions extends ConnectionOptions {
  readonly from?: string;
}

interface ListOptions extends ConnectionOptions {
  readonly prefix?: string;
  readonly long?: boolean;
  readonly json?: boolean;
}

interface DropOptions extends ConnectionOptions {
  readonly yes?: boolean;
  readonly thisCluster?: boolean;
}

export function define(databases: Command, output: Output): void {
  databases.description(
    "create, import, list, measure, limit, drop, repair and rewind databases, and undo mistakes (docs/guides/databases.md)",
  );
  const add = (name: string, description: string): Command =>
    connectionOptions(databases.command(name).description(description), "for each request", 10_000);
  add("create", "create an empty database, or a copy of another")
    .argument("<name>", 'up to 63 lowercase letters, digits, "_" and "-"')
    .option("--from <name>", "database to copy")
    .action(async (name, options: CreateOptions) => {
      await (options.from === undefined
        ? withDatabases(options, (db) => db.databases.create(name))
        : fork(name, options.from, options, output));
      output.out(`created database ${name}\n`);
    });
  defineImport(add("import", "create or replace one database from a SQLite file"), output);
  add("list", "list the databases other than main")
    .option("--prefix <prefix>", "list only the names that begin with this")
    .option("--long", "show state, size and recent load; this is the default in a terminal")
    .option("--json", "print one JSON object for each database")
    .action((options) => list(options, output));
  defineSize(add("size", "show the size and row count of each table and index"), output);
  add("drop", "delete a database with all its data, after asking")
    .argument("<name>", "database to delete")
    .option("--yes", "do not ask")
    .option("--this-cluster", "on a shard, delete only this cluster's copy")
    .action((name, options) => drop(name, options, output));
  connectionOptions(databases.command("repair"), "for the repair", DAY_MS)
    .description(
      "rebuild the indexes of a database that is broken on all nodes, and apply its saved writes",
    )
    .argument("<name>", "database to repair")
    .option(
      "--ignore-checksums",
      "accept pages that the disk or another program has changed; their values may be wrong",
    )
    .action(async (name, options) => {
      if (isStagingName(name))
        await withDatabase(options, (db) => Databases.changeHidden(db.databases, "repair", name));
      else
        await withDatabases(options, (db) =>
          Databases.repair(db.databases, name, options.ignoreChecksums),
        );
      output.out(
        `database ${name} is in service on the leader; other nodes repair their copies from there\n`,
      );
    });
  defineRewind(add("rewind", "get an earlier state of a database from the archive"), output);
  defineUndo(
    connectionOptions(
      databases.command("undo"),
      "for each request, and for each MiB of the repair",
      600_000,
    ),
    output,
  );
  defineLimit(add("limit", "show or change the limits of a database, or their defaults"), output);
  defineToken(databases, output);
}

async function list(options: ListOptions, output: Output): Promise<void> {
  const { prefix, json = false, long = process.stdout.isTTY } = options;
  if (!json && !long) {
    const names = await withDatabases(options, (db) => db.databases.list({ prefix }));
    return output.out(names.map((name) => `${name}\n`));
  }
  const all = await withDatabases(options, (db) => db.databases.status({ prefix }));
  const named = all.filter(({ name }) => name !== MAIN);
  if (json) return output.out(named.map((one) => `${JSON.stringify(one)}\n`));
  const rows = named.map(({ name, state, bytes, limits, readsPerSecond, writesPerSecond }) => [
    name,
    [state, ...(["protected", "untrusted"] as const).filter((flag) => limits[flag])].join(", "),
    formatBytes(bytes),
    limits.maxBytes === undefined ? "-" : formatBytes(limits.maxBytes),
    readsPerSecond.toFixed(1),
    writesPerSecond.toFixed(1),
  ]);
  output.out(
    formatTable(["NAME", "STATE", ...["SIZE", "LIMIT", "READS/S", "WRITES/S"].map(right)], rows),
  );
}

async function drop(name: string, options: DropOptions, output: Output): Promise<void> {
  const isHidden = options.thisCluster === true && (name === DIRECTORY || name === SHARD_MARK);
  if (!isHidden) checkDatabaseName(name);
  await (options.thisCluster === true ? withDatabase : withDatabases)(options, async (db) => {
    if (options.yes !== true) {
      // An unknown name is reported before the question.
      if (!isHidden) await db.database(name).ready();
      await confirm(`this deletes the database ${name} with all its data`, name, output);
    }
    await (isHidden ? Databases.changeHidden(db.databases, "drop", name) : db.databases.drop(name));
  });
  output.out(`dropped database ${name}\n`);
}
