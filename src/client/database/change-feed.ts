/** The change feed of one database (docs/guides/changes.md). */

import { traceCallers } from "../../model/caller-stack.ts";
import {
  ALL_TABLES,
  type ChangeBatch,
  FEED_PRAGMAS,
  FEED_TABLE,
  type FeedStatus,
  notFollowed,
  READ_FEED_STATUS,
} from "../../model/changes.ts";
import { checkNames } from "../../model/option-names.ts";
import { quoteText } from "../../model/tokenizer.ts";
import type { Row } from "../../model/value.ts";
import { encodeBatch } from "../../wire/statement-codec.ts";
import type { Client } from "../core/client.ts";
import {
  CALL_NAMES,
  type CallOptions,
  invalid,
  type ResolvedCallOptions,
  resolveCallOptions,
} from "../options/options.ts";
import { Statement } from "../statement/statement.ts";
import { pause, untilStopped, type WatchOptions, waitForChange } from "../statement/watch.ts";
import { observe } from "../tracking/diagnostics.ts";
import {
  type ChangesOptions,
  type DatabaseChangeBatch,
  type DatabasesChangesOptions,
  followDatabases,
} from "./all-feeds.ts";
import { Databases } from "./databases.ts";
import { readPage } from "./feed-page.ts";

/**
 * A consumer that has received this many transactions at once pauses, because each read makes the
 * nodes commit, and so costs the writers their group commit.
 */
const BUSY_BATCHES = 16;
const BUSY_PAUSE_MS = 50;

/** Options of `ChangeFeed.follow`. */
export interface FollowOptions extends CallOptions {
  /** How long changes are kept. A new feed keeps them for 7 days. */
  readonly retentionMs?: number | undefined;
  /** The size beyond which the oldest changes expire. For a new feed, it is 1 GiB. */
  readonly retentionBytes?: number | undefined;
}

/**
 * The committed changes of a database's followed tables, as returned by `db.changes`.
 *
 * @example
 * await db.changes.follow(["city"]);
 * for await (const { changes, cursor } of db.changes.since(null, { wait: false }))
 *   console.log(changes, cursor);
 */
export class ChangeFeed {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  /** @internal */
  constructor(client: Client, options: ResolvedCallOptions) {
    this.#client = client;
    this.#options = options;
  }

  /**
   * Records the changes of these tables from now on, in addition to those that are followed
   * already. Without a list, it follows every table, also those that are created later.
   *
   * @throws BalsaError REFUSED if a table does not exist or cannot be followed
   * @example
   * await db.changes.follow(["city"], { retentionMs: 86_400_000 });
   */
  async follow(tables?: readonly string[], given: FollowOptions = {}): Promise<void> {
    const { retentionMs, retentionBytes, ...options } = given;
    checkNames("follow", options, ["retentionMs", "retentionBytes", ...CALL_NAMES]);
    const statements = pragmasFor(FEED_PRAGMAS.follow, tables);
    for (const [name, value] of [
      ["retentionMs", retentionMs],
      ["retentionBytes", retentionBytes],
    ] as const) {
      if (value === undefined) continue;
      if (!Number.isSafeInteger(value) || value < 0) throw invalid(name, "must be a whole number");
      statements.push({ sql: `PRAGMA ${FEED_PRAGMAS[name]} = ${value}` });
    }
    await this.#write(statements, options);
  }

  /**
   * Stops following these tables. Without a list, it deletes the whole feed, and every cursor is
   * lost.
   *
   * @example
   * await db.changes.unfollow(["city"]);
   */
  async unfollow(tables?: readonly string[], options: CallOptions = {}): Promise<void> {
    await this.#write(pragmasFor(FEED_PRAGMAS.unfollow, tables), options);
  }

  /**
   * Returns what is followed, and the size of the feed.
   *
   * @example
   * const { tables, bytes } = await db.changes.status();
   */
  async status(options: CallOptions = {}): Promise<FeedStatus> {
    const call = resolveCallOptions(this.#options, { ...options, consistency: "linearizable" });
    const statement = new Statement(this.#client, READ_FEED_STATUS, call);
    return JSON.parse((await statement.pluck<string>().get()) ?? "");
  }

  /**
   * Returns the cursor after the latest change, for a consumer that needs no existing rows.
   *
   * @throws BalsaError REFUSED if the database follows no table
   * @example
   * const changes = db.changes.since(await db.changes.cursor());
   */
  async cursor(options: CallOptions = {}): Promise<string> {
    const { cursor } = await this.status(options);
    if (cursor === null) throw notFollowed();
    return cursor;
  }

  /**
   * Yields the changes after a cursor, one transaction at a time, and then waits for more. Without
   * a cursor, it begins with the current rows of the followed tables. It continues after a
   * failover, and ends when the client is closed.
   *
   * @throws BalsaError CURSOR_LOST if the feed no longer has all changes after the cursor;
   *   CANCELLED if the signal aborts
   * @example
   * for await (const { changes } of db.changes.since(await db.changes.cursor())) {
   *   for (const change of changes) if (change.operation === "insert") console.log(change.new);
   * }
   */
  since<R extends object = Row>(
    cursor?: string | null,
    { wait = true, ...given }: ChangesOptions = {},
  ): AsyncIterableIterator<ChangeBatch<R>> {
    checkNames("since", given, ["wait", ...CALL_NAMES]);
    if (typeof (cursor ?? "") !== "string") throw invalid("cursor", "must be a string");
    return untilStopped(this.#client, resolveCallOptions(this.#options, given), (options) =>
      this.#batches(cursor ?? null, wait, options),
    ) as AsyncIterableIterator<ChangeBatch<R>>;
  }

  async *#batches(cursor: string | null, wait: boolean, options: WatchOptions) {
    const client = this.#client;
    for (let page = await readPage(client, cursor, options); ; ) {
      // The node reads the next page while the caller handles this one.
      const next = page.isLast ? null : readPage(client, page.cursor, options);
      next?.catch(() => {});
      let count = 0;
      for (const batch of page.batches) {
        options.signal.throwIfAborted();
        count += 1;
        yield batch;
      }
      if (next === null && !wait) return;
      if (next === null && count >= BUSY_BATCHES) await pause(BUSY_PAUSE_MS, options.signal);
      else if (next === null)
        await waitForChange(client, options, { ...page, tables: [FEED_TABLE] });
      page = await (next ?? readPage(client, page.cursor, options));
    }
  }

  /**
   * Like `since`, for all databases with a prefix that follow a table, including later ones. Each
   * database has a cursor of its own.
   *
   * @throws BalsaError CURSOR_LOST, with the name in `facts.database`, unless `onCursorLost` is set
   * @example
   * const cursors = new Map<string, string>();
   * for await (const batch of db.changes.ofDatabases({ prefix: "shop-", cursors }))
   *   cursors.set(batch.database, batch.cursor);
   */
  ofDatabases<R extends object = Row>(
    options: DatabasesChangesOptions = {},
  ): AsyncIterableIterator<DatabaseChangeBatch<R>> {
    return followDatabases(new Databases(this.#client, this.#options), options);
  }

  async #write(statements: readonly { sql: string }[], options: CallOptions): Promise<void> {
    const client = this.#client;
    await observe(resolveCallOptions(this.#options, options), "batch", statements, (call) =>
      client.write(encodeBatch(statements, client.requestLimits, "stop"), call),
    );
  }
}

traceCallers(ChangeFeed);

function pragmasFor(pragma: string, tables: readonly string[] = [ALL_TABLES]): { sql: string }[] {
  if (!Array.isArray(tables) || tables.some((name) => typeof name !== "string"))
    throw invalid("tables", "must be an array of names");
  if (tables.length === 0) throw invalid("tables", "is empty: leave it out to mean every table");
  return tables.map((name) => ({ sql: `PRAGMA ${pragma}(${quoteText(name)})` }));
}
