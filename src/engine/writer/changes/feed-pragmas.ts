/** Executes the pragmas that control a database's change feed (docs/guides/changes.md). */

import type { Database } from "better-sqlite3";
import { ALL_TABLES, FEED_PRAGMAS, notFollowed } from "../../../model/changes.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { Pragma } from "../../../model/pragma.ts";
import { foldCase } from "../../../model/tokenizer.ts";
import { type FeedSettings, type FeedTables, NEW_FEED } from "../../shared/changes/feed-tables.ts";
import { listTables } from "../../shared/changes/followed-table.ts";

/** Unless the pragma only expires changes, the caller must then update the capture. */
export function runFeedPragma(
  database: Database,
  feed: FeedTables,
  pragma: Pragma,
  nowMs: number,
): void {
  const { name, value } = pragma;
  if (value === null)
    throw new BalsaError("REFUSED", `PRAGMA ${name} needs a value: see docs/guides/changes.md`);
  const settings = feed.settings();
  if (name === FEED_PRAGMAS.follow) {
    if (value !== ALL_TABLES) requireOrdinary(database, value);
    const next = withTable(settings ?? NEW_FEED, value, true);
    return settings === null ? feed.create(next, String(nowMs)) : feed.configure(next);
  }
  if (name === FEED_PRAGMAS.unfollow) {
    if (settings === null) return;
    return value === ALL_TABLES ? feed.drop() : feed.configure(withTable(settings, value, false));
  }
  const amount = /^\d{1,15}$/.test(value) ? Number(value) : null;
  if (amount === null) throw new BalsaError("REFUSED", `PRAGMA ${name} needs a whole number`);
  if (name === FEED_PRAGMAS.expire) {
    if (settings !== null) feed.expire(nowMs - settings.retentionMs, amount);
  } else if (settings === null) throw notFollowed();
  else if (name === FEED_PRAGMAS.retentionMs) feed.configure({ ...settings, retentionMs: amount });
  else feed.configure({ ...settings, retentionBytes: amount });
}

function withTable(settings: FeedSettings, table: string, isFollowed: boolean): FeedSettings {
  const { followsAll, names } = settings;
  if (table === ALL_TABLES)
    return followsAll ? settings : { ...settings, followsAll: true, names: [] };
  const others = names.filter((name) => name !== foldCase(table));
  return { ...settings, names: isFollowed === followsAll ? others : [...others, foldCase(table)] };
}

function requireOrdinary(database: Database, table: string): void {
  const found = listTables(database).get(foldCase(table));
  if (found?.isVirtual === false) return;
  const why =
    found === undefined
      ? "there is no such table: create it first, or follow the tables of a view"
      : "it is a virtual table or part of one: follow the table that it is filled from";
  const message = `the change feed cannot follow "${table}", because ${why}`;
  throw new BalsaError("REFUSED", message, { facts: { table } });
}

export function needsUpgrade(): BalsaError {
  const message =
    "a member of release 0.4.0 cannot record changes: finish the upgrade of this cluster first";
  return new BalsaError("REFUSED", message);
}
