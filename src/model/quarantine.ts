/**
 * Why a database is out of service on a node, and the errors that its callers get
 * (docs/decisions/repair.md#quarantine).
 */

import { isStagingName, MAIN } from "./databases.ts";
import { BalsaError } from "./errors.ts";
import { DIRECTORY, SHARD_MARK } from "./moves.ts";
import { runbookOf } from "./problems.ts";

export interface Fault {
  /**
   * - `failed`: the file cannot be used, possibly only for a while, or it crashes the writer.
   * - `corrupt`: SQLite has found corruption.
   * - `changed`: another program has changed the file.
   * - `diverged`: an entry had other effects here than on its leader. Either node may be the wrong
   *   one.
   * - `outvoted`: the cluster has chosen the content of other nodes.
   */
  readonly cause: "failed" | "corrupt" | "changed" | "diverged" | "outvoted";
  /** The details, for an operator. They may quote SQL. */
  readonly reason: string;
  /** With `corrupt`: whether a page fails its checksum, which no statement can cause. */
  readonly isPageDamage?: boolean | undefined;
  /** With `changed`: whether its WAL is damaged, so that the file cannot be accepted. */
  readonly isWalDamage?: boolean | undefined;
  /** With `diverged`: the entry, and its effects on this node. */
  readonly mismatch?:
    | { readonly index: number; readonly digest: number; readonly detail: string }
    | undefined;
  /**
   * With `outvoted` by a content check: the only nodes whose content may be taken. By default, it
   * can come from any healthy node.
   */
  readonly sources?: readonly number[] | undefined;
  /** With `outvoted`: whether the content was chosen without a majority. */
  readonly isDisputed?: boolean | undefined;
}

export interface QuarantineRequest extends Fault {
  readonly id: number;
  /** The request is ignored if the file has been repaired since this generation (`CatalogRow`). */
  readonly generation?: number | undefined;
  /** How the database has just crashed the writer, possibly while it was quarantined already. */
  readonly crash?: string;
}

export interface Quarantine extends QuarantineRequest {
  readonly name: string;
  readonly generation: number;
}

type BrokenDatabase = Pick<Quarantine, "name" | "cause" | "isPageDamage" | "isWalDamage">;

/** Why a copied database is quarantined on a node that has missed the transfer of its image. */
export const NOT_RECEIVED = "this node has not received its file";

/**
 * Builds the error of a node whose copy is out of service. With `fault`, it asks that node to
 * quarantine the database.
 */
export function databaseRepairing(name: string, fault?: QuarantineRequest): BalsaError {
  const message = `this node's copy of database "${name}" is out of service until it has been repaired; see balsa status`;
  const facts = { database: name, ...(fault && { fault: JSON.stringify(fault) }) };
  return new BalsaError("DATABASE_REPAIRING", message, { facts });
}

/** Builds the error for a file that cannot be copied, because a page fails its checksum. */
export function databaseDamaged(name: string, reason: string): BalsaError {
  const message =
    `this node's copy of database "${name}" is damaged: ${reason}. ` +
    `Use another node's copy, or restore the database (${runbookOf("DATABASE_BROKEN")})`;
  return new BalsaError("DATABASE_REPAIRING", message, { facts: { database: name } });
}

/**
 * Builds the error for a database without a usable copy. It omits the fault's reason, which may
 * quote another user's SQL.
 */
export function databaseBroken(broken: BrokenDatabase): BalsaError {
  const { name, cause, isWalDamage } = broken;
  const why =
    cause === "changed" && isWalDamage !== true
      ? "another program has changed its file and no node has an unchanged copy"
      : "no node has a usable copy";
  const others =
    name === DIRECTORY || name === SHARD_MARK
      ? "all shards depend on it"
      : "other databases are not affected";
  const message =
    `database "${name}" is out of service, because ${why}; ${others}. ` +
    `An administrator can ${remedyOf(broken)} (${runbookOf("DATABASE_BROKEN")})`;
  return new BalsaError("DATABASE_BROKEN", message, { facts: { database: name } });
}

export function remedyOf({ name, cause, isPageDamage, isWalDamage }: BrokenDatabase): string {
  if (isWalDamage === true) return "restore the database from a backup";
  if (isPageDamage === true)
    return (
      `restore the database from a backup, or run balsa database repair ${name} --ignore-checksums ` +
      "to accept values that may be wrong"
    );
  const effect = cause === "changed" ? " to accept the file as it is" : "";
  const repair = `run balsa database repair ${name}${effect}`;
  if (name === DIRECTORY || name === SHARD_MARK)
    return `${repair}, or rebuild the database with balsa shards replace on the first shard`;
  if (isStagingName(name)) return `${repair}, or repeat the import or move that uses the database`;
  return `${repair}, or export, restore or ${name === MAIN ? "replace" : "drop"} the database`;
}
