/**
 * The process that scans the entire database, so that its content can be compared across nodes.
 *
 * It opens the file, waits for `open`, and reads everything in one transaction, table by table.
 */

import { setPriority } from "node:os";
import Database from "better-sqlite3";
import type { SnapshotDigests } from "../../ports/snapshot.ts";
import { messageOf } from "../../std/error-message.ts";
import { loadExtensions } from "../extension/extension-files.ts";
import { ChildChannel } from "../ipc/child-channel.ts";
import { type ChildArguments, encodeJson, FROM_DIGEST, TO_DIGEST } from "../ipc/pipe-messages.ts";
import {
  digestsOf,
  readTables,
  SCHEMA_NAME,
  type TableContent,
  unreadable,
} from "./content-digest.ts";
import { findDamage } from "./find-damage.ts";

const BUSY_TIMEOUT_MS = 1_000;
/** The interval between progress messages. */
const PROGRESS_MS = 500;
/** Maximum number of integrity check lines to report. */
const DAMAGE_LINES_MAX = 100;
/** The process runs at low priority, so that it does not take CPU time from the node and its writer. */
const NICE = 10;

/** Computes the digest and exits. With `deep`, it also runs SQLite's integrity check. */
export function runDigestTask(given: ChildArguments, path: string, deep: boolean): never {
  let mayOpen = false;
  const channel = new ChildChannel((type) => {
    if (type === TO_DIGEST.open) mayOpen = true;
  });
  try {
    channel.startWatchdog();
    const database = new Database(path, { readonly: true, timeout: BUSY_TIMEOUT_MS });
    loadExtensions(database, given.extensions);
    channel.send(FROM_DIGEST.ready, 0);
    while (!mayOpen) channel.receive();
    database.exec("BEGIN");
    const at = readIndex(database);
    channel.send(FROM_DIGEST.opened, 0, encodeJson(at));
    channel.flush();
    setPriority(NICE);
    const digests: SnapshotDigests = { ...digestsOf(readAll(database, channel)), index: at.index };
    if (deep) check(database, channel);
    return channel.end(FROM_DIGEST.done, 0, encodeJson(digests));
  } catch (error) {
    return channel.end(FROM_DIGEST.fault, 0, Buffer.from(messageOf(error)));
  }
}

function readIndex(database: Database.Database): { index: number; term: number } {
  const found = database
    .prepare<unknown[], { index: number; term: number }>(
      `SELECT applied_index AS "index", applied_term AS term FROM main.balsa_meta`,
    )
    .get();
  if (found === undefined) throw new Error("balsa_meta is empty: this is not a Balsa database");
  return found;
}

function readAll(database: Database.Database, channel: ChildChannel): TableContent[] {
  const tables: TableContent[] = [];
  const add = (table: TableContent) => {
    tables.push(table);
    channel.send(FROM_DIGEST.table, 0, encodeJson(table));
    channel.flushIfDue();
  };
  let reportedMs = performance.now();
  const progress = (table: string, rows: number) => {
    const nowMs = performance.now();
    if (nowMs - reportedMs < PROGRESS_MS) return;
    reportedMs = nowMs;
    channel.send(FROM_DIGEST.progress, 0, encodeJson({ table, rows }));
    channel.flush();
  };
  try {
    for (const table of readTables(database, { beneath: true, progress })) add(table);
  } catch (error) {
    add(unreadable(SCHEMA_NAME, error));
  }
  return tables;
}

function check(database: Database.Database, channel: ChildChannel): void {
  let left = DAMAGE_LINES_MAX;
  for (const line of findDamage(database, "integrity_check")) {
    channel.send(FROM_DIGEST.damage, 0, Buffer.from(line));
    left -= 1;
    if (left === 0) return;
  }
}
