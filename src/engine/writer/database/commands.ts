/** Builds and inspects the commands that a replicated database logs and applies. */

import type { DigestMismatch } from "../../../ports/engine.ts";
import type { Entry } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { upgradeAdvice } from "../../../std/upgrade-advice.ts";
import type { Command, Setting, WriteContext } from "../../../wire/generated/messages.ts";
import type { LoggedAction } from "../../../wire/log-codec.ts";
import { decodeBatch } from "../../../wire/statement-codec.ts";
import { NO_SEED } from "../determinism/deterministic-functions.ts";
import { stepsOf, type WholeEntry } from "./chain-joiner.ts";

/** Describes an entry that had different effects on this node than on the leader. */
export interface Difference {
  readonly mismatch: DigestMismatch;
  /**
   * Stores the entry's result. It is null if the entry was only partly applied and must be rolled
   * back.
   */
  readonly keep: (() => void) | null;
}

/** Whether the entry changes a pragma that SQLite can change only between transactions. */
export function needsOwnTransaction({ writeOptions, action }: Command): boolean {
  return writeOptions?.foreignKeys === false || action.kind === "setting";
}

/**
 * Builds a command field by field, because object spreads are slow in V8 and accounted for a sixth
 * of the writer's time.
 */
export function commandOf(
  context: WriteContext,
  digest: number,
  action: LoggedAction,
  seed = NO_SEED,
  commitMs?: number,
): Command {
  return {
    timeMs: context.timeMs,
    commitMs,
    seed,
    session: context.session,
    sequence: context.sequence,
    acknowledgedThrough: context.acknowledgedThrough,
    user: context.user,
    writeOptions: context.writeOptions,
    digest,
    action,
  };
}

/** Returns the creation time of the token that a setting adds, or 0 if none is recorded. */
export function createdMsOf({ isDated }: Setting, { timeMs }: Pick<Command, "timeMs">): number {
  return isDated === true ? timeMs : 0;
}

/** Builds the mismatch for an entry that this build cannot decode. */
export function unknownEntry({ index }: Entry, detail: string): Difference {
  return { mismatch: { index, expected: 0, found: 0, detail, isUnknown: true }, keep: null };
}

/**
 * Batches are decoded only when they run, so an unknown value in a batch first shows up as a failed
 * statement.
 */
export function undecodableBatch(entry: WholeEntry, action: LoggedAction): Difference | null {
  try {
    if (action.kind === "batch") decodeBatch(action.batch);
    if (action.kind === "transaction")
      for (const { batch } of stepsOf(entry, action)) decodeBatch(batch);
    return null;
  } catch (error) {
    return unknownEntry(entry, upgradeAdvice(messageOf(error)));
  }
}

/**
 * Returns the latest value of 'now' in an entry. A transaction's log time is its start time, so its
 * steps may be later.
 */
export function lastNowOf(timeMs: number, action: LoggedAction): number {
  if (action.kind !== "transaction") return timeMs;
  return action.steps.reduce((latest, step) => Math.max(latest, step.timeMs), timeMs);
}
