/** Gives each customer a database of its own. */

import { fileURLToPath } from "node:url";
import { type Database, findDatabaseError } from "balsa";
import { type DrizzleDatabase, drizzle } from "balsa/drizzle";
import { migrate, migrateAll } from "balsa/migrate";
import * as schema from "./schema.ts";

/** The prefix keeps requests, migrations and jobs away from the cluster's other databases. */
export const PREFIX = "customer-";

const MIGRATIONS = fileURLToPath(new URL("../migrations", import.meta.url));

export type Orm = DrizzleDatabase<typeof schema>;

/**
 * Returns Drizzle for one database. It shares the connections of `db`, so there is nothing to cache
 * or close.
 */
export function ormOf(db: Database, database: string): Orm {
  return drizzle(db.database(database), { schema });
}

/** Creates a customer's database. Calling it again completes an interrupted sign-up. */
export async function signUp(db: Database, database: string): Promise<void> {
  try {
    await db.databases.create(database);
  } catch (error) {
    if (findDatabaseError(error)?.code !== "DATABASE_EXISTS") throw error;
  }
  await migrate(db.database(database), MIGRATIONS);
}

/** Migrates all customers. A failure is only logged, so that the others are still served. */
export async function migrateCustomers(db: Database): Promise<void> {
  const { failed } = await migrateAll(db, MIGRATIONS, { prefix: PREFIX });
  for (const { database, error } of failed) console.error(`cannot migrate ${database}:`, error);
}
