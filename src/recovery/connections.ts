/** Connects to the running cluster for one step of an operation. */

import { ClusterAdmin, type ConnectOptions, connect, type Database } from "../client/index.ts";

/** Client options whose endpoints and deadline have been decided. */
export interface ClusterConnection extends ConnectOptions {
  readonly endpoints: readonly string[];
  readonly deadlineMs: number;
}

export async function askAdmin<T>(
  connection: ConnectOptions,
  ask: (admin: ClusterAdmin) => Promise<T>,
): Promise<T> {
  const admin = new ClusterAdmin(connection);
  try {
    return await ask(admin);
  } finally {
    admin.close();
  }
}

export async function askDatabase<T>(
  connection: ConnectOptions,
  ask: (db: Database) => Promise<T>,
  open = connect,
): Promise<T> {
  const db = open(connection);
  try {
    return await ask(db);
  } finally {
    await db.close({ deadlineMs: 0 });
  }
}
