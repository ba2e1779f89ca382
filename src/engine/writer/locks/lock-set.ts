/** Locks, and a set of them that is indexed by key and by owner. */

/**
 * A `row` lock is exclusive, and so is a `whole` lock on a table or the database. An `intent` lock
 * on a table or the database accompanies each lock on a part of it, and excludes only `whole`.
 */
export type LockMode = "row" | "whole" | "intent";

/** The key of the lock on the whole database. */
export const DATABASE = "\0database";

export interface Lock {
  readonly mode: LockMode;
  /** The table that the lock belongs to, or its key if it is not that of a single table. */
  readonly table: string;
  /** Reads exclude each other just like writes. This matters only in a deadlock. */
  readonly writes: boolean;
}

/** The locks that a request needs, by key. */
export type LockNeeds = ReadonlyMap<string, Lock>;

export class LockSet<Owner> {
  readonly #intents = new Map<string, Map<Owner, Lock>>();
  readonly #exclusive = new Map<string, Map<Owner, Lock>>();
  readonly #keys = new Map<Owner, Set<string>>();

  /** Returns the owner's strongest lock on a key. */
  get(owner: Owner, key: string): Lock | undefined {
    return this.#exclusive.get(key)?.get(owner) ?? this.#intents.get(key)?.get(owner);
  }

  /** Lists the locks of other owners that exclude one of this mode, oldest first. */
  conflicts(owner: Owner | undefined, key: string, mode: LockMode): [Owner, Lock][] {
    const intents = mode === "intent" ? undefined : this.#intents.get(key);
    const exclusive = this.#exclusive.get(key);
    if (intents === undefined && exclusive === undefined) return [];
    return [...(intents ?? []), ...(exclusive ?? [])].filter(([other]) => other !== owner);
  }

  /** Lists the owner's locks with their keys. */
  *of(owner: Owner): Iterable<[string, Lock]> {
    for (const key of this.#keys.get(owner) ?? []) yield [key, this.get(owner, key) as Lock];
  }

  hasAny(owner: Owner): boolean {
    return this.#keys.has(owner);
  }

  isUsed(key: string): boolean {
    return this.#intents.has(key) || this.#exclusive.has(key);
  }

  /** Adds a lock, or strengthens the one that the owner has on this key. */
  add(owner: Owner, key: string, added: Lock): void {
    const lock = combined(this.get(owner, key), added);
    const locks = lock.mode === "intent" ? this.#intents : this.#exclusive;
    if (lock.mode === "whole") remove(this.#intents, key, owner);
    if (locks.get(key)?.set(owner, lock) === undefined) locks.set(key, new Map([[owner, lock]]));
    if (this.#keys.get(owner)?.add(key) === undefined) this.#keys.set(owner, new Set([key]));
  }

  removeAll(owner: Owner): void {
    for (const key of this.#keys.get(owner) ?? []) {
      remove(this.#intents, key, owner);
      remove(this.#exclusive, key, owner);
    }
    this.#keys.delete(owner);
  }
}

/** Returns the lock that includes both. It is `one` itself if `added` adds nothing. */
export function combined(one: Lock | undefined, added: Lock): Lock {
  if (one === undefined) return added;
  const mode = one.mode === "intent" ? added.mode : one.mode;
  const writes = one.writes || added.writes;
  return mode === one.mode && writes === one.writes ? one : { mode, table: one.table, writes };
}

function remove<Owner>(all: Map<string, Map<Owner, Lock>>, key: string, owner: Owner): void {
  const locks = all.get(key);
  if (locks?.delete(owner) === true && locks.size === 0) all.delete(key);
}
