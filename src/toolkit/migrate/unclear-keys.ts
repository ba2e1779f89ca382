/**
 * Handles the files that may expect foreign keys either on or off. They run with keys off, which
 * deletes no child rows, and fail where those rows could pass to another parent
 * (docs/decisions/clients.md#migrations).
 */

import { controlOf, ScriptKeys } from "../../model/control-statement.ts";
import { CHECK_ORPHANS } from "../../model/pragma.ts";
import type { Migration } from "./migration-files.ts";
import type { MigrationStatement } from "./statements.ts";

export const KEYS_OFF = "PRAGMA foreign_keys = OFF";
const KEYS_ON = "PRAGMA foreign_keys = ON";
export const CHECK_DELETIONS = `PRAGMA ${CHECK_ORPHANS}`;

/** Returns the steps that replace some statements, up to the file's own `PRAGMA foreign_keys`. */
export function keyGuards(
  { keysDoubt }: Migration,
  own: readonly MigrationStatement[],
): Map<MigrationStatement, MigrationStatement[]> {
  const guards = new Map<MigrationStatement, MigrationStatement[]>();
  const script = new ScriptKeys();
  let deletion: MigrationStatement | null = null;
  for (const statement of keysDoubt === null ? [] : own) {
    const { head, write, text } = statement;
    const added = (sql: string, place = statement) => ({ ...place, text: sql });
    script.note(controlOf(text));
    if (script.isOff !== null) break;
    if (head?.verb === "drop" && head.type === "table") {
      // The leader then checks that a new table has the rows of the dropped one.
      guards.set(statement, [added(KEYS_ON), statement, added(KEYS_OFF)]);
    } else if (write?.isDelete) {
      if (!write.table.startsWith("sqlite_")) deletion = statement;
    } else if (write !== null && deletion !== null) {
      guards.set(deletion, [deletion, added(CHECK_DELETIONS, deletion)]);
      deletion = null;
    }
  }
  return guards;
}

export function doubtAdvice({ keysDoubt }: Migration): string {
  return (
    `. The file runs with foreign keys off but may expect them on, because ${keysDoubt}: begin it with ` +
    `${KEYS_ON} to run their actions, or with ${KEYS_OFF} if it must not run them`
  );
}
