/** The names and limits of a cluster's databases, and the errors about them. */

import { showValue } from "../std/secrets.ts";
import { BalsaError, type Failure, toFailure } from "./errors.ts";

/** The default database. It always exists. */
export const MAIN = "main";
/** The id of main. Each replacement of its content takes the next id below `FIRST_NAMED_ID`. */
export const MAIN_ID = 1;
export const FIRST_NAMED_ID = 2 ** 20;
/** Stands for the catalog where a database's id is expected. */
export const CATALOG_ID = 0;
/** The database of catalog changes and their sessions. No SQL runs on it. */
export const CATALOG = "*";
/**
 * A named database, the id of its file, and an index at or after its last write, which is null
 * while it is quarantined.
 */
export type DatabaseVersion = readonly [name: string, id: number, index: number | null];
export const DATABASES_MAX = 10_000;
/**
 * A database with this prefix is hidden. A *staging database* stands for a file that is being
 * loaded, and has the parts of a small one in the table `STAGING_TABLE`.
 */
export const STAGING_PREFIX = "_";
export const STAGING_TABLE = "part";
/** A larger file is sent as an image, beside the log. */
export const LOGGED_FILE_BYTES_MAX = 4 * 1024 * 1024;
/** The leader drops an upload that has had no write for this long, because its client has died. */
export const UPLOAD_IDLE_MS_MAX = 120_000;
/** Matches the tables and views that blobs, jobs, migrations and the console add to a database. */
export const LIBRARY_TABLE =
  /^db_(blob(_chunk|_content|_value)?|job(_schedule|_pattern)?|migration|console_load)$/;

/**
 * SQLite's error if a foreign key references the blob tables before the client has created them.
 */
export const NO_BLOB_TABLES = "no such table: main.db_blob";

const NAME = /^[a-z0-9][a-z0-9_-]{0,62}$/;

export function isDatabaseName(name: unknown): name is string {
  return typeof name === "string" && NAME.test(name);
}

/**
 * @returns the name
 * @throws BalsaError INVALID_ARGUMENT unless it is a valid name for a database
 */
export function checkDatabaseName(name: unknown): string {
  if (isDatabaseName(name)) return name;
  throw invalidName(name);
}

function invalidName(name: unknown): BalsaError {
  const rule =
    'use 1 to 63 lowercase letters, digits, "_" and "-", and begin with a letter or digit';
  const what = typeof name === "string" ? showValue(name) : `a value of type ${typeof name}`;
  const facts = { option: "database" };
  return new BalsaError("INVALID_ARGUMENT", `${what} is not a database name: ${rule}`, { facts });
}

export function isStagingName(name: string): boolean {
  return name.startsWith(STAGING_PREFIX) && isDatabaseName(name.slice(STAGING_PREFIX.length));
}

/** Whether a name is that of a staging database from `uploadName`. */
export function isUploadName(name: string): boolean {
  return /^_\d+-/.test(name);
}

/**
 * Checks the `database` field of a request on arrival, because no memory limit counts it.
 * @returns null if it is valid
 */
export function nameFailure(name: string | undefined): Failure | null {
  const isValid =
    name === undefined || name === CATALOG || isStagingName(name) || isDatabaseName(name);
  return isValid ? null : toFailure(invalidName(name));
}

export function databaseExists(name: string): BalsaError {
  const message = `the database "${name}" already exists: choose another name, or drop it first`;
  return new BalsaError("DATABASE_EXISTS", message, { facts: { database: name } });
}

/**
 * Builds the error for a change that was meant for an earlier or later database with the same name.
 */
export function otherDatabase(name: string): BalsaError {
  const message =
    `the name "${name}" has been reused, and belongs to a different database on this cluster: ` +
    "to restore the other one, give it a free name with --as";
  return new BalsaError("REFUSED", message, { facts: { database: name } });
}

/** Whether a request that has this `database` field is for the default database. */
export function isMain(name: string | undefined): name is undefined | typeof MAIN {
  return name === undefined || name === MAIN;
}

export function isMainId(id: number): boolean {
  return id >= MAIN_ID && id < FIRST_NAMED_ID;
}

/** Returns the name of the database that a call with these options uses. */
export function databaseNameOf(options: {
  readonly writeOptions?: { readonly database?: string | undefined } | undefined;
}): string {
  return options.writeOptions?.database ?? MAIN;
}

/**
 * Builds the error for a name that is not in the catalog.
 * @throws BalsaError INVALID_ARGUMENT if the name is invalid
 */
export function noSuchDatabase(name: string): BalsaError {
  if (!isStagingName(name)) checkDatabaseName(name);
  const message = `there is no database "${name}": check the name, or ask an administrator to create it`;
  return new BalsaError("NO_SUCH_DATABASE", message, { facts: { database: name } });
}

/**
 * @throws BalsaError INVALID_ARGUMENT unless the transaction runs in the database that holds `what`
 */
export function checkSameDatabase(what: string, database: string, ofTransaction: string): void {
  if (ofTransaction === database) return;
  const message =
    `${what} is in database "${database}", but the transaction is in "${ofTransaction}": ` +
    "a transaction cannot span databases, so use the same database for both";
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "tx" } });
}

/** Takes the place of the name in the `tableKey` of a watch that covers all named databases. */
export const ALL_DATABASES = "";

/**
 * Returns the key under which changes to a table of a named database are reported. Without a table,
 * it stands for all.
 */
export function tableKey(database: string, table?: string): string {
  return table === undefined ? `${database}\0` : `${database}\0\0${table}`;
}

/**
 * Splits a `tableKey` into its database and its key for `ALL_DATABASES`. Returns null for a table
 * of main.
 */
export function splitTableKey(key: string): readonly [database: string, sharedKey: string] | null {
  const at = key.indexOf("\0");
  return at === -1 ? null : [key.slice(0, at), ALL_DATABASES + key.slice(at)];
}

/** Reports a change by another program. */
export function modifiedExternally(what: string, path = "catalog.db"): string {
  return `${path} was modified externally: ${what}`;
}
