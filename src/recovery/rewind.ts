/** Loads an earlier state of one database from the archive into the running cluster. */

import { dirname } from "node:path";
import type { Archive } from "../archive/archive.ts";
import type { RestoreTarget } from "../archive/coverage.ts";
import type { Restored } from "../archive/restore.ts";
import { findWrites, REPLACED_SQL } from "../archive/search.ts";
import { Databases } from "../client/database/databases.ts";
import type { Database } from "../client/index.ts";
import { extractDatabase } from "../engine/shared/copies/export-database.ts";
import { withDatabaseFile } from "../engine/shared/sqlite/database-file.ts";
import { isMarked } from "../engine/shared/sqlite/page-checksums.ts";
import { Catalog, catalogPath } from "../engine/shared/tables/catalog.ts";
import { addChecksumsIn } from "../engine/supervisor/children/add-checksums.ts";
import { withFileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { BalsaError } from "../model/errors.ts";
import { describeError, type OnEvent, type Operation, OperatorError } from "../model/operator.ts";
import type { ArchivedWrite } from "../wire/generated/messages.ts";
import { load } from "./load.ts";
import { ELSEWHERE, requireLocalSpace } from "./local-space.ts";
import { restorePast } from "./past-database.ts";
import { type CounterTask, keepCounters } from "./rewind-counters.ts";

export interface RewindTask extends CounterTask {
  /** The database that gets the content. */
  readonly to: string;
  /** Whether `to` exists, and loses its own content. Otherwise it is created, and is read-only. */
  readonly replace: boolean;
}

export async function rewindDatabase(
  db: Database,
  { to, replace, ...task }: RewindTask,
  operation: Operation,
): Promise<Restored> {
  const name = task.database;
  let [identity, isUntrusted]: [string | undefined, boolean] = [undefined, false];
  const into = {
    name: to,
    replace,
    isReadOnly: !replace,
    from: name,
    identity: () => identity,
    wasUntrusted: () => isUntrusted,
  };
  const pause = new WritePause(db, name, operation.onEvent);
  const loading = load(db, into, operation, async (path, expect) => {
    const beforeFetch = async (sizes: ReadonlyMap<string, number>) => {
      const total = [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
      await requireLocalSpace(dirname(path), total, ELSEWHERE);
      await expect(sizes.get(name) ?? 0);
    };
    const result = await restorePast({ ...task, beforeFetch }, path, operation);
    withDatabaseFile(catalogPath(path), {}, (file) => {
      const catalog = new Catalog(file);
      [identity, isUntrusted] = [
        catalog.identityOf(name),
        catalog.limits.stored(name).untrusted === true,
      ];
    });
    extractDatabase(path, name);
    const { extensions } = task;
    const { signal } = operation;
    if (isMarked(path) === false)
      await withFileWorker({ dir: dirname(path), extensions, signal, isScratch: true }, (worker) =>
        addChecksumsIn(worker, path),
      );
    const parts = { db, path, index: result.index, stopWrites: () => pause.begin(identity) };
    if (to === name) await keepCounters(task, parts, operation);
    return result;
  });
  return loading.finally(() => pause.end());
}

/** Makes a database read-only for a while. */
class WritePause {
  readonly #db: Database;
  readonly #name: string;
  readonly #onEvent: OnEvent;
  /** The limit to set at the end, or undefined if it has not been changed. */
  #former: false | null | undefined;

  constructor(db: Database, name: string, onEvent: OnEvent) {
    [this.#db, this.#name, this.#onEvent] = [db, name, onEvent];
  }

  /** @param identity that of the only database which the rewind may replace */
  async begin(identity: string | undefined): Promise<void> {
    const { databases } = this.#db;
    const { readOnly = null } = await databases.limits(this.#name, { consistency: "linearizable" });
    if (readOnly === true) {
      const text =
        `${this.#name} is already read-only, as after a rewind that was killed, and stays so. ` +
        `To allow writes, run ${this.#command}`;
      return this.#onEvent({ kind: "warning", text });
    }
    const text =
      `${this.#name} is read-only until it is replaced, so that it hands out no more ids. ` +
      `If this command is killed, run ${this.#command}`;
    this.#former = readOnly;
    await Databases.stopWrites(databases, this.#name, identity).catch((error) => {
      // After any other error, the change may have been committed.
      if (error instanceof BalsaError && error.code === "REFUSED") this.#former = undefined;
      throw error;
    });
    this.#onEvent({ kind: "notice", text });
  }

  async end(): Promise<void> {
    if (this.#former === undefined) return;
    await this.#db.databases.setLimits(this.#name, { readOnly: this.#former }).catch((error) => {
      const message = `${this.#name} may still be read-only: run ${this.#command}. ${describeError(error)}`;
      throw new OperatorError("UNAVAILABLE", message, error);
    });
  }

  get #command(): string {
    return `balsa database limit ${this.#name} --read-only off`;
  }
}

/** The writes that a rewind in place discards. */
export interface DiscardedWrites {
  readonly count: number;
  readonly oldest: ArchivedWrite | null;
  /** The time of the newest, or 0 if there is none. */
  readonly latestMs: number;
  /** Whether the archive has all of them. */
  readonly isComplete: boolean;
  /** The newest replacement of the database, and the number of writes before it. */
  readonly replacement: { readonly index: number; readonly earlier: number } | null;
}

/** Counts the database's writes after a point. */
export async function countLater(
  archive: Archive,
  database: string,
  point: RestoreTarget,
  onEvent: OnEvent,
): Promise<DiscardedWrites> {
  let [count, latestMs, isComplete] = [0, 0, true];
  let oldest: ArchivedWrite | null = null;
  let newest: { readonly index: number; readonly count: number } | null = null;
  const after = point.kind === "index" ? point.index : 0;
  const sinceMs = point.kind === "time" ? point.timeMs + 1 : 0;
  onEvent({ kind: "progress", progress: { step: "counting the later writes" } });
  const events = point.kind === "latest" ? [] : findWrites(archive, { database, after, sinceMs });
  for await (const event of events) {
    if (event.kind === "gap") isComplete = false;
    if (event.kind !== "write") continue;
    [count, oldest] = [count + 1, event.write];
    latestMs ||= oldest.timeMs;
    if (oldest.sql === REPLACED_SQL) newest ??= { index: oldest.index, count };
  }
  const replacement = newest && { index: newest.index, earlier: count - newest.count };
  return { count, oldest, latestMs, isComplete, replacement };
}
