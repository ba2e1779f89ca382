/** Follows `PRAGMA foreign_keys` through the statements of a script or batch. */

import type { ConnectionState } from "../../../model/connection.ts";
import { controlOf, ScriptKeys } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { RequestStep } from "../request/request-steps.ts";
import { droppedTable } from "./drop-table.ts";
import { clusterWide, dependsOnKeys, type ForeignKeys } from "./foreign-keys.ts";
import { isLegacyRename } from "./legacy-alter.ts";

/** Annotates each statement with the `PRAGMA foreign_keys` value in effect at that point. */
export function markKeys(
  steps: readonly RequestStep[],
  connection: ConnectionState | undefined,
  keys: ForeignKeys,
): RequestStep[] {
  const script = new ScriptKeys();
  return steps.map((step, statementIndex) => {
    script.note(controlOf(step.text));
    if (script.isOff !== null && droppedTable(step.classified.shape) !== null)
      return { ...step, scriptKeys: script.isOff ? "off" : "on" };
    if (!dependsOnKeys(step.classified) && !isLegacyRename(step)) return step;
    if (script.isOff === null) return { ...step, keys: connection?.keys ?? "default" };
    if (!script.isOff && !keys.areOn)
      throw clusterWide({ name: "foreign_keys", value: "on", statementIndex }, keys.databaseName);
    return { ...step, keys: script.isOff ? "off" : "default" };
  });
}

/**
 * A request may leave foreign keys off only if it then writes, drops or alters a table, or begins
 * a transaction as a dump does. Otherwise, the pragma can only be meant for later requests.
 *
 * @throws BalsaError REFUSED
 */
export function refuseUnusedOff(steps: readonly RequestStep[], database: string | null): void {
  const script = new ScriptKeys();
  let statementIndex: number | null = null;
  for (const [at, { text, classified }] of steps.entries()) {
    const [control, wasOff] = [controlOf(text), script.isOff];
    script.note(control);
    const { verb } = classified.shape;
    const isUse =
      droppedTable(classified.shape) !== null ||
      verb === "alter" ||
      (verb !== "pragma" && dependsOnKeys(classified));
    if (script.isOff !== true || isUse || control.kind === "begin") statementIndex = null;
    else if (wasOff !== true) statementIndex = at;
  }
  if (statementIndex === null) return;
  const flag = database === null ? "" : ` --database ${database}`;
  const message =
    "PRAGMA foreign_keys = OFF would end with this script or batch, in which nothing needs it, so later writes would " +
    "still cascade: remove it, or send it in one script with the statements that need it, or use " +
    `balsa setting foreign_keys off${flag}`;
  throw new BalsaError("REFUSED", message, { statementIndex });
}
