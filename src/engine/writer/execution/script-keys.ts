/** Follows `PRAGMA foreign_keys` through the statements of a script or batch. */

import type { ConnectionState } from "../../../model/connection.ts";
import { controlOf, ScriptKeys } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { BoundBatch } from "../../../wire/statement-codec.ts";
import { settingOf } from "../../shared/statement/pragmas.ts";
import type { TransactionProgress } from "../request/request-outcome.ts";
import { needsKeysOn, type RequestStep } from "../request/request-steps.ts";
import { droppedTable } from "./drop-table.ts";
import { clusterWide, dependsOnKeys, type ForeignKeys, showsKeys } from "./foreign-keys.ts";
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

/** Whether a request needs a transaction of its own, with foreign keys off. */
export function needsKeysSuspended(
  keys: ForeignKeys,
  { connection }: BoundBatch,
  steps: readonly RequestStep[],
  transaction: TransactionProgress | null,
): boolean {
  const needsKeys = steps.some(needsKeysOn);
  if (connection?.keys === "off" && !needsKeys && keys.areOn) {
    if (transaction !== null || steps.some(({ classified }) => showsKeys(classified))) return true;
  }
  if (!steps.some(({ classified }) => classified.policy === "switch")) return false;
  const switches = steps.flatMap(({ classified: { policy, shape } }, statementIndex) => {
    if (policy !== "switch" || shape.pragma === null) return [];
    return [{ ...settingOf(shape.pragma), statementIndex }];
  });
  if (transaction !== null && transaction.kind !== "batch")
    return keys.mustSuspend(switches, "transaction");
  return keys.mustSuspend(switches, steps.length === 1 ? "alone" : "request") && !needsKeys;
}

/**
 * Returns the value of `PRAGMA foreign_keys = …` if it is the only statement in a libSQL request,
 * or null otherwise.
 */
export function libsqlKeysOf(
  { connection }: BoundBatch,
  steps: readonly RequestStep[],
): string | null {
  if (connection?.keys !== "unknown" || steps.length !== 1) return null;
  const { policy, shape } = (steps[0] as RequestStep).classified;
  if (policy !== "switch" || shape.pragma?.name !== "foreign_keys") return null;
  return settingOf(shape.pragma).value;
}

export function switchesKeys({ classified }: RequestStep): boolean {
  return classified.policy === "switch" && showsKeys(classified);
}
