/** Keeps a copy of main from being mistaken for a backup of the whole cluster. */

import { Databases } from "../client/database/databases.ts";
import type { Database } from "../client/index.ts";
import { describeError, OperatorError } from "../model/operator.ts";

/** Describes a number of named databases, or returns null if there are none. */
export function namedText(count: number): string | null {
  return count === 0 ? null : `${count} named ${count === 1 ? "database" : "databases"}`;
}

/** Describes the databases other than main, or returns null if there are none. */
export async function othersIn({ databases }: Database): Promise<string | null> {
  if (await Databases.isOneShard(databases)) return "the named databases of all shards";
  return namedText((await databases.list()).length);
}

/**
 * Fails a command that has copied main by default, unless main is known to be the only database.
 * @param others see `othersIn`
 * @param advice how to copy those
 * @throws BalsaError REFUSED
 */
export async function requireOnlyMain(
  others: Promise<string | null> | string | null,
  advice: string,
): Promise<void> {
  const lacking = await Promise.resolve(others).catch(
    (error) => `any named databases, which cannot be listed (${describeError(error)})`,
  );
  if (lacking === null) return;
  const message = `main was copied, but not ${lacking}: ${advice}, or pass --database main if that is all you need`;
  throw new OperatorError("REFUSED", message);
}
