/** API tokens that are limited to one named database (docs/decisions/security.md#users). */

import { type Failure, failure } from "./errors.ts";

export const DATABASE_ROLES = ["read", "write"] as const;
/** The role of a token that is limited to one database. */
export type DatabaseRole = (typeof DATABASE_ROLES)[number];

/** A token that is limited to one database. */
export interface DatabaseToken {
  /** The hex SHA-256 of the token. */
  readonly sha256: string;
  readonly database: string;
  readonly role: DatabaseRole;
  /** The expiry time in milliseconds since 1970, or 0 if the token never expires. */
  readonly expiresMs: number;
  /** When the token was added, by the leader's clock, or 0 if that is unknown. */
  readonly createdMs: number;
}

/** Maximum number of tokens per database. */
export const DATABASE_TOKENS_MAX = 8;
/**
 * How long a write or a transaction with such a token may hold the writer, which all databases
 * share.
 */
export const DATABASE_TOKEN_MS = 1_000;

/** No user's name contains a colon. */
const USER_PREFIX = "database:";

/**
 * Returns the user as which all tokens of a database act. They share its sessions and its part of
 * each limit.
 */
export function databaseUser(database: string): string {
  return USER_PREFIX + database;
}

/** Returns the database that a user is limited to, or null for an ordinary user. */
export function databaseOfUser(user: string): string | null {
  return user.startsWith(USER_PREFIX) ? user.slice(USER_PREFIX.length) : null;
}

/**
 * Builds the failure for a request outside a token's database. It does not depend on what was
 * requested.
 */
export function outsideDatabase(database: string): Failure {
  const advice = `connect to balsa://HOST/${database}, or use a user's token for other databases and for the cluster`;
  const message = `the token is limited to the database "${database}": ${advice}`;
  return failure("PERMISSION_DENIED", message, "not-applied", { database });
}

const UNTRUSTED =
  ". The limit applies to all users because the database is untrusted, which --untrusted off changes";

/**
 * Builds the failure for a write, or the statements of a transaction, that have exceeded their time
 * limit.
 */
export function writeTimeout(limitMs: number, isUntrusted = false): Failure {
  const limit = `a write or the statements of a transaction may run for ${limitMs} ms in this database (writeMs)`;
  const advice =
    "split the work, or ask an administrator to run balsa database limit NAME --write-ms MS";
  const message = `the write was stopped: ${limit}; ${advice}${isUntrusted ? UNTRUSTED : ""}`;
  const facts = { limit: "writeMs", value: `${limitMs}` };
  return failure("DEADLINE_EXCEEDED", message, "not-applied", facts);
}
