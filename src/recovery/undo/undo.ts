/**
 * Brings back the rows and values that a mistake has deleted or overwritten, and keeps the later
 * writes (docs/decisions/operations.md#undoing-a-mistake).
 */

import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { findWrites } from "../../archive/search.ts";
import type { Database } from "../../client/index.ts";
import { copyOne } from "../../engine/shared/copies/copy-databases.ts";
import { extractDatabase } from "../../engine/shared/copies/export-database.ts";
import { removeDatabaseFiles } from "../../engine/shared/data-dir/pack.ts";
import { BalsaError } from "../../model/errors.ts";
import type { KnownExtension } from "../../model/extension.ts";
import {
  checkAborted,
  describeError,
  type OnEvent,
  type Operation,
  OperatorError,
} from "../../model/operator.ts";
import { foldCase } from "../../model/tokenizer.ts";
import type { ArchivedWrite } from "../../wire/generated/messages.ts";
import { waitForTarget } from "../archive-waits.ts";
import { createScratchDirectory, ELSEWHERE, requireLocalSpace } from "../local-space.ts";
import { type PastArchive, restorePast } from "../past-database.ts";
import { LaterWrites, tablesWrittenBy, type WriteRange } from "./later-writes.ts";
import { Mistake } from "./mistake.ts";
import type { UndoPlan } from "./plan.ts";
import { type Comparison, previewUndo, type UndoChoices, type UndoPreview } from "./preview.ts";
import { type RepairOptions, type RepairOutcome, repair, stateIn } from "./repair.ts";
import type { SideEffect } from "./side-effects.ts";
import { readTriggers, type Trigger } from "./triggers.ts";

export interface UndoTarget {
  readonly past: PastArchive;
  /** The database to repair. */
  readonly name: string;
  readonly range: WriteRange;
  /** How a message names the command line, such as `npx balsa`. */
  readonly program: string;
}

interface MistakeOptions extends AcceptedRisks {
  readonly extensions: readonly KnownExtension[];
}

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
  readonly #later: LaterWrites;
  #dir: string | null = null;
  #mistake: Mistake | null = null;

  constructor(target: UndoTarget, onEvent: OnEvent) {
    this.#target = target;
    this.#onEvent = onEvent;
    this.#later = new LaterWrites(target.name, target.range, target.program);
  }

  /**
   * Reads the writes that have arrived since the previous call. Call it first, and again just
   * before `write`.
   * @throws BalsaError if the database has been dropped
   */
  async readLater(): Promise<void> {
    const { past } = this.#target;
    const isCurrent = (await past.flush()) !== null;
    this.#onEvent({ kind: "progress", progress: { step: "reading the later writes" } });
    await this.#later.read(past.archive, isCurrent);
  }

  /** Restores the database before and after the mistake, and finds the tables that differ. */
  async compare(options: MistakeOptions, signal: AbortSignal): Promise<Comparison> {
    const onEvent = this.#onEvent;
    this.#dir = await createScratchDirectory();
    const mistake = await restoreMistake(this.#target, options, this.#dir, { signal, onEvent });
    this.#mistake = mistake;
    await this.readLater();
    const changes = await mistake.changes((done, total) => {
      const step = "comparing before and after";
      onEvent({ kind: "progress", progress: { step, done, total, unit: "tables" } });
      return checkAborted(signal);
    });
    return { mistake, changes, later: this.#later };
  }

  /** @param db the database to repair, whose `integers` must be "bigint" */
  preview(
    db: Database,
    comparison: Comparison,
    choices: UndoChoices,
    signal: AbortSignal,
  ): Promise<UndoPreview> {
    this.#onEvent({ kind: "progress", progress: { step: "comparing with the present" } });
    return previewUndo(comparison, choices, stateIn(db.with({ signal })));
  }

  /** Repairs in one transaction. @throws BalsaError that says whether anything was changed */
  async write(
    db: Database,
    { inputs }: UndoPreview,
    options: RepairOptions,
    signal: AbortSignal,
  ): Promise<RepairOutcome> {
    this.#onEvent({ kind: "progress", progress: { step: "writing" } });
    try {
      return await repair(db.with({ signal }), inputs, options);
    } catch (error) {
      if (error instanceof OperatorError) throw error;
      const isKnown = !(error instanceof BalsaError) || error.outcome === "not-applied";
      const result = isKnown ? "nothing was changed" : OUTCOME_UNKNOWN;
      throw new OperatorError("REFUSED", `${describeError(error)}; ${result}`, error);
    }
  }

  /** Removes the restored files. */
  async close(): Promise<void> {
    this.#mistake?.close();
    if (this.#dir !== null) await rm(this.#dir, { recursive: true, force: true });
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

/** Restores the database as it was before and after the mistake, in one pass if possible. */
async function restoreMistake(
  { past: { archive }, name, range }: UndoTarget,
  options: MistakeOptions,
  dir: string,
  operation: Operation,
): Promise<Mistake> {
  const paths = { before: join(dir, "before", "main.db"), after: join(dir, "after", "main.db") };
  for (const one of ["before", "after"]) await mkdir(join(dir, one));
  let hasCopy = false;
  const pause = {
    index: range.first - 1,
    async read() {
      removeDatabaseFiles(paths.before);
      const { index, problem } = await copyOne(paths.after, name, paths.before);
      // A base copy can have later writes than its index says.
      hasCopy = problem === undefined && index < range.first;
    },
  };
  const restore = async (path: string, index: number, copies: number) => {
    const beforeFetch = (sizes: ReadonlyMap<string, number>) =>
      requireLocalSpace(
        dir,
        copies * [...sizes.values()].reduce((sum, one) => sum + one, 0),
        ELSEWHERE,
      );
    const target = { kind: "index", index } as const;
    const task = { ...options, archive, target, database: name, beforeFetch };
    await restorePast(copies === 1 ? task : { ...task, pause }, path, operation);
    extractDatabase(path, name);
  };
  await restore(paths.after, range.last, 2);
  if (!hasCopy) {
    removeDatabaseFiles(paths.before);
    await restore(paths.before, pause.index, 1);
  }
  return new Mistake(paths, options.extensions);
}
