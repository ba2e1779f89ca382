/**
 * Runs migrations in one transaction, and rolls it back.
 *
 * A transaction cannot switch foreign keys on or off. They are therefore on, which also suits the
 * table rebuilds of Drizzle and Prisma, unless a migration turns out to need them off.
 */

import type { Database, Transaction } from "../../client/index.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { CHECK_ORPHANS } from "../../model/pragma.ts";
import { quoteName } from "../../model/tokenizer.ts";
import type { Migration } from "./migration-files.ts";
import { isStatementError, joined, keysAdvice, type MigrationScript } from "./script.ts";
import { temporaryObjects } from "./statements.ts";

const UNDO = new Error("undo");

/**
 * @param isBeforeRun whether a real run follows, which a result that may be wrong must not prevent
 * @throws the error that running the migrations would throw
 */
export async function dryRun(
  db: Database,
  pending: readonly MigrationScript[],
  deadlineMs: number,
  totalMs: number,
  isBeforeRun = false,
): Promise<void> {
  const [hasKeys] = (await db.prepare("PRAGMA foreign_keys").raw().get()) ?? [];
  const passed = new Set<Migration>();
  const needsKeys = pending.some((each) => each.keys === "on");
  const run = async (tx: Transaction, foreignKeys: boolean) => {
    // Without its cascades, a right migration leaves orphans.
    const checksOrphans = hasKeys && (foreignKeys || !needsKeys || !isBeforeRun);
    for (const script of pending) {
      const { migration } = script;
      const keys = foreignKeys && hasKeys ? script.keys : "on";
      if (keys === "off") throw UNDO;
      await tx.exec(joined(await script.build(tx))).catch((error) => {
        if (!isStatementError(error)) throw error;
        throw keys === "either" ? UNDO : script.located(error, 0);
      });
      const error = checksOrphans ? await checkKeys(tx) : null;
      if (error !== null && !passed.has(migration)) {
        if (error instanceof SqlError) throw orphanError(migration);
        // With foreign keys off, a file may replace a parent table.
        if (keys === "either" && migration.keysDoubt === null) throw UNDO;
        throw new BalsaError(error.code, `${migration.path}: ${error.message}`);
      }
      await endRequest(tx, migration);
      passed.add(migration);
    }
    throw UNDO;
  };
  for (const foreignKeys of [true, false]) {
    if (passed.size === pending.length) return;
    if (!foreignKeys && needsKeys && !isBeforeRun)
      warnInexact((pending[passed.size] as MigrationScript).migration);
    const options = {
      locking: "database",
      foreignKeys,
      deadlineMs,
      totalMs,
      // Parsing a large migration can take seconds.
      idleMs: totalMs,
      longRunning: true,
    } as const;
    const outcome = await db.transaction((tx) => run(tx, foreignKeys), options).catch((e) => e);
    if (outcome !== UNDO) throw outcome;
  }
}

function warnInexact({ path }: Migration): void {
  const message =
    `${path} fails or deletes rows with foreign keys on, so this dry run turns them off ` +
    `for all pending migrations, and its result may differ from a real run`;
  process.emitWarning(message, { type: "BalsaWarning", code: "BALSA_INEXACT_DRY_RUN" });
}

/** Ends what would end with the migration's own transaction. */
async function endRequest(tx: Transaction, { sql }: Migration): Promise<void> {
  for (const { type, name } of temporaryObjects(sql))
    await tx.exec(`DROP ${type} IF EXISTS ${quoteName(name)}`);
  if (/defer_foreign_keys/i.test(sql)) await tx.exec("PRAGMA defer_foreign_keys = OFF");
}

/** Returns the error that a commit would now have because of foreign keys, or null. */
async function checkKeys(tx: Transaction): Promise<SqlError | BalsaError | null> {
  try {
    await tx.exec(`PRAGMA ${CHECK_ORPHANS}`);
    return null;
  } catch (error) {
    if (isStatementError(error)) return error;
    throw error;
  }
}

function orphanError(migration: Migration): SqlError {
  const code = "SQLITE_CONSTRAINT_FOREIGNKEY";
  const message = `${migration.path}: FOREIGN KEY constraint failed: the migration leaves additional rows without a parent`;
  return new SqlError(code, message + keysAdvice(migration, code));
}
