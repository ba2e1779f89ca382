/**
 * `PRAGMA legacy_alter_table`. The writer's connection has it on only during an ALTER TABLE, so no
 * other request can be affected.
 */

import type { Database } from "better-sqlite3";
import { type ConnectionState, legacyAlterLeft } from "../../../model/connection.ts";
import { LEGACY_ALTER, switchValueOf } from "../../../model/pragma.ts";
import type { RequestStep } from "../request/request-steps.ts";

/**
 * Marks each ALTER TABLE for which the request or its connection has turned the pragma on.
 * @throws BalsaError REFUSED if the request leaves it changed, which its connection would not know
 */
export function markLegacyAlters(
  steps: RequestStep[],
  connection: ConnectionState | undefined,
): RequestStep[] {
  const wasOn = connection?.isLegacyAlter === true;
  if (!wasOn && steps.every((step) => switchOf(step) === null)) return steps;
  let isOn = wasOn;
  const marked = steps.map((step) => {
    isOn = switchOf(step) ?? isOn;
    return isOn && step.classified.shape.verb === "alter" ? { ...step, isLegacyAlter: true } : step;
  });
  if (isOn !== wasOn) throw legacyAlterLeft();
  return marked;
}

function switchOf({ classified }: RequestStep): boolean | null {
  const { pragma } = classified.shape;
  if (pragma?.name !== LEGACY_ALTER || pragma.value === null) return null;
  return switchValueOf(pragma) === "on";
}

/** Whether foreign keys decide if the step rewrites the REFERENCES clauses of other tables. */
export function isLegacyRename({ isLegacyAlter, classified }: RequestStep): boolean {
  return isLegacyAlter === true && classified.shape.names.has("rename");
}

export function withLegacyAlter(database: Database, run: () => void): void {
  database.exec(`PRAGMA ${LEGACY_ALTER} = ON`);
  try {
    run();
  } finally {
    database.exec(`PRAGMA ${LEGACY_ALTER} = OFF`);
  }
}
