/** Follows the feeds of many databases in one loop (docs/guides/changes.md#many-databases). */

import { type ChangeBatch, cursorLost, FEED_TABLE } from "../../model/changes.ts";
import { BalsaError } from "../../model/errors.ts";
import { checkNames } from "../../model/option-names.ts";
import type { Row } from "../../model/value.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import { onAbort } from "../call/on-abort.ts";
import type { Client } from "../core/client.ts";
import {
  CALL_NAMES,
  type CallOptions,
  inDatabase,
  invalid,
  resolveCallOptions,
} from "../options/options.ts";
import { isTransient, pause, untilStopped, type WatchOptions } from "../statement/watch.ts";
import { DatabaseChanges } from "./database-changes.ts";
import { Databases } from "./databases.ts";
import { type FeedPage, readPage } from "./feed-page.ts";

/** Options of `ChangeFeed.since`. */
export interface ChangesOptions extends CallOptions {
  /** With false, the loop ends when it has all changes so far. Defaults to true. */
  readonly wait?: boolean | undefined;
}

/** Options of `ChangeFeed.ofDatabases`. */
export interface DatabasesChangesOptions extends ChangesOptions {
  /** Follows only the databases whose names begin with this. */
  readonly prefix?: string | undefined;
  /** The saved cursor of each database. A database without one begins with its current rows. */
  readonly cursors?: Iterable<readonly [database: string, cursor: string]> | undefined;
  /**
   * Called if a database's cursor is lost, or the database is dropped. Discard its copy and its
   * cursor here; the loop then starts over with it. By default, the loop throws the error.
   */
  readonly onCursorLost?: ((database: string, error: BalsaError) => unknown) | undefined;
}

/** A batch of one of the databases that `ChangeFeed.ofDatabases` follows. */
export interface DatabaseChangeBatch<R = Row> extends ChangeBatch<R> {
  readonly database: string;
}

const CONCURRENT_READS = 8;
const [RETRY_MS, MISSES_MAX] = [50, 8];

export function followDatabases<R>(
  databases: Databases,
  given: DatabasesChangesOptions,
): AsyncIterableIterator<DatabaseChangeBatch<R>> {
  const { prefix = "", cursors, onCursorLost, wait, ...call } = given;
  checkNames("ofDatabases", call, ["prefix", "cursors", "onCursorLost", "wait", ...CALL_NAMES]);
  if (typeof prefix !== "string") throw invalid("prefix", "must be a string");
  if (cursors !== undefined && typeof cursors?.[Symbol.iterator] !== "function")
    throw invalid("cursors", "must be a Map, or an array of [database, cursor]");
  const [client, base] = Databases.partsOf(databases);
  return untilStopped(client, resolveCallOptions(base, call), (options) =>
    new AllFeeds(databases, client, options, given).batches(),
  ) as AsyncIterableIterator<DatabaseChangeBatch<R>>;
}

class AllFeeds {
  readonly #databases: Databases;
  readonly #client: Client;
  readonly #options: WatchOptions;
  readonly #given: DatabasesChangesOptions;
  readonly #cursors: Map<string, string>;
  /** The databases to read, in turn. */
  readonly #due: Set<string>;
  /** How often each database has not been found. */
  readonly #misses = new Map<string, number>();
  #failure: unknown = null;
  #wake = (): void => {};

  constructor(
    databases: Databases,
    client: Client,
    options: WatchOptions,
    given: DatabasesChangesOptions,
  ) {
    this.#databases = databases;
    this.#client = client;
    this.#options = options;
    this.#given = given;
    const { cursors = [], prefix = "" } = given;
    this.#cursors = new Map([...cursors].filter(([name]) => name.startsWith(prefix)));
    // No catalog lists a database that was dropped while the consumer was away.
    this.#due = new Set(this.#cursors.keys());
  }

  async *batches(): AsyncGenerator<DatabaseChangeBatch, void> {
    const { signal } = this.#options;
    const { prefix = "", wait = true } = this.#given;
    if (wait) this.#subscribe(prefix);
    else this.#add(await Databases.listAll(this.#databases, { prefix, signal }));
    for (;;) {
      signal.throwIfAborted();
      if (this.#failure !== null) throw this.#failure;
      if (this.#due.size > 0) yield* this.#readNext();
      else if (!wait) return;
      else {
        const { promise, resolve } = withResolvers<void>();
        this.#wake = resolve;
        await promise;
      }
    }
  }

  #subscribe(prefix: string): void {
    const { signal } = this.#options;
    onAbort(signal, () => this.#wake());
    void new DatabaseChanges(this.#databases, {
      table: FEED_TABLE,
      prefix,
      intervalMs: 0,
      signal,
      changed: (names) => this.#add(names),
      failed: (error) => {
        if (!isTransient(error)) this.#failure = error;
        this.#wake();
      },
    }).run();
  }

  #add(names: readonly string[]): void {
    for (const name of names) this.#due.add(name);
    this.#wake();
  }

  async *#readNext(): AsyncGenerator<DatabaseChangeBatch, void> {
    const reads: [string, Promise<FeedPage | null>][] = [];
    for (const name of this.#due) {
      if (reads.length === CONCURRENT_READS) break;
      this.#due.delete(name);
      const read = this.#read(name);
      read.catch(() => {});
      reads.push([name, read]);
    }
    for (const [database, read] of reads) {
      const page = await read.catch((error) => this.#startOver(database, error));
      if (page === null) continue;
      for (const batch of page.batches) {
        this.#options.signal.throwIfAborted();
        yield { database, ...batch };
      }
      this.#cursors.set(database, page.cursor);
      this.#misses.delete(database);
      if (!page.isLast) this.#due.add(database);
    }
  }

  /** Returns null for a database that has no feed, and never had one for this consumer. */
  async #read(name: string): Promise<FeedPage | null> {
    const cursor = this.#cursors.get(name) ?? null;
    const options = { ...inDatabase(this.#options, name), signal: this.#options.signal };
    try {
      return await readPage(this.#client, cursor, options);
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      const isGone = error.code === "NO_SUCH_DATABASE";
      if (cursor === null && isGone) this.#retry(name);
      if (cursor === null && (isGone || error.facts["reason"] === "notFollowed")) return null;
      throw isGone ? cursorLost("dropped") : error;
    }
  }

  /** A shard lists a new database before clients can find it there. */
  #retry(name: string): void {
    const attempts = (this.#misses.get(name) ?? 0) + 1;
    if (attempts > MISSES_MAX) return void this.#misses.delete(name);
    this.#misses.set(name, attempts);
    void pause(RETRY_MS * 2 ** attempts, this.#options.signal).then(() => this.#add([name]));
  }

  async #startOver(database: string, cause: unknown): Promise<null> {
    if (!(cause instanceof BalsaError)) throw cause;
    const facts = { ...cause.facts, database };
    const error = new BalsaError(cause.code, `${database}: ${cause.message}`, { facts, cause });
    const { onCursorLost } = this.#given;
    if (error.code !== "CURSOR_LOST" || onCursorLost === undefined) throw error;
    await onCursorLost(database, error);
    this.#cursors.delete(database);
    this.#due.add(database);
    return null;
  }
}
