/**
 * Brings back the rows and values that a mistake has deleted or overwritten, and keeps the later
 * writes (docs/decisions/undo.md).
 */

import { rm } from "node:fs/promises";
import { join } from "node:path";
import { findWrites } from "../../archive/search.ts";
import type { Database } from "../../client/index.ts";
import { copyOne } from "../../engine/shared/copies/copy-databases.ts";
import {
  type FileWorker,
  withFileWorker,
} from "../../engine/supervisor/children/file-worker-client.ts";
import { BalsaError } from "../../model/errors.ts";
import { checkAborted, describeError, type OnEvent, OperatorError } from "../../model/operator.ts";
import { foldCase } from "../../model/tokenizer.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import type { ArchivedWrite } from "../../wire/generated/messages.ts";
import { waitForTarget } from "../archive-waits.ts";
import { createScratchDirectory, ELSEWHERE, requireLocalSpace } from "../local-space.ts";
import { restorePast } from "../past-database.ts";
import { WriteHistory } from "./history.ts";
import type { Comparison } from "./lost-rows.ts";
import { Mistake, readTables } from "./mistake.ts";
import type { UndoPlan } from "./plan.ts";
import { previewUndo, type UndoChoices, type UndoPreview } from "./preview.ts";
import { type RepairOptions, type RepairOutcome, repair, stateIn } from "./repair.ts";
import { type ReplayOptions, TrackedReplay, type UndoTarget } from "./replay.ts";
import type { SideEffect } from "./side-effects.ts";
import { readTriggers, type Trigger, tablesWrittenBy } from "./triggers.ts";

/** The database before and after the mistake, and the one in which the writes are replayed. */
const COPIES = 3;

export const OUTCOME_UNKNOWN =
  "all or none of the rows were restored: repeat the command to find out";

/**
 * Waits until the archive has the mistake, and counts its writes.
 * @returns null if the archive begins later, which `Undo.compare` explains
 * @throws BalsaError if the range has no write to the database
 */
export async function findMistake(
  { past, name, range: { first, last } }: UndoTarget,
  onEvent: OnEvent,
): Promise<{ count: number; oldest: ArchivedWrite } | null> {
  await waitForTarget(past.archive, { kind: "index", index: last }, onEvent, await past.flush());
  let count = 0;
  let oldest: ArchivedWrite | null = null;
  const query = { database: name, after: first - 1, before: last + 1 };
  for await (const event of findWrites(past.archive, query)) {
    if (event.kind === "write") [count, oldest] = [count + 1, event.write];
    else if (event.kind === "beginning" && count === 0) return null;
  }
  if (oldest !== null) return { count, oldest };
  const what = first === last ? `${first} is not a write` : `${first}-${last} has no write`;
  const advice = "check the columns WRITE and DATABASE of balsa archive search";
  throw new OperatorError("INVALID_ARGUMENT", `${what} to the database ${name}: ${advice}`);
}

/**
 * The steps of one undo, in the order of their use. They are separate, so that the caller can show
 * each result, and ask before anything is written.
 */
export class Undo {
  readonly #target: UndoTarget;
  readonly #onEvent: OnEvent;
  /** What `close` runs, last first. */
  readonly #cleanups: (() => unknown)[] = [];

  constructor(target: UndoTarget, onEvent: OnEvent) {
    this.#target = target;
    this.#onEvent = onEvent;
  }

  /**
   * Restores the database before the mistake, replays the mistake and the later writes, and finds
   * the tables that the mistake has changed.
   *
   * @throws BalsaError if the database has been dropped
   */
  async compare(options: ReplayOptions, signal: AbortSignal): Promise<Comparison> {
    const [onEvent, { past, name, range }] = [this.#onEvent, this.#target];
    const { extensions } = options;
    const dir = await createScratchDirectory();
    this.#cleanups.push(() => rm(dir, { recursive: true, force: true }));
    const path = join(dir, "main.db");
    const paths = { before: join(dir, "before.db"), after: join(dir, "after.db") };
    const beforeFetch = (sizes: ReadonlyMap<string, number>) =>
      requireLocalSpace(dir, COPIES * [...sizes.values()].reduce((a, b) => a + b, 0), ELSEWHERE);
    const target = { kind: "index", index: range.first - 1 } as const;
    const task = { ...options, archive: past.archive, target, database: name, beforeFetch };
    const restored = await restorePast(task, path, { signal, onEvent });
    await copyTo(path, name, paths.before, target.index);
    const start = { path, restored, ...(await readTables(paths.before, extensions)) };
    const worker = await this.#startWorker({ dir, extensions, signal, isScratch: true });
    const replay = new TrackedReplay(this.#target, start, options, { worker, onEvent });
    this.#cleanups.push(() => replay.close());
    await replay.replayMistake();
    await copyTo(path, name, paths.after, range.last);
    const history = new WriteHistory(replay, range);
    const mistake = new Mistake(paths, history.lineage, extensions);
    this.#cleanups.push(() => mistake.close());
    const changes = await mistake.changes((done, total) => {
      const step = "comparing before and after";
      onEvent({ kind: "progress", progress: { step, done, total, unit: "tables" } });
      return checkAborted(signal);
    });
    await replay.endMistake(
      new Map(changes.map((one) => [foldCase(one.before.name), one.columns])),
      mistake.saveLost(changes, join(dir, "lost.db")),
    );
    await replay.catchUp();
    return { mistake, changes, history };
  }

  /** Starts a worker that runs until `close`. */
  #startWorker(options: Parameters<typeof withFileWorker>[0]): Promise<FileWorker> {
    const [started, closed] = [withResolvers<FileWorker>(), withResolvers<void>()];
    const ended = withFileWorker(options, (worker) => {
      started.resolve(worker);
      return closed.promise;
    }).catch(started.reject);
    this.#cleanups.push(() => {
      closed.resolve();
      return ended;
    });
    return started.promise;
  }

  /** @param db the database to repair, whose `integers` must be "bigint" */
  preview(
    db: Database,
    comparison: Comparison,
    choices: UndoChoices,
    signal: AbortSignal,
  ): Promise<UndoPreview> {
    this.#onEvent({ kind: "progress", progress: { step: "comparing with the present" } });
    return previewUndo(comparison, choices, stateIn(db.with({ signal }), comparison.history));
  }

  /** Repairs in one transaction. @throws BalsaError that says whether anything was changed */
  async write(
    db: Database,
    { planner }: UndoPreview,
    options: RepairOptions,
    signal: AbortSignal,
  ): Promise<RepairOutcome> {
    this.#onEvent({ kind: "progress", progress: { step: "writing" } });
    try {
      return await repair(db.with({ signal }), planner, options);
    } catch (error) {
      if (error instanceof OperatorError) throw error;
      const isKnown = !(error instanceof BalsaError) || error.outcome === "not-applied";
      const result = isKnown ? "nothing was changed" : OUTCOME_UNKNOWN;
      throw new OperatorError("REFUSED", `${describeError(error)}; ${result}`, error);
    }
  }

  /** Removes the restored files. */
  async close(): Promise<void> {
    for (const cleanup of this.#cleanups.splice(0).reverse()) await cleanup();
  }
}

/** Returns the restored tables in which a trigger's counter may include rows that were skipped. */
export async function tablesToRecount(mistake: Mistake, plan: UndoPlan): Promise<string[]> {
  if (plan.conflicts.length === 0) return [];
  const counted = (await readTriggers(mistake.before)).flatMap(({ sql }) => tablesWrittenBy(sql));
  const tables = new Set([...plan.writes.keys()].map(({ table }) => table.now.name));
  return [...tables].filter((table) => counted.includes(foldCase(table)));
}

/** Returns the triggers that write to the tables of these effects, or all if none is known to. */
export function triggersBehind(
  effects: readonly SideEffect[],
  firing: readonly Trigger[],
): readonly Trigger[] {
  const tables = new Set(
    effects.map((one) => foldCase((one.kind === "deleted" ? one.table : one.row.table.now).name)),
  );
  const causes = firing.filter(({ sql }) => tablesWrittenBy(sql).some((one) => tables.has(one)));
  return causes.length > 0 ? causes : firing;
}

/** Copies the database, which must have exactly the writes up to an index. */
async function copyTo(path: string, name: string, to: string, last: number): Promise<void> {
  const { index, problem } = await copyOne(path, name, to);
  if (problem === undefined && index <= last) return;
  const why = problem ?? `the archive's copy already has later writes`;
  throw new OperatorError("REFUSED", `cannot restore ${name} as of entry ${last}: ${why}`);
}
