/**
 * Notifies live queries when their tables may have changed (docs/decisions/reads.md#live-queries).
 * The node remembers the last index at which each table changed, so a change just before a watch
 * arrives is not missed.
 */

import { ALL_DATABASES, isMain, splitTableKey, tableKey } from "../../model/databases.ts";
import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import type { Environment } from "../../ports/environment.ts";
import type { WatchCall, WatchSink } from "../../ports/node-service.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import { CONFIRM_MS } from "./read-gate.ts";

export interface WatchesParts {
  readonly id: NodeId;
  readonly environment: Pick<Environment, "defer" | "monotonicMs">;
  readonly gate: { ageMs(): number };
  readonly driver: {
    readonly readable: LogIndex;
    reportTables(isOn: boolean): void;
    recordRead(isStale: boolean): unknown;
  };
  /** Returns the error to reject reads with, or null if this node is serving reads. */
  refuseRead(): Failure | null;
}

/** Maximum number of watches that one user can have waiting on a node. */
const WATCHES_MAX = 10_000;
/**
 * A watch with more tables, or more characters in their names, waits for any change instead. This
 * bounds its memory.
 */
const TABLES_MAX = 16;
const NAMES_LENGTH_MAX = 512;
/**
 * The node forgets which tables have changed when their names exceed this length, because tables
 * can be dropped.
 */
const CHANGED_LENGTH_MAX = 1_000_000;
/**
 * How long the writer keeps reporting tables after the last watch, whose client is probably running
 * its query.
 */
const LINGER_MS = 10_000;
/** A node whose data was last confirmed longer ago than this may be cut off from the changes. */
const AGE_MS_MAX = 3 * CONFIRM_MS;

const BEHIND = failure(
  "UNAVAILABLE",
  "this node cannot confirm that it is receiving changes; try another node",
);
const TOO_MANY = toFailure(
  limitExceeded("watches", WATCHES_MAX, "the number of this user's watches", "end some of them"),
);

/** The key of the watches that wait for any change. */
const ANY = null;

interface Waiting {
  readonly keys: readonly (string | typeof ANY)[];
  readonly after: LogIndex;
  readonly addedAtMs: number;
  readonly user: string;
  readonly sink: WatchSink;
}

/**
 * Returns the keys that a watch waits for. A named database reports the table "" with every change.
 */
function keysOf(tables: readonly string[] | null, database: string | undefined): Waiting["keys"] {
  if (isMain(database)) return tables ?? [ANY];
  return [tableKey(database), ...(tables ?? [""]).map((table) => tableKey(database, table))];
}

export class Watches {
  readonly #parts: WatchesParts;
  readonly #waiting = new Set<Waiting>();
  readonly #byTable = new Map<string | typeof ANY, Set<Waiting>>();
  readonly #countByUser = new Map<string, number>();
  /** The last index at which each table may have changed, if that is later than `#allChangedAt`. */
  readonly #changedAt = new Map<string | typeof ANY, LogIndex>();
  /** The same for each database, by the keys of the watches that cover all databases. */
  readonly #databasesChangedAt = new Map<string | typeof ANY, Map<string, LogIndex>>();
  #changedLength = 0;
  #allChangedAt: LogIndex = 0;
  #watchedAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: WatchesParts) {
    this.#parts = parts;
  }

  /** The number of waiting watches. */
  get size(): number {
    return this.#waiting.size;
  }

  add(call: WatchCall, sink: WatchSink): { cancel(): void } {
    const { tables, after, user } = call;
    const database = call.allDatabases === true ? ALL_DATABASES : call.database;
    const { environment, refuseRead } = this.#parts;
    const isListed =
      tables.length > 0 && tables.length <= TABLES_MAX && tables.join().length <= NAMES_LENGTH_MAX;
    const keys = keysOf(isListed ? [...new Set(tables)] : null, database);
    const watch = { keys, after, addedAtMs: environment.monotonicMs(), user, sink };
    const count = this.#countByUser.get(user) ?? 0;
    const refusal = refuseRead() ?? (count >= WATCHES_MAX ? TOO_MANY : null);
    this.#countByUser.set(user, count + 1);
    this.#waiting.add(watch);
    for (const key of watch.keys) {
      this.#byTable.set(key, (this.#byTable.get(key) ?? new Set<Waiting>()).add(watch));
    }
    this.#keepActive();
    environment.defer(() => (refusal === null ? this.#check(watch) : this.#fail(watch, refusal)));
    return { cancel: () => void this.#remove(watch) };
  }

  /**
   * Records that readers can see the entries up to `index`, which changed `tables`, or any table if
   * that is null.
   */
  applied(index: LogIndex, tables: readonly string[] | null): void {
    // A repair can move the database back to an earlier index.
    const at = Math.max(index, this.#changedAt.get(ANY) ?? this.#allChangedAt);
    if (tables === null || this.#changedLength > CHANGED_LENGTH_MAX) {
      this.#allChangedAt = at;
      this.#changedLength = 0;
      if (this.#changedAt.size > 0) this.#changedAt.clear();
      if (this.#databasesChangedAt.size > 0) this.#databasesChangedAt.clear();
      for (const watch of this.#waiting) if (at > watch.after) this.#notify(watch, at);
      return;
    }
    for (const key of [...tables, ...this.#recordDatabases(tables, at), ANY]) {
      if (!this.#changedAt.has(key)) this.#changedLength += key?.length ?? 0;
      this.#changedAt.set(key, at);
      for (const watch of this.#byTable.get(key) ?? [])
        if (at > watch.after) this.#notify(watch, at);
    }
  }

  /** Records the changes for the watches that cover all databases, and returns their keys. */
  #recordDatabases(tables: readonly string[], at: LogIndex): Set<string> {
    const keys = new Set<string>();
    for (const table of tables) {
      const split = splitTableKey(table);
      if (split === null) continue;
      const [database, key] = split;
      const databases = this.#databasesChangedAt.get(key) ?? new Map<string, LogIndex>();
      this.#databasesChangedAt.set(key, databases.set(database, at));
      keys.add(key);
    }
    return keys;
  }

  /** See `WatchSink.changed`. */
  #changedDatabases({ keys, after }: Waiting): string[] {
    if (after < this.#allChangedAt) return [];
    const names = new Set<string>();
    for (const key of keys)
      for (const [name, at] of this.#databasesChangedAt.get(key) ?? [])
        if (at > after) names.add(name);
    return [...names];
  }

  /**
   * Called periodically. Rejects the watches if this node might miss a change, so that their
   * clients try another node.
   */
  sweep(): void {
    const { environment, gate, driver, refuseRead } = this.#parts;
    if (this.#waiting.size > 0) {
      this.#keepActive();
      const refusal = refuseRead() ?? (gate.ageMs() > AGE_MS_MAX ? BEHIND : null);
      if (refusal !== null) this.abandon(refusal);
      else this.#rejectAhead();
    } else if (environment.monotonicMs() - this.#watchedAtMs > LINGER_MS)
      driver.reportTables(false);
  }

  /** Rejects all watches. */
  abandon(why: Failure): void {
    for (const watch of [...this.#waiting]) this.#fail(watch, why);
  }

  /**
   * Rejects watches whose index this node should have reached by now. Every commit would visit them
   * without ending them.
   */
  #rejectAhead(): void {
    const { environment, driver } = this.#parts;
    const overdueAtMs = environment.monotonicMs() - AGE_MS_MAX;
    const { readable } = driver;
    for (const watch of this.#waiting)
      if (watch.after > readable && watch.addedAtMs < overdueAtMs) this.#fail(watch, BEHIND);
  }

  /** A watch counts as a read, because a node without reads defers its SQLite commits. */
  #keepActive(): void {
    const { environment, driver } = this.#parts;
    this.#watchedAtMs = environment.monotonicMs();
    driver.reportTables(true);
    driver.recordRead(true);
  }

  #check(watch: Waiting): void {
    const index = Math.max(
      ...watch.keys.map((key) => this.#changedAt.get(key) ?? this.#allChangedAt),
    );
    if (index > watch.after) this.#notify(watch, index);
  }

  #notify(watch: Waiting, index: LogIndex): void {
    if (!this.#remove(watch)) return;
    watch.sink.changed({ node: this.#parts.id, index, lagMs: -1 }, this.#changedDatabases(watch));
  }

  #fail(watch: Waiting, why: Failure): void {
    if (this.#remove(watch)) watch.sink.failed(why);
  }

  /** @returns false if the watch has already ended */
  #remove(watch: Waiting): boolean {
    if (!this.#waiting.delete(watch)) return false;
    for (const key of watch.keys) {
      const watches = this.#byTable.get(key);
      watches?.delete(watch);
      if (watches?.size === 0) this.#byTable.delete(key);
    }
    const count = (this.#countByUser.get(watch.user) ?? 1) - 1;
    if (count === 0) this.#countByUser.delete(watch.user);
    else this.#countByUser.set(watch.user, count);
    return true;
  }
}
