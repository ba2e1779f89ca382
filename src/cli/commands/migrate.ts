/** `balsa migrate`: applies migration files, lists them, and creates new ones. */

import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type Command, Option } from "commander";
import type { Database } from "../../client/index.ts";
import { isMain } from "../../model/databases.ts";
import type { ProgressUpdate } from "../../model/operator.ts";
import {
  type MigrateAllProgress,
  type MigrationStatus,
  migrate,
  migrateAll,
  migrationStatus,
  recordMigrations,
  tryMigrations,
} from "../../toolkit/migrate/index.ts";
import {
  type ConnectionOptions,
  databaseOptions,
  withDatabase,
  withDatabases,
} from "../connection-options.ts";
import { DAY_MS } from "../options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, errorText, type Output } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";
import { formatTable } from "../table.ts";

interface MigrateOptions extends ConnectionOptions {
  readonly dir: string;
  /** The name of a migration tool, optionally followed by its directory. */
  readonly from?: readonly string[];
}

interface UpOptions extends MigrateOptions {
  readonly dryRun?: boolean;
  readonly recordOnly?: boolean;
  readonly baseline?: string;
  readonly assumeNew?: string;
  readonly all?: boolean;
  readonly prefix?: string;
}

const HELP = `
Migrations are SQL files that are applied once, in the order of their names. Drizzle and Prisma migrations work too:
balsa migrate up --from drizzle ./drizzle

To migrate all named databases: balsa migrate --all [--prefix P]`;

/** The time limit for everything but the migrations, so that an unavailable cluster is reported. */
const OTHER_CALLS_MS_MAX = 60_000;
/** How often a running migration is reported if there is no terminal for a progress bar. */
const NOTICE_MS = 10_000;
const INTERRUPTED =
  "a running migration is rolled back unless it has just finished; run the command again to resume";

/** The default migration directories of other tools. */
const TOOLS: { readonly [tool: string]: string } = {
  drizzle: "drizzle",
  prisma: "prisma/migrations",
};

export function define(migrations: Command, output: Output): void {
  migrations.description("apply SQL migration files, each atomically and exactly once");
  migrations.addHelpText("after", HELP);
  // `up` is the default only for `balsa migrate --all`, so that `balsa migrate` alone changes
  // nothing.
  migrations.hook("preSubcommand", ({ args }, command) => {
    if (args[0] !== command.name() && !args.includes("--all")) migrations.help({ error: true });
  });
  const add = (name: string, description: string) =>
    migrations
      .command(name, { isDefault: name === "up" })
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
  databaseOptions(add("up", "apply all pending migrations"), "for each migration", DAY_MS)
    .option(...from)
    .option(
      "--dry-run",
      "run the migrations and roll them back; blocks other writes until it finishes",
    )
    .option(
      "--baseline <name>",
      'for a database with tables but no history: the last migration that it has, or "none"',
    )
    .option("--assume-new <name>", "run this migration although the database may already have it")
    .addOption(
      new Option(
        "--record-only",
        "record the pending migrations, or those up to --baseline, without running them",
      ).conflicts("dryRun"),
    )
    .addOption(
      new Option(
        "--all",
        "migrate every database except main, and continue after a failure",
      ).conflicts(["dryRun", "recordOnly"]),
    )
    .option("--prefix <prefix>", "with --all: only the databases whose names begin with this")
    .action(async (options: UpOptions) => {
      if (options.all === true) await applyToAll(options, output);
      else if (options.prefix === undefined) await applyPending(options, output);
      else throw new CliError(EXIT.usage, "--prefix requires --all");
    });
  databaseOptions(add("status", "list all migrations"), "for the whole command", 10_000)
    .option(...from)
    .option("--json", "print the result as JSON")
    .action(async (options: MigrateOptions & { readonly json?: boolean }) => {
      const found = await withDatabase(options, (db) => migrationStatus(db, folderOf(options)));
      output.out(options.json === true ? indentedJson(found) : format(found));
    });
}

/** Runs migrations so that Ctrl-C cancels them, and shows the current step until they end. */
async function whileMigrating<T>(
  options: UpOptions,
  output: Output,
  open: typeof withDatabases,
  run: (db: Database, show: (progress: ProgressUpdate) => void) => Promise<T>,
): Promise<T> {
  let timer: NodeJS.Timeout | undefined;
  const show = (progress: ProgressUpdate) => {
    output.progress(progress);
    if (process.stderr.isTTY) return;
    const startMs = performance.now();
    clearInterval(timer);
    timer = setInterval(() => {
      const seconds = Math.round((performance.now() - startMs) / 1_000);
      output.err(`${progress.step}: running for ${seconds} s\n`);
    }, NOTICE_MS);
  };
  const deadlineMs = Math.min(options.deadlineMs, OTHER_CALLS_MS_MAX);
  try {
    return await withInterrupt(INTERRUPTED, (signal) =>
      open({ ...options, deadlineMs }, (db) => run(db.with({ signal }), show)),
    );
  } finally {
    clearInterval(timer);
    output.progress(null);
  }
}

async function applyPending(options: UpOptions, output: Output): Promise<void> {
  const { deadlineMs, baseline, assumeNew, dryRun, recordOnly } = options;
  const dir = folderOf(options);
  const report = (what: string) => (name: string) => output.out(`${name}: ${what}\n`);
  const names = await whileMigrating(options, output, withDatabase, async (db, show) => {
    if (dryRun === true) {
      show({ step: "dry run" });
      const tried = await tryMigrations(db, dir, { deadlineMs, baseline, assumeNew });
      tried.forEach(report("succeeds; nothing was changed"));
      return tried;
    }
    if (recordOnly === true) {
      const recorded = await recordMigrations(db, dir, { baseline });
      recorded.forEach(report("recorded as applied"));
      return recorded;
    }
    const [onStarted, onApplied] = [(step: string) => show({ step }), report("applied")];
    return migrate(db, dir, { deadlineMs, baseline, assumeNew, onStarted, onApplied });
  });
  if (names.length > 0) return;
  const isUnchanged = baseline !== undefined && (dryRun === true || recordOnly === true);
  output.out(isUnchanged ? "nothing to do\n" : "all migrations are applied\n");
}

async function applyToAll(options: UpOptions, output: Output): Promise<void> {
  const { deadlineMs, baseline, assumeNew, prefix, database } = options;
  if (!isMain(database)) {
    const message = `--all cannot be limited to the database "${database}": remove --database, or the path from the URL`;
    throw new CliError(EXIT.usage, message);
  }
  const dir = folderOf(options);
  let count = 0;
  const { applied, failed } = await whileMigrating(options, output, withDatabases, (db, show) => {
    const onProgress = ({ database, migrations, error, done, total }: MigrateAllProgress) => {
      count = total;
      for (const name of migrations) output.out(`${database}: ${name}: applied\n`);
      if (error !== null) output.err(`${database}: ${errorText(error)}\n`);
      show({ step: "migrating", done, total, unit: "databases" });
    };
    show({ step: "migrating" });
    return migrateAll(db, dir, { prefix, deadlineMs, baseline, assumeNew, onProgress });
  });
  const current = count - applied.length - failed.length;
  output.out(
    `databases: ${applied.length} migrated, ${current} up to date, ${failed.length} failed\n`,
  );
  if (failed.length > 0)
    throw new CliError(
      EXIT.failed,
      "some databases are not migrated: fix the errors above, and run the command again",
    );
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
  const numbers = readdirSync(dir).flatMap((file) => /^v?\d+/i.exec(file)?.[0] ?? []);
  const numberIn = (text: string) => BigInt(text.replace(/^v/i, ""));
  const last =
    numbers.sort((one, other) => Number(numberIn(one) - numberIn(other))).at(-1) ?? "0000";
  // The new number has the same form as the last, so that it sorts after it.
  const number = last.replace(/\d+/, (digits) =>
    `${BigInt(digits) + 1n}`.padStart(digits.length, "0"),
  );
  const words = name.replaceAll(/[^\p{L}\p{N}]+/gu, "_");
  const path = join(dir, `${number}_${words}.sql`);
  writeFileSync(path, `-- ${name}\n`, { flag: "wx" });
  return path;
}

function format(migrations: readonly MigrationStatus[]): string[] {
  const rows = migrations.map(({ name, appliedAt, file }) => {
    return [name, appliedAt ?? "pending", file === "present" ? "" : file];
  });
  return formatTable(["MIGRATION", "APPLIED", "FILE"], rows);
}
