/** Resolves an adapter's argument to a client, connecting first if the argument is a URL. */

import { BalsaError } from "../../model/errors.ts";
import { connect, type Database } from "../database/database.ts";
import { isUrl } from "../options/url.ts";

/**
 * A client from `connect`, or a connection URL. As in `connect`, `undefined` type-checks but is
 * rejected at runtime.
 */
export type DatabaseOrUrl = Database | string | URL | undefined;

/**
 * @param example a correct call to show in the error message
 * @throws BalsaError INVALID_ARGUMENT for anything other than a client or a valid URL
 */
export function toDatabase(given: DatabaseOrUrl | null, example: string): Database {
  if (isUrl(given)) return connect(given);
  const isView = typeof given?.with === "function";
  if (isView && typeof given.prepare === "function") return given;
  // Drizzle, Knex and Kysely have a `with` method too.
  const hint = isView
    ? "; instead of an ORM, pass the client that it uses, such as Drizzle's orm.$client"
    : "";
  const message = `a URL or a client from connect() is required, as in ${example}${hint}`;
  throw new BalsaError("INVALID_ARGUMENT", message);
}

/** Calls the function with the client, and closes it afterwards if it was opened for a URL. */
export async function withClient<T>(
  given: DatabaseOrUrl,
  example: string,
  use: (db: Database) => Promise<T>,
): Promise<T> {
  const db = toDatabase(given, example);
  try {
    return await use(db);
  } finally {
    if (db !== given) await db.close();
  }
}
