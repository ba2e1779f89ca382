/** `balsa migrate`: applies migration files, lists them, and creates new ones. */

import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type Command, Option } from "commander";
import {
  type MigrationStatus,
  migrate,
  migrationStatus,
  recordMigrations,
  tryMigrations,
} from "../../migrate/index.ts";
import { type ConnectionOptions, connectionOptions, withDatabase } from "../connection-options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { formatTable } from "../table.ts";

interface MigrateOptions extends ConnectionOptions {
  readonly dir: string;
  /** The name of a migration tool, optionally followed by its directory. */
  readonly from?: readonly string[];
}

interface UpOptions extends MigrateOptions {
  readonly dryRun?: boolean;
  readonly recordOnly?: boolean;
}

const HELP = `
Migrations are SQL files that are applied once, in the order of their names. Drizzle and Prisma migrations work too:
balsa migrate up --from drizzle ./drizzle`;

/** The default migration directories of other tools. */
const TOOLS: { readonly [tool: string]: string } = {
  drizzle: "drizzle",
  prisma: "prisma/migrations",
};

export function define(migrations: Command, output: Output): void {
  migrations.description("apply SQL migration files, each atomically and exactly once");
  migrations.addHelpText("after", HELP);
  const add = (name: string, description: string) =>
    migrations
      .command(name)
      .description(description)
      .addOption(
        new Option("--dir <dir>", "directory that contains the migrations")
          .env("BALSA_MIGRATIONS")
          .default("migrations"),
      );
  const from = [
    "--from <tool...>",
    "use drizzle or prisma migrations, optionally followed by their directory",
  ] as const;
  add("new", "create an empty migration")
    .argument("<name>", "what it does, such as add_email")
    .action((name: string, { dir }: { readonly dir: string }) => {
      output.out(`${createMigration(dir, name)}\n`);
    });
  connectionOptions(add("up", "apply all pending migrations"), "for each migration", 60_000)
    .option(...from)
    .option(
      "--dry-run",
      "run the migrations and roll them back; blocks other writes until it finishes",
    )
    .option("--record-only", "record the migrations as applied without running them")
    .action(async (options: UpOptions) => {
      await applyPending(options, output);
    });
  connectionOptions(add("status", "list all migrations"), "for the whole command", 10_000)
    .option(...from)
    .option("--json", "print the result as JSON")
    .action(async (options: MigrateOptions & { readonly json?: boolean }) => {
      const found = await withDatabase(options, (db) => migrationStatus(db, folderOf(options)));
      output.out(options.json === true ? `${JSON.stringify(found, null, 2)}\n` : format(found));
    });
}

async function applyPending(options: UpOptions, output: Output): Promise<void> {
  const { deadlineMs, dryRun, recordOnly } = options;
  const dir = folderOf(options);
  const report = (what: string) => (name: string) => output.out(`${name}: ${what}\n`);
  const names = await withDatabase(options, async (db) => {
    if (dryRun === true) {
      const tried = await tryMigrations(db, dir, { deadlineMs });
      tried.forEach(report("succeeds; nothing was changed"));
      return tried;
    }
    if (recordOnly === true) {
      const recorded = await recordMigrations(db, dir);
      recorded.forEach(report("recorded as applied"));
      return recorded;
    }
    return migrate(db, dir, { deadlineMs, onApplied: report("applied") });
  });
  if (names.length === 0) output.out("all migrations are applied\n");
}

/** Returns the migration directory. @throws CliError for an unknown tool */
function folderOf({ dir, from }: MigrateOptions): string {
  if (from === undefined) return dir;
  const [tool = "", folder = TOOLS[tool], ...rest] = from;
  if (Object.hasOwn(TOOLS, tool) && folder !== undefined && rest.length === 0) return folder;
  const message =
    "--from accepts drizzle or prisma, optionally followed by a directory: --from drizzle ./drizzle";
  throw new CliError(EXIT.usage, message);
}

/** Creates an empty migration with the next number, and returns its path. */
function createMigration(dir: string, name: string): string {
  mkdirSync(dir, { recursive: true });
  const numbers = readdirSync(dir).map((file) => Number(/^\d+/.exec(file)?.[0] ?? 0));
  const number = `${Math.max(0, ...numbers) + 1}`.padStart(4, "0");
  const words = name.replaceAll(/[^\p{L}\p{N}]+/gu, "_");
  const path = join(dir, `${number}_${words}.sql`);
  writeFileSync(path, `-- ${name}\n`, { flag: "wx" });
  return path;
}

function format(migrations: readonly MigrationStatus[]): string {
  const rows = migrations.map(({ name, appliedAt, file }) => {
    return [name, appliedAt ?? "pending", file === "present" ? "" : file];
  });
  return formatTable(["MIGRATION", "APPLIED", "FILE"], rows);
}
