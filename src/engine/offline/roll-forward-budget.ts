/**
 * Computes how much CPU time a roll-forward may spend on some entries
 * (docs/decisions/backups.md#damaged-databases).
 */

import { fileSize } from "../../std/files.ts";
import type { Command } from "../../wire/generated/messages.ts";
import { commitTimeOf } from "../../wire/log-codec.ts";
import { SLOWDOWN_MAX } from "../shared/ipc/apply-limit.ts";
import { databasePath } from "../shared/tables/catalog.ts";

/** The entries of 0.2.0 do not state the size of a loaded file, which had this limit. */
const UNSIZED_LOAD_BYTES_MAX = 1024 ** 3;
const BUDGET_MS_MIN = 60_000;
/** The average duration assumed for entries that were too fast to record theirs. */
const FAST_ENTRY_MS = 1;

/** Returns the arguments for `FileWorker.attempt`. @param path the path of main.db */
export function rollForwardBudget(
  path: string,
  commands: Iterable<Command>,
): [bytes: number, extraMs: number] {
  const ids = new Set<number>();
  let [bytes, leaderMs] = [0, 0];
  for (const command of commands) {
    const { action, database } = command;
    leaderMs += Math.max(FAST_ENTRY_MS, commitTimeOf(command) - command.timeMs);
    if (database !== undefined) ids.add(database);
    if (action.kind === "catalog" && action.change?.staging !== undefined)
      bytes += action.change.bytes ?? UNSIZED_LOAD_BYTES_MAX;
    if (action.kind === "content" && action.content.index > 0)
      for (const id of Object.keys(JSON.parse(action.content.digest))) ids.add(Number(id));
  }
  for (const id of ids) {
    const file = databasePath(path, id);
    bytes += fileSize(file) + fileSize(`${file}-wal`);
  }
  return [bytes, BUDGET_MS_MIN + SLOWDOWN_MAX * leaderMs];
}
