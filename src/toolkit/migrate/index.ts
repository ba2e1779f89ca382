/**
 * Entry point "balsa/migrate": applies each migration atomically and exactly once.
 *
 * A migration and the row that records it are sent as one script, and therefore form one log entry.
 * The script fails if another instance has changed the history, so there is no lock to go stale.
 */

import { type DatabaseOrUrl, withClient } from "../../client/adapter/to-database.ts";
import { type Database, Databases } from "../../client/index.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import { performance } from "../../std/timers.ts";
import { dryRun } from "./dry-run.ts";
import { CREATE, readHistory, recordStatement, TABLE, toolStatements } from "./history.ts";
import { type Migration, type MigrationFolder, readMigrations } from "./migration-files.ts";
import { Plan } from "./plan.ts";
import { isStatementError, joined, MigrationScript, mayRestore } from "./script.ts";

/** Options for `migrate`. */
export interface MigrateOptions {
  /**
   * Time limit for each migration, in milliseconds. Default and maximum 86,400,000. The nodes'
   * `--write-deadline-ms` also applies, unless the user is an administrator; see `longRunning`.
   */
  readonly deadlineMs?: number | undefined;
  /**
   * The name of the last migration that an existing database already has, or `"none"`. Migrations
   * up to that one are recorded without running. Required if the database has tables, but no
   * history that shows which migrations created them, as after a squash. Ignored otherwise, so a
   * new database gets all of them.
   */
  readonly baseline?: string | undefined;
  /**
   * The name of a pending migration that runs although the database may already have it, or has a
   * later one that uses the same table. The error says when this is required.
   */
  readonly assumeNew?: string | undefined;
  /** Called before each migration is sent. Another instance may still apply it first. */
  readonly onStarted?: ((name: string) => void) | undefined;
  /** Called after each migration that this call applies. */
  readonly onApplied?: ((name: string) => void) | undefined;
}

/** Options for `migrateAll`. */
export interface MigrateAllOptions
  extends Pick<MigrateOptions, "deadlineMs" | "baseline" | "assumeNew"> {
  /** Migrates only the databases whose names begin with this. */
  readonly prefix?: string | undefined;
  /** Called after each database, whether it was migrated, was up to date, or failed. */
  readonly onProgress?: ((progress: MigrateAllProgress) => void) | undefined;
}

/** What `migrateAll` did to one database. */
export interface MigrateAllProgress {
  readonly database: string;
  /** The migrations that were applied. They stay applied if a later one fails. */
  readonly migrations: readonly string[];
  /** The error that `migrate` would throw, or null if there is none. */
  readonly error: SqlError | BalsaError | null;
  /** The number of databases that are finished, including this one. */
  readonly done: number;
  readonly total: number;
}

/** The result of `migrateAll`. A database that was already up to date is in neither list. */
export interface MigrateAllResult {
  /** The databases that this call brought up to date. */
  readonly applied: string[];
  readonly failed: { readonly database: string; readonly error: SqlError | BalsaError }[];
}

/** The state of one migration, as returned by `migrationStatus`. */
export interface MigrationStatus {
  readonly name: string;
  /** When the migration was applied, in ISO 8601 format, or null if it is pending. */
  readonly appliedAt: string | null;
  /**
   * The state of the file: `missing` or `changed` if it was removed or its statements were edited
   * after it was applied, and `refused` if it is pending and cannot be applied.
   */
  readonly file: "present" | "missing" | "changed" | "refused";
}

const EXAMPLE = 'migrate("balsa://127.0.0.1:4001", "migrations")';
const DEADLINE_MS = 86_400_000;
/** How often the history may change during a run, in addition to once for each migration. */
const SPARE_ATTEMPTS = 10;

/**
 * Applies the pending migrations in a folder, in name order. It is safe to call at application
 * startup:
 * if several instances call it at once, one applies each migration while the others wait.
 *
 * `PRAGMA foreign_keys = OFF` in a file lasts until a file turns it on again. A migration fails if
 * it creates orphaned rows.
 * A rebuilt table keeps its AUTOINCREMENT counter.
 *
 * @param database a client, or a connection URL from which a temporary client is created
 * @returns the names of the migrations that this call applied
 * @throws SqlError with the file and line of the failed statement; that migration is rolled back
 * @throws BalsaError REFUSED, with the statements to add, if a rebuilt table would lose a trigger
 *   or a unique index; that migration is rolled back
 * @throws BalsaError INVALID_ARGUMENT, before anything is changed, if the folder cannot be read, an
 *   applied file has changed, a pending file is refused, or `baseline` is required; otherwise the
 *   same codes as `db.exec`
 * @example
 * await migrate(process.env.DATABASE_URL, "migrations", {
 *   onApplied: (name) => console.log(`applied ${name}`),
 * });
 */
export function migrate(
  database: DatabaseOrUrl,
  folder: string,
  options: MigrateOptions = {},
): Promise<string[]> {
  return withClient(database, EXAMPLE, async (db) => {
    checkNames("migrate", options, [
      "deadlineMs",
      "baseline",
      "assumeNew",
      "onStarted",
      "onApplied",
    ]);
    return applyPending(db, await readMigrations(folder), options);
  });
}

/**
 * Runs `migrate` on each named database, one at a time, so that other writes can proceed in
 * between. It does not migrate main. A database that fails does not stop the others, so check
 * `failed`. To resume, call this function again.
 *
 * @param database a client, or a connection URL from which a temporary client is created
 * @throws BalsaError INVALID_ARGUMENT if the folder cannot be read or an option is invalid; or the
 *   same errors as `Databases.list`, which end the run if the cluster becomes unavailable or the
 *   client's signal aborts
 * @example
 * const { failed } = await migrateAll(db, "migrations", {
 *   prefix: "tenant-",
 *   onProgress: ({ done, total }) => console.log(`${done} of ${total}`),
 * });
 * for (const { database, error } of failed) console.error(database, error.message);
 */
export function migrateAll(
  database: DatabaseOrUrl,
  folder: string,
  options: MigrateAllOptions = {},
): Promise<MigrateAllResult> {
  return withClient(database, 'migrateAll(db, "migrations")', (db) =>
    applyToAll(db, folder, options),
  );
}

async function applyToAll(
  db: Database,
  folder: string,
  options: MigrateAllOptions,
): Promise<MigrateAllResult> {
  checkNames("migrateAll", options, [
    "prefix",
    "deadlineMs",
    "baseline",
    "assumeNew",
    "onProgress",
  ]);
  const { prefix, deadlineMs, onProgress } = options;
  const files = await readMigrations(folder);
  const list = () =>
    Databases.listAll(db.databases, { prefix, deadlineMs, consistency: "linearizable" });
  const names = await list();
  const result: MigrateAllResult = { applied: [], failed: [] };
  for (const [at, database] of names.entries()) {
    const migrations: string[] = [];
    const onApplied = (name: string) => void migrations.push(name);
    let error: MigrateAllProgress["error"] = null;
    try {
      await applyPending(db.database(database), files, { ...options, onApplied });
      if (migrations.length > 0) result.applied.push(database);
    } catch (thrown) {
      if (!(thrown instanceof SqlError || thrown instanceof BalsaError)) throw thrown;
      // Listing again skips a database that was dropped, and throws if all others would fail too.
      if (isStatementError(thrown) || (await list()).includes(database)) error = thrown;
    }
    if (error !== null) result.failed.push({ database, error });
    onProgress?.({ database, migrations, error, done: at + 1, total: names.length });
    if (at + 1 < names.length) continue;
    // A database may have been copied meanwhile from one that was not migrated yet.
    const known = new Set(names);
    names.push(...(await list()).filter((name) => !known.has(name)));
  }
  return result;
}

async function applyPending(
  db: Database,
  folder: MigrationFolder,
  { deadlineMs = DEADLINE_MS, onStarted, onApplied, ...choices }: MigrateOptions,
): Promise<string[]> {
  const done: string[] = [];
  const writer = db.with({ deadlineMs, longRunning: true });
  const attempt = async (plan: Plan) => {
    const forgotten = plan.pending.find(({ name }) => done.includes(name));
    if (forgotten !== undefined) throw notRecorded(forgotten);
    const { pending, history } = plan.toRun(choices);
    if (pending.length === 0) return record(writer, plan);
    for (const [at, next] of pending.entries()) {
      // The first migration carries the updates, so a wrong baseline is not kept if it fails.
      const updates = at === 0 ? plan.updates() : [];
      const records = [...updates, recordStatement(next), ...toolStatements(next, history)];
      const rowCount = at === 0 ? history.applied.length : plan.rowCount + at;
      onStarted?.(next.name);
      const scriptOf = (each: Migration, trustedCount: number) =>
        new MigrationScript(each, folder.migrations, pending, pending.slice(0, trustedCount));
      const alone = scriptOf(next, 0);
      const isWritten = await write(writer, rowCount, records, alone).catch(async (first) => {
        // A rebuild may leave an object to a later file only if the run will get past that file.
        for (let [error, scripts] = [first, [alone]]; ; ) {
          const end = pending.findLastIndex((each) => mayRestore(each, error)) + 1;
          if (end <= at + scripts.length || !scripts.some((each) => each.hasLosses)) throw error;
          scripts = pending.slice(at, end).map((each) => scriptOf(each, end));
          try {
            await dryRun(db, scripts, deadlineMs, totalMsOf(scripts.length, deadlineMs), true);
          } catch (failure) {
            if ((await readHistory(db)).applied.length !== rowCount) return false;
            error = failure;
            continue;
          }
          return write(writer, rowCount, records, scriptOf(next, end));
        }
      });
      if (!isWritten) break;
      done.push(next.name);
      onApplied?.(next.name);
      await awaitReadable(writer, deadlineMs);
    }
    // The next attempt confirms that the history lists them all.
    return false;
  };
  await withPlan(db, folder, attempt);
  // With `node.db`, this waits until the local node has also caught up with migrations that other
  // instances applied.
  await db.ready({ deadlineMs });
  return done;
}

function totalMsOf(migrations: number, deadlineMs: number): number {
  return Math.min(deadlineMs * migrations, DEADLINE_MS);
}

/** Waits until SQLite has committed a large migration, which can take longer than a read may. */
async function awaitReadable(db: Database, deadlineMs: number): Promise<void> {
  const read = db.with({ consistency: "linearizable" }).prepare("SELECT 1");
  for (const endMs = performance.now() + deadlineMs; ; ) {
    try {
      return void (await read.get());
    } catch (error) {
      const isLate = error instanceof BalsaError && error.code === "DEADLINE_EXCEEDED";
      if (!isLate || performance.now() >= endMs) throw error;
    }
  }
}

/** Calls the function with a plan for the current history until it returns true. */
async function withPlan(
  db: Database,
  folder: MigrationFolder,
  attempt: (plan: Plan) => Promise<boolean>,
): Promise<void> {
  for (let left = folder.migrations.length + SPARE_ATTEMPTS; left > 0; left -= 1) {
    if (await attempt(new Plan(folder, await readHistory(db)))) return;
  }
  const message = `${TABLE} keeps changing: check what else writes to that table, and try again`;
  throw new BalsaError("REFUSED", message);
}

function notRecorded({ path }: Migration): BalsaError {
  const message = `${path} has been applied, but ${TABLE} does not list it: check that table's rows, definition and triggers`;
  return new BalsaError("REFUSED", message);
}

/**
 * Dry-runs all pending migrations in one transaction, then rolls it back. Other writes are blocked
 * until it finishes. If a migration cannot run with foreign keys on, they are off for all, and the
 * process emits a warning.
 *
 * @returns the names of the pending migrations
 * @throws the same errors as `migrate`
 * @example
 * const pending = await tryMigrations(db, "migrations");
 * console.log(`${pending.length} pending migrations would succeed`);
 */
export function tryMigrations(
  database: DatabaseOrUrl,
  folder: string,
  options: Pick<MigrateOptions, "deadlineMs" | "baseline" | "assumeNew"> = {},
): Promise<string[]> {
  return withClient(database, EXAMPLE, (db) => tryPending(db, folder, options));
}

async function tryPending(
  db: Database,
  folder: string,
  { deadlineMs = DEADLINE_MS, ...choices }: MigrateOptions,
): Promise<string[]> {
  const files = await readMigrations(folder);
  const { pending } = new Plan(files, await readHistory(db)).toRun(choices);
  const scripts = pending.map(
    (each) => new MigrationScript(each, files.migrations, pending, pending),
  );
  if (pending.length > 0)
    await dryRun(db, scripts, deadlineMs, totalMsOf(pending.length, deadlineMs));
  return pending.map(({ name }) => name);
}

/**
 * Records pending migrations as applied, without running them: those up to `baseline`, or else all.
 *
 * @returns the names of the recorded migrations
 * @throws the same errors as `migrate`
 * @example
 * // The imported database already has this schema.
 * await recordMigrations(db, "migrations");
 */
export function recordMigrations(
  database: DatabaseOrUrl,
  folder: string,
  options: Pick<MigrateOptions, "baseline"> = {},
): Promise<string[]> {
  return withClient(database, EXAMPLE, async (db) => {
    checkNames("recordMigrations", options, ["baseline"]);
    let names: string[] = [];
    await withPlan(db, await readMigrations(folder), (plan) => {
      names = plan.toRecord(options.baseline).map(({ name }) => name);
      return record(db, plan);
    });
    return names;
  });
}

/**
 * Lists the applied migrations in the order they were applied, followed by the pending ones.
 *
 * @throws BalsaError INVALID_ARGUMENT if the folder cannot be read; DEADLINE_EXCEEDED if the
 *   cluster is unavailable
 * @example
 * for (const { name, appliedAt } of await migrationStatus(db, "migrations"))
 *   console.log(name, appliedAt ?? "pending");
 */
export function migrationStatus(
  database: DatabaseOrUrl,
  folder: string,
): Promise<MigrationStatus[]> {
  return withClient(database, EXAMPLE, (db) => readStatus(db, folder));
}

async function readStatus(db: Database, path: string): Promise<MigrationStatus[]> {
  const folder = await readMigrations(path);
  const plan = new Plan(folder, await readHistory(db));
  const { applied } = plan.history;
  const files = new Map([...plan.records].map(([migration, record]) => [record, migration]));
  const adopted = [...files.keys()].filter((record) => !applied.includes(record));
  const past = [...adopted, ...applied].map((record): MigrationStatus => {
    const [migration, { name, appliedAt }] = [files.get(record), record];
    if (
      migration === undefined ||
      (migration.tool?.kind === "drizzle-journal" && migration.checksums.length === 0)
    )
      return { name, appliedAt, file: folder.ignored.has(name) ? "present" : "missing" };
    const file = plan.isChanged(migration) ? "changed" : "present";
    return { name: migration.name, appliedAt, file };
  });
  const pending = plan.pending.map((migration): MigrationStatus => {
    const isRefused = migration.refusal !== null || plan.originalOf(migration) !== null;
    return { name: migration.name, appliedAt: null, file: isRefused ? "refused" : "present" };
  });
  return [...past, ...pending];
}

/** Writes a plan's updates to the history. Returns false if the plan is out of date. */
async function record(db: Database, plan: Plan): Promise<boolean> {
  const updates = plan.updates();
  return updates.length === 0 || write(db, plan.history.applied.length, updates, null);
}

/**
 * Runs a migration and the statements that update the history as one script. Returns false, having
 * changed nothing, if another client has come first, so that the history does not have `rowCount`
 * rows.
 */
async function write(
  db: Database,
  rowCount: number,
  records: readonly string[],
  script: MigrationScript | null,
): Promise<boolean> {
  const guard = `SELECT json(iif(count(*) = ${rowCount}, '0', 'malformed')) FROM ${TABLE}`;
  const guards = [CREATE, guard];
  const own = (await script?.build(db.with({ consistency: "linearizable" }))) ?? [];
  try {
    // The records come last, so that they do not set last_insert_rowid() for the migration.
    await db.exec(joined([...guards, ...own, ...records]));
    return true;
  } catch (error) {
    if (!isStatementError(error)) throw error;
    const isGuard = error.statementIndex === guards.indexOf(guard);
    if (isGuard && error.message === "malformed JSON") return false;
    throw script?.located(error, guards.length) ?? error;
  }
}
