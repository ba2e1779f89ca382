/**
 * The package's entry "balsa/migrate": applies migrations, each once, and all of it or nothing.
 *
 * A migration and the row that records it are one script, and so one log entry. If two instances of an app run the same one, the
 * script of the second finds that row and fails. So there is no lock that could stay locked.
 */

import type { Database, Transaction } from "../client/index.ts";
import { type DatabaseOrUrl, withClient } from "../client/to-database.ts";
import { controlOf } from "../model/control-statement.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import { placedStatements, quoteText, splitStatements } from "../model/tokenizer.ts";
import { type Migration, readMigrations } from "./migration-files.ts";

export interface MigrateOptions {
  /** Time limit for each migration, in milliseconds. Default 60,000. The nodes have a limit too (`--write-deadline-ms`). */
  readonly deadlineMs?: number | undefined;
  /** Called after each migration that this call has applied. */
  readonly onApplied?: ((name: string) => void) | undefined;
}

export interface MigrationStatus {
  readonly name: string;
  /** ISO 8601; null: it is pending. */
  readonly appliedAt: string | null;
  /** `missing`: it was applied, and the folder has no such file. `changed`: its statements are not those that were applied. */
  readonly file: "present" | "missing" | "changed";
}

interface Applied {
  readonly name: string;
  readonly checksum: string;
  readonly appliedAt: string;
}

const EXAMPLE = 'migrate("balsa://127.0.0.1:4001", "migrations")';
const TABLE = "db_migration";
const CREATE = `CREATE TABLE IF NOT EXISTS ${TABLE}(
     name TEXT PRIMARY KEY NOT NULL, checksum TEXT NOT NULL, applied_at TEXT NOT NULL)`;
const NOW = "strftime('%Y-%m-%dT%H:%M:%SZ', 'now')";
const DEADLINE_MS = 60_000;
/** What Drizzle and Prisma have applied, for example to a file before `balsa import`. */
const FOREIGN = [
  "SELECT hash, created_at AS at FROM __drizzle_migrations ORDER BY created_at",
  `SELECT checksum AS hash, finished_at AS at FROM _prisma_migrations
     WHERE finished_at IS NOT NULL AND rolled_back_at IS NULL ORDER BY finished_at`,
];

/**
 * Applies all migrations in the folder that the database does not have yet, in the order of their names. Call it when the app
 * starts: if several instances do, one applies them, and the others wait.
 *
 * `PRAGMA foreign_keys` in a file applies as in `db.exec`. A migration that leaves new rows without a parent fails.
 *
 * @param database a client, or a connection URL for a client that is closed at the end; the same in the other functions
 * @returns the names of those that this call has applied
 * @throws SqlError with the file and line of a statement that failed: nothing of its migration took effect. BalsaError
 * INVALID_ARGUMENT if the folder cannot be read, a file has changed since it was applied, or a new one has no statement.
 */
export function migrate(
  database: DatabaseOrUrl,
  folder: string,
  options: MigrateOptions = {},
): Promise<string[]> {
  return withClient(database, EXAMPLE, (db) => applyPending(db, folder, options));
}

async function applyPending(
  db: Database,
  folder: string,
  { deadlineMs = DEADLINE_MS, onApplied = () => {} }: MigrateOptions,
): Promise<string[]> {
  const migrations = await readMigrations(folder);
  const foreign = await readForeign(db, migrations, await readApplied(db));
  const records = foreign.map((each) => recordOf(each, "INSERT OR IGNORE"));
  if (records.length > 0) await db.exec([CREATE, ...records].map(terminated).join(""));
  const done: string[] = [];
  for (;;) {
    const [next] = pendingOf(migrations, await readApplied(db));
    if (next === undefined) break;
    if (!(await apply(db.with({ deadlineMs }), next))) continue;
    done.push(next.name);
    onApplied(next.name);
  }
  // With `node.db`, this waits until the node also has the migrations that another instance has applied.
  await db.ready({ deadlineMs });
  return done;
}

/**
 * Runs all pending migrations in one transaction and undoes them. Other writes wait meanwhile.
 * Foreign keys are off throughout if one of them turns them off.
 *
 * @returns their names @throws as `migrate`
 */
export function tryMigrations(
  database: DatabaseOrUrl,
  folder: string,
  { deadlineMs = DEADLINE_MS }: Pick<MigrateOptions, "deadlineMs"> = {},
): Promise<string[]> {
  return withClient(database, EXAMPLE, (db) => tryPending(db, folder, deadlineMs));
}

async function tryPending(db: Database, folder: string, deadlineMs: number): Promise<string[]> {
  const migrations = await readMigrations(folder);
  const pending = pendingOf(migrations, await readAll(db, migrations));
  if (pending.length === 0) return [];
  const [hasKeys] = (await db.prepare("PRAGMA foreign_keys").raw().get()) ?? [];
  const undo = new Error("undo");
  const run = async (tx: Transaction) => {
    for (const migration of pending) {
      const before = hasKeys ? await countOrphans(tx) : Number.POSITIVE_INFINITY;
      await tx.exec(migration.sql).catch((error) => {
        throw isOfStatement(error) ? placed(error, migration, 0) : error;
      });
      if (hasKeys && (await countOrphans(tx)) > before) throw leavesOrphans(migration);
    }
    throw undo;
  };
  const totalMs = deadlineMs * pending.length;
  // The pragma has no effect in a transaction.
  const foreignKeys = !pending.some(turnsKeysOff);
  await db
    .transaction(run, { locking: "pessimistic", foreignKeys, deadlineMs, totalMs })
    .catch((error) => {
      if (error !== undo) throw error;
    });
  return pending.map(({ name }) => name);
}

function turnsKeysOff({ sql }: Migration): boolean {
  return splitStatements(sql).some(({ text }) => {
    const control = controlOf(text);
    return control.kind === "keys" && control.isOff;
  });
}

/** Rows without a parent. A key that does not fit the columns of its parent counts as one. */
async function countOrphans(tx: Transaction): Promise<number> {
  const check = tx.prepare("SELECT count(*) FROM pragma_foreign_key_check").raw();
  try {
    return Number((await check.get())?.[0]);
  } catch (error) {
    if (error instanceof SqlError) return 1;
    throw error;
  }
}

function leavesOrphans({ path }: Migration): SqlError {
  const message = `${path}: FOREIGN KEY constraint failed: it leaves more rows without a parent than there were`;
  return new SqlError("SQLITE_CONSTRAINT_FOREIGNKEY", message);
}

/** Records all pending migrations as applied without running them. @returns their names @throws as `migrate` */
export function recordMigrations(database: DatabaseOrUrl, folder: string): Promise<string[]> {
  return withClient(database, EXAMPLE, (db) => recordPending(db, folder));
}

async function recordPending(db: Database, folder: string): Promise<string[]> {
  const pending = pendingOf(await readMigrations(folder), await readApplied(db));
  const records = pending.map((migration) => terminated(recordOf(migration)));
  if (records.length > 0) await db.exec([terminated(CREATE), ...records].join(""));
  return pending.map(({ name }) => name);
}

/** Those that were applied, and then the others of the folder, each in their order. @throws BalsaError INVALID_ARGUMENT */
export function migrationStatus(
  database: DatabaseOrUrl,
  folder: string,
): Promise<MigrationStatus[]> {
  return withClient(database, EXAMPLE, (db) => readStatus(db, folder));
}

async function readStatus(db: Database, folder: string): Promise<MigrationStatus[]> {
  const migrations = new Map((await readMigrations(folder)).map((each) => [each.name, each]));
  const applied = await readAll(db, [...migrations.values()]);
  const names = [...new Set([...applied.keys(), ...migrations.keys()])];
  return names.map((name) => {
    const [file, record] = [migrations.get(name), applied.get(name)];
    const isChanged = record !== undefined && file !== undefined && !isSame(file, record);
    return {
      name,
      appliedAt: record?.appliedAt ?? null,
      file: file === undefined ? "missing" : isChanged ? "changed" : "present",
    };
  });
}

type AppliedByName = ReadonlyMap<string, Applied>;

async function readApplied(db: Database): Promise<AppliedByName> {
  const text = `SELECT name, checksum, applied_at AS appliedAt FROM ${TABLE} ORDER BY rowid`;
  return new Map((await readTable<Applied>(db, text)).map((row) => [row.name, row]));
}

/** Also those that other tools have applied. */
async function readAll(db: Database, migrations: readonly Migration[]): Promise<AppliedByName> {
  const applied = await readApplied(db);
  const foreign = await readForeign(db, migrations, applied);
  return new Map([...foreign.map((each) => [each.name, each] as const), ...applied]);
}

/** The migrations that Drizzle or Prisma has applied, and this module does not know yet. */
async function readForeign(
  db: Database,
  migrations: readonly Migration[],
  applied: AppliedByName,
): Promise<Applied[]> {
  if (migrations.every(({ name }) => applied.has(name))) return [];
  const tables = await Promise.all(FOREIGN.map((text) => readTable<ForeignRow>(db, text)));
  const rows = tables.flat();
  return migrations.flatMap(({ name, checksum, fileHash }) => {
    // Two files may have the same content, so each row counts once, also for those that are known.
    const at = rows.findIndex(({ hash }) => hash === fileHash);
    const [row] = at < 0 ? [] : rows.splice(at, 1);
    if (row === undefined || applied.has(name)) return [];
    const appliedAt = new Date(row.at).toISOString().replace(/\.\d+/, "");
    return { name, checksum, appliedAt };
  });
}

interface ForeignRow {
  readonly hash: string;
  /** In milliseconds, or as text. */
  readonly at: number | string;
}

/** Returns no rows if the table does not exist. */
async function readTable<R extends object>(db: Database, sql: string): Promise<R[]> {
  try {
    return await db.with({ raw: false, consistency: "linearizable" }).prepare<R>(sql).all();
  } catch (error) {
    if (error instanceof SqlError && error.message.startsWith("no such table: ")) return [];
    throw error;
  }
}

function isSame(migration: Migration, applied: Applied): boolean {
  return migration.checksum === applied.checksum;
}

/** @throws BalsaError INVALID_ARGUMENT if the file of an applied migration has changed, or that of a pending one is empty */
function pendingOf(migrations: readonly Migration[], applied: AppliedByName): Migration[] {
  return migrations.filter((migration) => {
    const record = applied.get(migration.name);
    if (record === undefined && migration.isUnwritten) {
      const message = `${migration.path} has no SQL statement: write the migration, or delete the file`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    if (record === undefined) return true;
    if (isSame(migration, record)) return false;
    const message =
      `${migration.path} has changed since it was applied at ${record.appliedAt}: ` +
      "restore it, and put the change into a new migration";
    throw new BalsaError("INVALID_ARGUMENT", message);
  });
}

/** False if another instance has applied it meanwhile. */
async function apply(db: Database, migration: Migration): Promise<boolean> {
  // A time is not JSON, so this query fails if the migration has a record.
  const guard = `SELECT json(applied_at) FROM ${TABLE} WHERE name = ${quoteText(migration.name)}`;
  const own = splitStatements(migration.sql).map(({ text }) => text);
  // The record comes last, so that it does not set last_insert_rowid() for the migration.
  // With OFF, the request counts orphans, and can run without keys if the migration needs that.
  const script = [CREATE, guard, ...own, "PRAGMA foreign_keys = OFF", recordOf(migration)];
  try {
    await db.exec(script.map(terminated).join(""));
    return true;
  } catch (error) {
    if (!isOfStatement(error)) throw error;
    if (error.statementIndex === script.indexOf(guard) && error.message === "malformed JSON")
      return false;
    throw placed(error, migration, script.indexOf(guard) + 1);
  }
}

/** @param migration one that is applied now, or was applied before */
function recordOf(migration: Migration | Applied, verb = "INSERT"): string {
  const { name, checksum } = migration;
  const at = "appliedAt" in migration ? `'${migration.appliedAt}'` : NOW;
  return `${verb} INTO ${TABLE} VALUES (${quoteText(name)}, '${checksum}', ${at})`;
}

/** The newline ends a comment at the end of the text. */
function terminated(sql: string): string {
  return `${sql}\n;`;
}

type StatementError = SqlError | BalsaError;

/** Whether a statement caused the error, not the cluster. */
function isOfStatement(error: unknown): error is StatementError {
  if (error instanceof SqlError) return true;
  return error instanceof BalsaError && ["REFUSED", "LIMIT_EXCEEDED"].includes(error.code);
}

/** The error with the file and line of its statement. `first`: position of the migration's first statement in the script. */
function placed(error: StatementError, { path, sql }: Migration, first: number): StatementError {
  const statementIndex = error.statementIndex - first;
  const start = [...placedStatements(sql)][statementIndex]?.start;
  const line = start === undefined ? "" : `:${sql.slice(0, start).split("\n").length}`;
  const message = `${path}${line}: ${error.message}`;
  if (error instanceof SqlError) return new SqlError(error.code, message, statementIndex);
  return new BalsaError(error.code, message, { facts: error.facts, statementIndex });
}
