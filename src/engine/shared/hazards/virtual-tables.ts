/** Rejects uses of virtual tables that SQLite accepts but that would make nodes diverge or halt. */

import { BalsaError } from "../../../model/errors.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";

/**
 * Rejects indexes, triggers and foreign keys on shadow tables. SQLite writes to these tables at a
 * savepoint or COMMIT. A trigger or foreign key could then open further savepoints endlessly, and
 * an error during COMMIT would stop every node.
 *
 * @throws BalsaError REFUSED
 */
export function refuseOverShadowTable({
  overShadowTable,
  mistakenTable,
}: Pick<SchemaFacts, "overShadowTable" | "mistakenTable">): void {
  if (mistakenTable !== null) {
    const message = `${mistakenTable}: SQLite would mistake this table for part of the full-text table; choose another name`;
    throw new BalsaError("REFUSED", message);
  }
  if (overShadowTable === null) return;
  const message =
    `${overShadowTable} would use a table in which a virtual table stores its rows: ` +
    "indexes, triggers and foreign keys are only allowed on ordinary tables";
  throw new BalsaError("REFUSED", message);
}
