/**
 * Rechecks a write's role and token, which may be revoked while the request is waiting or its
 * transaction is open.
 */

import { databaseOfUser, outsideDatabase } from "../../../model/database-tokens.ts";
import { isStagingName } from "../../../model/databases.ts";
import { type Failure, failure } from "../../../model/errors.ts";
import {
  ANONYMOUS,
  includesRole,
  isExpired,
  permissionDenied,
  roleOf,
  userOfToken,
} from "../../../model/users.ts";
import type { ExecuteJob } from "../../../ports/engine.ts";
import { isActivation, isCatalogChange } from "../../../wire/catalog-codec.ts";
import type { ReplicatedDatabase } from "./replicated-database.ts";

const TOKEN_ENDED = failure(
  "UNAUTHENTICATED",
  "the token was removed or expired while the request waited",
);

/** Returns null if the job may run. */
export function denialOf(
  job: ExecuteJob,
  catalog: Pick<ReplicatedDatabase, "settings" | "tokens">,
): Failure | null {
  const { user, token, action, timeMs, writeOptions } = job;
  if (user === ANONYMOUS) return null;
  const isAdmin =
    action.kind === "setting" ||
    (action.kind === "batch" && isCatalogChange(action.batch) && !activatesOwnDatabase(job)) ||
    isStagingName(writeOptions?.database ?? "");
  const needed = isAdmin ? "admin" : "write";
  const { users } = catalog.settings;
  const role = roleOf(users, user);
  if (role !== null) {
    if (token !== undefined && userOfToken(users, token, timeMs) !== user) return TOKEN_ENDED;
    return includesRole(role, needed) ? null : permissionDenied(user, needed);
  }
  const database = databaseOfUser(user);
  if (database === null) return permissionDenied(user, needed);
  const own = catalog.tokens.find(token ?? "");
  if (own?.database !== database || isExpired(own, timeMs)) return TOKEN_ENDED;
  if (isAdmin || writeOptions?.database !== database) return outsideDatabase(database);
  return own.role === "write" ? null : permissionDenied(user, needed);
}

/**
 * Whether a client is completing the move of the database that it writes to. It may make no other
 * catalog change.
 */
export function activatesOwnDatabase({ action, session, writeOptions }: ExecuteJob): boolean {
  if (session !== 0 || action.kind !== "batch" || writeOptions?.foreignKeys !== undefined)
    return false;
  return isActivation(action.batch, writeOptions?.database ?? "");
}
