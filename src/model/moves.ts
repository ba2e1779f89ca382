/**
 * The names, records and errors of databases that move between clusters
 * (docs/decisions/databases.md#shards).
 */

import type { MoveRoute } from "../wire/generated/messages.ts";
import { BalsaError } from "./errors.ts";

/** The hidden database that lists the shards and their databases. It is on the first shard. */
export const DIRECTORY = "_shards";
/** The hidden database that marks a cluster as a shard (toolkit/shards/mark.ts). */
export const SHARD_MARK = "_shard";
export const REBUILDING_GUIDE = "docs/guides/shards.md#repair-the-directory";

const COPY_PREFIX = "_move-";

/** What one cluster knows about a move. */
export interface MoveRecord {
  readonly ticket: string;
  readonly name: string;
  /**
   * The source owns a database that is `leaving`. The target does not own one that is `arriving`.
   * `arrived` is a permanent receipt, without which the source keeps its copy.
   */
  readonly state: "leaving" | "left" | "arriving" | "arrived";
  readonly route: MoveRoute;
  /** The log time at which the source began the move, or the target received its copy. */
  readonly timeMs: number;
  /** The log time until which writes wait, or 0 if the database has not been frozen. */
  readonly frozenUntilMs: number;
  /** Null until the database has left. */
  readonly secret: string | null;
}

/**
 * Returns the hidden name of a moving database's file: on the target before the move, and on the
 * source after it.
 */
export function copyName(ticket: string): string {
  return COPY_PREFIX + ticket;
}

/** Whether a hidden database belongs in a restored cluster. Uploads and the `SHARD_MARK` do not. */
export function survivesRestore(name: string): boolean {
  return name === DIRECTORY || name.startsWith(COPY_PREFIX);
}

/** Builds the error for a request that a move keeps this cluster from serving. */
export function moveError({ name, state, route, secret }: MoveRecord): BalsaError {
  if (state !== "left") {
    const message = `the database "${name}" is moving to shard "${route.shard}"; if this lasts, see balsa shards status`;
    return new BalsaError("DATABASE_FROZEN", message, { facts: { database: name } });
  }
  const message = `the database "${name}" has moved to shard "${route.shard}": use the cluster at ${route.endpoints}`;
  const facts = { database: name, ...route, secret: secret ?? "" };
  return new BalsaError("DATABASE_MOVED", message, { facts });
}

/** Builds the error for something that would be wrong if it were done on one shard alone. */
export function needsAllShards(what: string): BalsaError {
  const advice = "connect to the first shard, with connectShards or the balsa command";
  return new BalsaError(
    "REFUSED",
    `this cluster is a shard, so it cannot ${what} on its own: ${advice}`,
  );
}
