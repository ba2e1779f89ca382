/** The limits that an administrator sets for a database (docs/decisions/databases.md#limits). */

import { DATABASE_TOKEN_MS } from "./database-tokens.ts";
import { CATALOG, isDatabaseName, isStagingName, MAIN } from "./databases.ts";
import { BalsaError } from "./errors.ts";
import { checkNames } from "./option-names.ts";

/**
 * The limits of a database, or the cluster's defaults for named databases. A limit that is not set
 * is absent.
 */
export interface DatabaseLimits {
  /**
   * Maximum size of the pages in use. Without it, the database's tokens may fill a quarter of the
   * available disk space.
   */
  readonly maxBytes?: number;
  /**
   * How long one write, or the statements of one transaction, may run. The cluster's default
   * applies only to the database's tokens and to an untrusted database, and is 1,000 unless it is
   * set.
   */
  readonly writeMs?: number;
  /** Whether SQL that writes is refused. */
  readonly readOnly?: boolean;
  /** Whether dropping the database and replacing its content are refused. */
  readonly protected?: boolean;
  /**
   * Whether every user's requests get the limits of the database's tokens, because its triggers and
   * views may be hostile. Unless it is set or has a default, it becomes true when such a token
   * changes the schema. A fork inherits true.
   */
  readonly untrusted?: boolean;
}

/** A change to `DatabaseLimits`. Null removes a limit, and an absent one stays as it is. */
export type DatabaseLimitsChange = {
  readonly [name in keyof DatabaseLimits]?: DatabaseLimits[name] | null | undefined;
};

/** The size, state, limits and recent load of a database. */
export interface DatabaseStatus {
  readonly name: string;
  /**
   * The size of its files on the node that responded. It includes the WAL and free pages, which
   * `maxBytes` does not count.
   */
  readonly bytes: number;
  /** It is `out-of-service` if the node that responded has quarantined its copy. */
  readonly state: "ok" | "read-only" | "moving" | "out-of-service";
  /** The limits that apply to all users, including the defaults. */
  readonly limits: DatabaseLimits;
  /**
   * The rates over the last 30 to 60 seconds, on all nodes that are reachable. A transaction counts
   * once.
   */
  readonly readsPerSecond: number;
  readonly writesPerSecond: number;
}

export const NO_LIMITS: DatabaseLimits = {};
/** The change that removes all limits. */
export const REMOVE_LIMITS = {
  maxBytes: null,
  writeMs: null,
  readOnly: null,
  protected: null,
  untrusted: null,
};

const NAMES = Object.keys(REMOVE_LIMITS) as (keyof DatabaseLimits)[];
const MAXIMUMS = { maxBytes: Number.MAX_SAFE_INTEGER, writeMs: 86_400_000 };

/**
 * Applies a change. The keys of the result are in a fixed order.
 * @throws BalsaError INVALID_ARGUMENT
 */
export function withLimits(limits: DatabaseLimits, change: DatabaseLimitsChange): DatabaseLimits {
  checkNames("limits", change, NAMES);
  const entries = NAMES.flatMap((name) => {
    const value = change[name] === undefined ? limits[name] : change[name];
    if (value === undefined || value === null) return [];
    const max = name === "maxBytes" || name === "writeMs" ? MAXIMUMS[name] : null;
    const isValid =
      max === null
        ? typeof value === "boolean"
        : Number.isInteger(value) && +value >= 1 && +value <= max;
    if (isValid) return [[name, value]];
    const expected = max === null ? "true, false" : `an integer from 1 to ${max},`;
    throw new BalsaError("INVALID_ARGUMENT", `${name} must be ${expected} or null`, {
      facts: { option: name },
    });
  });
  return Object.fromEntries(entries);
}

/**
 * Returns the limits that apply to a user in a database or, with `isToken`, to the database's own
 * tokens.
 */
export function limitsInEffect(
  name: string,
  own: DatabaseLimits,
  defaults: DatabaseLimits,
  isToken = false,
): DatabaseLimits {
  // The hidden copy of a moving database only carries its limits.
  if (isStagingName(name)) return NO_LIMITS;
  if (name === MAIN) return own;
  const { writeMs = DATABASE_TOKEN_MS, ...common } = defaults;
  const limits = { ...common, ...own };
  return isToken || limits.untrusted === true ? { writeMs, ...limits } : limits;
}

/**
 * The values of `untrusted` that have changed, by database or "*". Null means that a value was
 * removed.
 */
export interface TrustChanges {
  /** Whether these are all values. */
  readonly isComplete: boolean;
  readonly values: readonly (readonly [name: string, untrusted: boolean | null])[];
}

/** A node's copy of the `untrusted` values in its catalog. */
export class UntrustedDatabases {
  readonly #values = new Map<string, boolean>();

  update({ isComplete, values }: TrustChanges): void {
    if (isComplete) this.#values.clear();
    for (const [name, value] of values) {
      if (value === null) this.#values.delete(name);
      else this.#values.set(name, value);
    }
  }

  has(name: string): boolean {
    if (this.#values.size === 0 || name === MAIN || !isDatabaseName(name)) return false;
    return this.#values.get(name) ?? this.#values.get(CATALOG) ?? false;
  }
}

export function databaseProtected(name: string): BalsaError {
  const advice = `to drop or replace it, first run balsa database limit ${name} --protected off`;
  const facts = { database: name, limit: "protected" };
  return new BalsaError("REFUSED", `the database "${name}" is protected: ${advice}`, { facts });
}
