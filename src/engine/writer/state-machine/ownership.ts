/**
 * Decides which databases this cluster owns: every change to the catalog passes through here
 * (docs/decisions/databases.md#shards).
 *
 * Invariant: at most one cluster owns a database. The source releases it only while it has been
 * frozen without a break, and the target activates it only with the secret that the release
 * reveals.
 */

import {
  type DatabaseLimits,
  databaseProtected,
  type TrustChanges,
} from "../../../model/database-limits.ts";
import { databaseOfUser } from "../../../model/database-tokens.ts";
import {
  CATALOG,
  checkDatabaseName,
  databaseExists,
  databaseNameOf,
  isStagingName,
  MAIN,
  noSuchDatabase,
  otherDatabase,
} from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import {
  copyName,
  type MoveRecord,
  moveError,
  needsAllShards,
  SHARD_MARK,
} from "../../../model/moves.ts";
import { invariant, unreachable } from "../../../std/invariant.ts";
import { checkChangeSize, isUploadOf, ticketOf } from "../../../wire/catalog-codec.ts";
import type {
  CatalogAction,
  CatalogChange,
  Move,
  WriteContext,
} from "../../../wire/generated/messages.ts";
import type { Catalog } from "../../shared/tables/catalog.ts";
import type { MoveTable } from "../../shared/tables/move-table.ts";
import type { TokenTable } from "../../shared/tables/token-table.ts";
import type { OpenDatabases } from "../files/open-databases.ts";
import type { CatalogChanges } from "./catalog-changes.ts";

export interface OwnershipParts {
  readonly databases: Pick<OpenDatabases, "rename" | "quarantines">;
  readonly changes: CatalogChanges;
  readonly catalog: Pick<
    Catalog,
    "byName" | "byId" | "identityOf" | "hidden" | "limits" | "images"
  >;
  readonly moves: MoveTable;
  readonly tokens: Pick<TokenTable, "replaceAll">;
}

export class Ownership {
  readonly #parts: OwnershipParts;
  /** The databases that are leaving, by name. Every write to a database consults this. */
  readonly #leaving: Map<string, MoveRecord>;

  constructor(parts: OwnershipParts) {
    this.#parts = parts;
    this.#leaving = new Map(parts.moves.leaving().map((record) => [record.name, record]));
  }

  isFrozen(name: string, timeMs: number): boolean {
    return timeMs < (this.#leaving.get(name)?.frozenUntilMs ?? 0);
  }

  /** @throws BalsaError DATABASE_FROZEN */
  requireThawed(name: string, timeMs: number): void {
    const record = this.#leaving.get(name);
    if (record !== undefined && timeMs < record.frozenUntilMs) throw moveError(record);
  }

  /** @throws BalsaError if a change to the database or its tokens would be lost in a move */
  requireUnmoved(name: string, timeMs: number): void {
    const { moves } = this.#parts;
    this.requireThawed(name, timeMs);
    if (!this.#has(name) && moves.of(name).length > 0) throw moves.missing(name);
  }

  /** Returns the limits that apply to a write. */
  limitsOf(write: WriteContext): DatabaseLimits {
    const isToken = databaseOfUser(write.user) !== null;
    return this.#parts.catalog.limits.inEffect(databaseNameOf(write), isToken);
  }

  /**
   * Records that a database's token has changed its schema. The catalog's transaction must be open.
   */
  distrust(id: number): void {
    const { catalog } = this.#parts;
    catalog.limits.distrust(catalog.byId(id)?.name ?? MAIN);
  }

  takeTrustChanges(): TrustChanges | null {
    return this.#parts.catalog.limits.takeTrustChanges();
  }

  /**
   * Turns a request into the action to log, on the leader.
   * @returns null for an activation without an effect, which any writer of the database can send
   * @throws BalsaError if the change is not possible
   */
  plan(change: CatalogChange, context: WriteContext): CatalogAction | null {
    const { changes } = this.#parts;
    checkChangeSize(change);
    const { verb, name, move, identity } = change;
    const loadsFile = verb === "create" || verb === "replace" || move?.step === "receive";
    if (change.image !== undefined && !loadsFile)
      throw new BalsaError("INVALID_ARGUMENT", "only a change that loads a file has an image");
    if (verb === "repair") {
      const { id = 0, rebuiltIndex } = this.#parts.catalog.byName(name) ?? {};
      return { change: { verb, name }, id, rebuiltIndex };
    }
    const present = verb === "create" ? undefined : this.#parts.catalog.identityOf(name);
    if (move === undefined && present !== undefined && present !== (identity ?? present))
      throw otherDatabase(name);
    if (verb === "limit") return this.#planLimits(change, context.timeMs);
    if ((verb === "move") !== (move !== undefined))
      throw new BalsaError("INVALID_ARGUMENT", "the field move belongs to the verb move");
    if (identity !== undefined && !/^[\w-]{1,64}$/.test(identity))
      throw new BalsaError("INVALID_ARGUMENT", 'an identity has 1 to 64 letters, digits and "-"');
    if (move === undefined) {
      if (present !== undefined && this.#parts.catalog.limits.inEffect(name).protected === true)
        throw databaseProtected(name);
      const isUnplaced = verb === "create" && change.placed !== true && !isStagingName(name);
      if (isUnplaced && this.#has(SHARD_MARK)) throw needsAllShards("create a database");
      // The directory has found the name free, so a copy that is arriving belongs to a dropped
      // database.
      const isFree =
        verb === "create" &&
        change.placed === true &&
        this.#parts.moves.of(name).every(({ state }) => state === "arriving");
      if (!isFree) this.requireUnmoved(name, context.timeMs);
      return changes.plan(change, context);
    }
    this.#check(checkDatabaseName(name), move, context.timeMs);
    if (move.step === "activate" && this.#find(name, move.ticket)?.state !== "arriving")
      return null;
    return { change, id: move.step === "receive" ? changes.plan(copyOf(change), context).id : 0 };
  }

  /** The entry has all of the new limits, so applying it needs no validation. */
  #planLimits({ verb, name, limits: change }: CatalogChange, timeMs: number): CatalogAction {
    this.requireUnmoved(name, timeMs);
    if (name !== CATALOG && !this.#has(name)) throw noSuchDatabase(name);
    const limits = this.#parts.catalog.limits.after(name, change);
    if (name === MAIN && limits.untrusted !== undefined)
      throw new BalsaError("INVALID_ARGUMENT", "only a named database can be untrusted");
    return { change: { verb, name, limits: JSON.stringify(limits) }, id: 0 };
  }

  /** Performs a planned action on the leader. */
  change(action: CatalogAction, timeMs: number): void {
    const file = fileActionOf(action);
    if (file !== null) this.#parts.changes.change(file);
    this.#record(action, timeMs);
  }

  /** Performs an action from the log. @returns the reason if that is not possible */
  apply(action: CatalogAction, timeMs: number): string | null {
    const { name = "", move } = action.change ?? {};
    try {
      if (move !== undefined) this.#check(name, move, timeMs);
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      return error.message;
    }
    const file = fileActionOf(action);
    const problem = file && this.#parts.changes.apply(file);
    if (problem === null) this.#record(action, timeMs);
    return problem;
  }

  #check(name: string, { step, ticket, secret, route }: Move, timeMs: number): void {
    const record = this.#find(name, ticket);
    const require = (isTrue: boolean, why: string) => {
      if (!isTrue) throw new BalsaError("REFUSED", `the move of "${name}" cannot continue: ${why}`);
    };
    require(/^[0-9a-f]{32}$/.test(ticket), "its ticket is malformed");
    if (step === "leave" || step === "receive")
      require(record === undefined && route !== undefined, "it needs a new ticket and a route");
    if (step === "release" || step === "activate")
      require(ticketOf(secret ?? "") === ticket, "the secret does not match its ticket");
    if (step === "freeze" || step === "release")
      require(record?.state === "leaving", "it was aborted, or another move has taken over");
    if (step === "release" || (step === "freeze" && record?.frozenUntilMs !== 0))
      require(timeMs <
        (record?.frozenUntilMs ?? 0), "writes have resumed; allow more time with --max-pause-ms");
    if (step === "reclaim")
      require(record !== undefined && this.#has(copyName(ticket)), "this cluster has no copy");
    if (step === "leave" && !this.#has(name)) throw this.#parts.moves.missing(name);
    if (step === "receive" && this.#has(name)) throw databaseExists(name);
  }

  #record({ change, id, rebuiltIndex }: CatalogAction, timeMs: number): void {
    const { name = "", move } = change ?? {};
    const { moves, databases, tokens } = this.#parts;
    if (change?.image !== undefined) {
      this.#parts.catalog.images.add(change.image, timeMs);
      databases.quarantines.listAgain();
    }
    if (rebuiltIndex !== undefined) return databases.quarantines.rebuilt(id, rebuiltIndex);
    if (change?.verb === "limit")
      return this.#parts.catalog.limits.set(name, JSON.parse(change.limits ?? "{}"));
    if (move === undefined) {
      // Any other change to a name aborts its moves. A new database does not inherit the tokens of
      // an arriving copy.
      if (change?.verb === "create") tokens.replaceAll(name, []);
      if (change?.verb === "create" && change.readOnly === true)
        this.#parts.catalog.limits.set(name, { readOnly: true });
      if (change?.verb === "drop") this.#dropUploads(name);
      else if (change?.untrusted === true) this.#parts.catalog.limits.distrust(name);
      return this.#removeAll(name);
    }
    const { step, ticket, route, secret = null, pauseMs = 0 } = move;
    const fresh = route && {
      ticket,
      name,
      route,
      timeMs,
      frozenUntilMs: 0,
      secret: null,
      state: null,
    };
    const record = this.#find(name, ticket) ?? fresh;
    // The steps that end a move can be repeated.
    if (record === undefined) return;
    switch (step) {
      case "leave":
        this.#removeAll(name);
        return this.#put({ ...record, state: "leaving" });
      case "freeze":
        return this.#put({ ...record, state: "leaving", frozenUntilMs: timeMs + pauseMs });
      case "receive":
        moves.put({ ...record, state: "arriving" }, move.tokens);
        // The database's own clients must be able to authenticate in order to activate it.
        return tokens.replaceAll(name, move.tokens);
      case "release":
        databases.rename(name, copyName(ticket));
        return this.#put({ ...record, state: "left", secret });
      case "activate":
        if (record.state === "arriving" && this.#has(copyName(ticket))) this.#own(record);
        return;
      case "redirect":
        if (record.state === "left" && route !== undefined) moves.put({ ...record, route });
        return;
      case "reclaim":
        if (record.state === "left" || record.state === "arriving") this.#own(record);
        return;
      case "cancel":
        if (record.state === "leaving" || record.state === "arriving") this.#remove(record);
        return;
      case "forget":
        if (record.state === "left") this.#remove(record);
        return;
      default:
        unreachable(step);
    }
  }

  /** Drops what interrupted forks, imports, restores and moves of a database have left behind. */
  #dropUploads(database: string): void {
    const { catalog, changes } = this.#parts;
    for (const { name, id } of catalog.hidden())
      if (isUploadOf(database, name)) changes.change({ change: { verb: "drop", name }, id });
  }

  /** Gives a hidden copy its name. The database's other records and copies are then obsolete. */
  #own(record: MoveRecord): void {
    const { moves, databases, tokens } = this.#parts;
    const { name, ticket, state } = record;
    invariant(!this.#has(name), "a database that is arriving or has left is not in the catalog");
    if (state === "arriving") tokens.replaceAll(name, moves.tokensOf(record));
    databases.rename(copyName(ticket), name);
    this.#removeAll(name);
    if (state === "arriving") moves.put({ ...record, state: "arrived" });
  }

  #put(record: MoveRecord): void {
    this.#parts.moves.put(record);
    if (record.state === "leaving") this.#leaving.set(record.name, record);
    else this.#leaving.delete(record.name);
  }

  #removeAll(name: string): void {
    for (const record of this.#parts.moves.of(name)) this.#remove(record);
  }

  #remove(record: MoveRecord): void {
    const { moves, changes, tokens } = this.#parts;
    const [name, copy] = [record.name, copyName(record.ticket)];
    moves.remove(record);
    this.#leaving.delete(name);
    if (this.#has(copy)) changes.change({ change: { verb: "drop", name: copy }, id: 0 });
    if (!this.#has(name) && moves.of(name).length === 0) tokens.replaceAll(name, []);
  }

  #find(name: string, ticket: string): MoveRecord | undefined {
    return this.#parts.moves.of(name).find((record) => record.ticket === ticket);
  }

  #has(name: string): boolean {
    return this.#parts.catalog.byName(name) !== undefined;
  }
}

/** Returns the part of an action that creates or drops a file, if any. */
function fileActionOf({ change, id }: CatalogAction): CatalogAction | null {
  if (change?.verb === "repair" || change?.verb === "limit") return null;
  if (change?.move === undefined) return { change, id };
  return change.move.step === "receive" ? { change: copyOf(change), id } : null;
}

/** Returns the change that loads the target's hidden copy. */
function copyOf(change: CatalogChange): CatalogChange {
  return { staging: "", ...change, verb: "create", name: copyName(change.move?.ticket ?? "") };
}
